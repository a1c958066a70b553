"""Runs the commands of the README and the manual, and checks that every status field is documented."""

import json
import re
import shlex
import socket
from itertools import permutations
from pathlib import Path

import pytest

from tests.cluster.cluster import HOST, eventually
from tests.cluster.tracing import has_excerpt, lines_in, tracing
from tests.patience import PATIENT_SECONDS

pytestmark = pytest.mark.unforked  # zraft-chaos finds a node by its command line

ROOT = Path(__file__).parents[2]
README = (ROOT / "README.md").read_text("utf-8")


def read(name):
    return (ROOT / f"docs/{name}.md").read_text("utf-8")


def section(page, title):
    return re.split(r"\n## ", page.split(f"## {title}\n")[1])[0]


def typed(cluster, command):
    """Return what a `bin/...` command prints for this cluster."""
    program, *arguments = shlex.split(command)
    if program == "bin/zraft-cli":  # on a busy machine, a failover can outlast the default timeout
        arguments.insert(0, f"--timeout={PATIENT_SECONDS}")
    return cluster.run(program.removeprefix("bin/"), *arguments).stdout


@pytest.mark.essential
def test_the_quick_start(cluster):
    text = section(README, "Quick start") + section(README, "Survive a failure")
    first, *commands, last = re.findall(r"^    (bin/zraft-.*?) +#", text, re.MULTILINE)
    assert (first, last) == ("bin/zraft-cluster", "bin/zraft-node configs/n3.yaml")
    cluster.nodes["n3"].ended_on_purpose = True
    assert [typed(cluster, command) for command in commands][-1] == "v\n"
    cluster.restart_node("n3")
    cluster.wait_converged()


def test_the_trace_of_a_write(cluster):
    excerpt = re.search(r"^    \$ bin/zraft-chaos trace\n((?:    .*\n)+)", README, re.MULTILINE)[1]

    def is_shown():
        lines = lines_in(trace.printed)
        return any(has_excerpt(lines, excerpt, {"n1": a, "n2": b}) for a, b in permutations(cluster.nodes, 2))

    with tracing(cluster) as trace:
        typed(cluster, "bin/zraft-cli set k v")
        eventually("the trace has the lines of the README", is_shown, PATIENT_SECONDS)


def test_single_faults(cluster):
    commands = re.findall(r"^    (bin/.*)", section(read("guides/fault-injection"), "Single faults"), re.MULTILINE)
    assert commands[0].startswith("bin/zraft-chaos partition") and commands[-1] == "bin/zraft-chaos heal"
    printed = [typed(cluster, command) for command in commands]
    assert "n1" in printed[1]
    assert all(not report["faults"] for report in cluster.statuses().values())


def netcat(node, lines):
    """Return what `nc -q1` prints: it sends, closes its sending side, and reads to the end."""
    with socket.create_connection((HOST, node.json_port), timeout=10) as connection:
        connection.sendall(lines.encode())
        connection.shutdown(socket.SHUT_WR)
        with connection.makefile() as answers:
            return answers.read()


def test_json_lines(cluster):
    """The page shows requests with their responses; revisions differ."""
    text = section(read("internals/protocol"), "JSON lines")
    shown = re.findall(r'^    (\{"op".*?\}) +(\{"ok":true.*?\})(?=  |$)', text, re.MULTILINE)
    assert len(shown) >= 3
    answers = netcat(cluster.nodes["n1"], "".join(request + "\n" for request, _ in shown)).splitlines()
    for (_, expected), answer in zip(shown, answers, strict=True):
        assert {**json.loads(answer), "revision": 0} == {**json.loads(expected), "revision": 0}


def test_every_field_of_the_status_is_explained(cluster):
    text = section(read("reference/monitoring"), "Status fields")
    explained = set(re.findall(r"`([a-z_]+)`", text))
    schema = "".join((ROOT / f"zraft/protocol/{name}.py").read_text("utf-8") for name in ("status", "quotas"))
    explained |= set(re.findall(r"^    (\w+): .*  # ", schema, re.MULTILINE))
    with cluster.client() as client:
        fields = {name for report in client.status() for name in report}
    assert fields - explained == set()
