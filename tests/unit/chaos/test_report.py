"""The HTML report is complete and self-contained, and its script runs in a real browser."""

import io
import json
import re
import shutil
import subprocess
from html.parser import HTMLParser

import pytest

from tests.wording import mentions
from zraft.chaos.injector import Injected
from zraft.chaos.recorder import Recorder
from zraft.chaos.report import render
from zraft.chaos.result import make_result
from zraft.chaos.runner import ChaosPlan, Observations
from zraft.chaos.schedule import KINDS
from zraft.chaos.watch import Sample
from zraft.checker.history import RecordedOperation
from zraft.checker.linearizability import check

CHROMIUM = next(filter(None, map(shutil.which, ("chromium", "chromium-browser", "google-chrome"))), None)
OPTIONS = (
    "--headless",
    "--no-sandbox",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--host-resolver-rules=MAP * ~NOTFOUND",
    "--virtual-time-budget=2000",
    "--window-size=1180,2000",
)
RECORD_FETCHES = """<script>
document.documentElement.dataset.fetched =
  performance.getEntriesByType("resource").map((entry) => entry.name).join(" ") || "nothing";
</script>"""


class Elements(HTMLParser):
    """Collects the text and tags of each section of a page, by id."""

    def __init__(self, html):
        super().__init__()
        self.root = {}
        self.tags = {}
        self.text = {}
        self._section = ""
        self.feed(html)

    def handle_starttag(self, tag, attrs):
        attributes = dict(attrs)
        if tag == "html":
            self.root = attributes
        if tag == "section":
            self._section = attributes.get("id") or ""
            self.tags[self._section], self.text[self._section] = [], ""
        elif self._section:
            self.tags[self._section].append(tag)

    def handle_endtag(self, tag):
        if tag == "section":
            self._section = ""

    def handle_data(self, data):
        if self._section:
            self.text[self._section] += data


def fake_result(is_lost):
    """Return a ten-second run with one fault of each kind. With `is_lost`, the final reads miss the last write."""
    recorder = Recorder(lambda: 0.0, io.StringIO())
    for number in range(200):
        call = number * 0.05
        recorder.operations.append(
            RecordedOperation(1, "set", "</script>k", (f"v{number}",), None, call, call + 0.01, "ok")
        )
    recorder.operations.append(RecordedOperation(2, "set", "</script>k", ("w",), None, 5.01, None, "unknown"))
    last = "v7" if is_lost else "v199"
    for number in range(20):  # after the faults
        at = 10.2 + number
        recorder.operations.append(RecordedOperation("end", "get", "</script>k", (), last, at, at + 0.1, "ok"))
    faults = [Injected(kind, f"what-{kind}", ("n1", "n2"), at + 0.5, at + 1.5) for at, kind in enumerate(KINDS)]
    samples = [Sample(0.0, node, "follower", 1) for node in ("n1", "n2", "n3")]
    samples += [Sample(0.5, "n1", "leader", 1), Sample(4.0, "n1", "away", 0), Sample(4.5, "n2", "leader", 2)]
    seen = Observations(recorder, faults, sorted(samples), healed_seconds=10.0, served_after_s=0.1, was_read=True)
    seen.deaths = {node: {"what-actors": 1} for node in ("n1", "n2", "n3")}
    plan = ChaosPlan(10.0, 1, KINDS, 2, 1)
    return make_result(plan, (), seen, check(recorder.operations, lambda: 0.0, 10.0), [])


@pytest.mark.parametrize("is_lost", [False, True])
def test_report_is_complete_and_self_contained(is_lost):
    html = render(fake_result(is_lost))
    without_names = html.replace("http://www.w3.org/2000/svg", "")
    assert not re.search(r"https?:|//[a-z]|@import|url\(|<(img|iframe|object)|src=", without_names)
    (link,) = re.findall(r"<link[^>]*>", html)
    assert 'href="data:,"' in link
    assert html.count("</script>") == 2, "a key must not end the script element"
    assert "<b>20/s</b><span>succeeded" in html
    found = Elements(html)
    for name in ("verdict", "timeline", "leaders", "throughput", "latency", "operations", "faults"):
        assert found.text[name].strip(), name
    for name in ("timeline", "leaders", "throughput", "latency"):
        assert "svg" in found.tags[name], name
    for kind in KINDS:
        assert kind in found.text["timeline"] and f"what-{kind}" in found.text["timeline"]
    assert "n1 leads in term 1" in found.text["leaders"] and "n2 leads in term 2" in found.text["leaders"]
    assert found.tags["latency"].count("polyline") == 3
    assert found.tags["throughput"].count("rect") >= 10
    assert ("failing-history" in found.tags) is is_lost
    assert ("violated" in found.text["verdict"]) is is_lost
    if is_lost:
        assert found.tags["failing-history"].count("rect") >= 10
        assert mentions(found.text["failing-history"], "no order ... explains")


@pytest.mark.thorough
@pytest.mark.skipif(CHROMIUM is None, reason="Chromium is not installed")
def test_script_runs_in_a_browser_without_network_requests(tmp_path):
    path = tmp_path / "report.html"
    path.write_text(render(fake_result(True)).replace("</body>", RECORD_FETCHES + "</body>"), encoding="utf-8")
    assert CHROMIUM is not None
    command = [CHROMIUM, *OPTIONS, f"--user-data-dir={tmp_path / 'profile'}"]
    done = subprocess.run([*command, "--dump-dom", path.as_uri()], capture_output=True, text=True, timeout=60)
    root = Elements(done.stdout).root
    assert (root.get("data-ready"), root.get("data-error")) == ("yes", None), done.stderr[-2000:]
    assert root["data-fetched"] == "nothing"


def test_json_result_has_the_verdict_and_metrics():
    metrics = json.loads(json.dumps(fake_result(True).as_json()))
    assert metrics["verdict"] == "violated"
    assert metrics["outcomes"] == {"ok": 220, "unknown": 1, "fail": 0}
    assert metrics["faults"]["disk"] == {"what-disk": 1}
    assert metrics["longest_write_gap_s"] == pytest.approx(0.05, abs=0.001)
    assert sum(second["ok"] for second in metrics["seconds"]) == 200
