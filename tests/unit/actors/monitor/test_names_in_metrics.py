"""The HTTP port can hide the names of queues, prefixes and applications, and the alerts fire either way."""

import json
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.dashboard import TARGETS, query_of
from tests.unit.actors.monitor_harness import MonitorHarness
from tests.unit.fake_bus import run_batch
from zraft.actors.monitor.names import ALL_QUEUES
from zraft.actors.monitor.queue_metrics import label_of
from zraft.messages import QueueReport, QueueRow
from zraft.protocol.quotas import prefix_bytes, prefix_text

RULES = Path(__file__).resolve().parents[4] / "deploy/prometheus/rules.yml"
STUCK = QueueRow(b"secret-stuck", waiting=5, clients=1, oldest_due_ms=400_000, wait_ms=390_000)
FAILING = QueueRow(b"secret-failing", waiting=2, dead=3, oldest_due_ms=9_000, failing=2, failing_ms=700_000)
REPORT = QueueReport((STUCK, FAILING), (QueueRow(b"", waiting=10),), 207, 5_000)
USAGE = {
    "prefix_quotas": [
        {"prefix": "secret-large/", "used_bytes": 500, "quota_bytes": 1_000},
        {"prefix": "secret-full/", "used_bytes": 90, "quota_bytes": 100},
    ],
    "lease_owners": {"secret-small": 1, "secret-hog": 9},
    "max_owned_leases": 10,
}


def scrape(shows_names, report=REPORT, usage=USAGE):
    scene = MonitorHarness(shows_names=shows_names)
    scene.get("/metrics")
    scene.say(role="leader", leader="n1", **usage)
    run_batch(scene.actor, ("applier", report))
    return scene.answer()[1]


def test_hidden_names_leave_the_totals_and_the_worst_values():
    text = scrape(shows_names=False)
    assert "secret" not in text
    assert {
        "zraft_queues 207",
        'zraft_queue_jobs{queue="(all queues)",state="waiting"} 17',
        'zraft_queue_oldest_due_seconds{queue="(all queues)"} 400',
        'zraft_prefix_bytes{prefix="(fullest prefix)"} 90',
        'zraft_prefix_quota_bytes{prefix="(fullest prefix)"} 100',
        'zraft_owned_leases{owner="(largest owner)"} 9',
    } <= set(text.splitlines())


def test_the_name_of_a_single_queue_prefix_or_owner_is_hidden_too():
    usage = {**USAGE, "prefix_quotas": USAGE["prefix_quotas"][:1], "lease_owners": {"secret-only": 4}}
    text = scrape(shows_names=False, report=QueueReport((STUCK,), (), 1, 5_000), usage=usage)
    assert "secret" not in text and 'zraft_owned_leases{owner="(largest owner)"} 4' in text


def test_control_characters_in_a_name_are_escaped():
    prefixes = ["\x1b[2J\r\n\0\x85\u2028ö/".encode(), b"\x1b/", b"\\x1b/"]
    quotas = [{"prefix": prefix_text(each), "used_bytes": 1, "quota_bytes": 2} for each in prefixes]
    text = scrape(shows_names=True, usage={**USAGE, "prefix_quotas": quotas})
    assert text.replace("\n", "").isprintable()
    labels = re.findall(r'zraft_prefix_bytes{prefix=(".*")}', text)
    assert [prefix_bytes(json.loads(label)) for label in labels] == prefixes


def test_a_store_without_queues_has_no_total():
    assert ALL_QUEUES not in scrape(shows_names=False, report=QueueReport((), (), 0, 5_000))


def test_no_queue_is_mistaken_for_the_total():
    assert label_of(ALL_QUEUES.encode()) != ALL_QUEUES


@pytest.mark.parametrize("shows_names", [True, False])
@pytest.mark.parametrize(("safety_stop", "cause"), [(True, "safety stop"), (False, "damaged")])
def test_readiness_quotes_damaged_data_only_with_names(shows_names, safety_stop, cause):
    scene = MonitorHarness(shows_names=shows_names)
    scene.get("/readyz")
    scene.say(role="damaged", repair={"reason": f"{cause}: secret", "waiting": "", "safety_stop": safety_stop})
    status, text = scene.answer()
    assert (status, cause in text, "secret" in text) == (503, True, shows_names)


@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("promtool"), reason="needs promtool, which comes with Prometheus")
@pytest.mark.parametrize("shows_names", [True, False])
def test_a_real_scrape_fires_the_alerts_and_fills_the_dashboard(shows_names, tmp_path):
    def series(line):
        name, value = line.rsplit(" ", 1)
        name, _, labels = name.removesuffix("}").partition("{")
        return {"series": f'{name}{{job="zraft",instance="n1",{labels}}}', "values": f"{value}x7"}

    def alert(name, *labels_and_summaries):
        alerts = [
            {"exp_labels": {"severity": "warning", "job": "zraft", **labels}, "exp_annotations": {"summary": summary}}
            for labels, summary in labels_and_summaries
        ]
        return {"eval_time": "7m", "alertname": name, "exp_alerts": alerts}

    def of_queue(row, trouble, advice):
        label = row.name.decode() if shows_names else ALL_QUEUES
        queue = f"the queue {label}" if shows_names else "a queue"
        return {"queue": label}, f"Jobs of {queue} {trouble}: run `zraft-cli queues list`, and {advice}."

    def of_problem(name):
        return {"instance": "n1", "problem": name}, f"n1 has the problem {name}: run `zraft-cli health`."

    read_errors = "read their errors with `zraft-cli queues show`"
    panels = [query_of(target, "zraft") for target in TARGETS if "zraft_queue" in target["expr"]]
    assert panels
    test = {
        "interval": "1m",
        "input_series": [series(line) for line in scrape(shows_names).splitlines() if line.startswith("zraft_")],
        "alert_rule_test": [
            alert("ZraftQueueStuck", of_queue(STUCK, "wait for more than 5 minutes", "check its workers")),
            alert("ZraftQueueFailing", of_queue(FAILING, "keep failing", read_errors)),
            alert("ZraftQueueDeadLetters", of_queue(FAILING, "are dead letters", read_errors)),
            alert("ZraftProblem", of_problem("prefix_nearly_full"), of_problem("too_many_leases")),
        ],
        "promql_expr_test": [
            {"expr": f'group(({query}) and on (queue) zraft_queue_jobs{{queue!=""}})', "eval_time": "7m",
             "exp_samples": [{"labels": "{}", "value": 1}]}
            for query in panels
        ],
    }  # fmt: skip
    file = tmp_path / "test.yml"
    file.write_text(json.dumps({"rule_files": [str(RULES)], "evaluation_interval": "1m", "tests": [test]}))
    ran = subprocess.run(["promtool", "test", "rules", file], capture_output=True, text=True)
    assert ran.returncode == 0, ran.stdout + ran.stderr
