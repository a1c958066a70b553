"""End-to-end tests of `zraft-chaos run`: zraft passes, and mutants are caught."""

import json
import os
import shutil
import subprocess
import sys
import time
from pathlib import Path

import pytest

from tests.wording import mentions
from zraft.chaos.schedule import KINDS, make_schedule
from zraft.node.config import ACTORS

MUTANTS = Path(__file__).parent / "mutants"
NODES = ("n1", "n2", "n3")
SHORT_SECONDS = 12.0
LONG_SECONDS = 600.0
ROWS = (
    "linearizable", "exactly once", "write order", "transfers", "changes told", "equal states", "serves again",
    "no bug met", "faults took effect",
)  # fmt: skip


def chaos(*arguments, mutant="", seconds=110.0):
    """Run zraft-chaos, applying `mutant` to every node that it starts."""
    environment = {**os.environ, "PYTHONPATH": str(MUTANTS / mutant)} if mutant else None
    command = [sys.executable, "-m", "zraft.cli.chaos", *arguments]
    return subprocess.run(command, capture_output=True, text=True, timeout=seconds, env=environment)


def seed_that_begins_with(kind, what, whom, seconds, least_s=0.0):
    """Return a seed whose first fault matches, starts after one second, and lasts at least `least_s`."""

    def begins(seed):
        first = make_schedule(seed, [kind], NODES, ACTORS, seconds)[0]
        return (first.what, first.whom) == (what, whom) and first.at_s > 1.0 and first.for_s >= least_s

    return next(filter(begins, range(1000)))


def seed_that_needs_no_leader(kinds, seconds):
    """Return a seed with an early fault of each kind that does not target the leader.

    A fault that targets the leader waits for an election, and a short run can end before that.
    """

    def has_every_kind(seed):
        faults = make_schedule(seed, kinds, NODES, ACTORS, seconds)
        return {fault.kind for fault in faults if fault.whom != "leader" and fault.at_s < seconds - 2} == set(kinds)

    return next(filter(has_every_kind, range(1000)))


def processes_with(text):
    """Return the command lines that contain `text`."""
    listed = subprocess.check_output(["ps", "-A", "-o", "args="], text=True)
    return [line for line in listed.splitlines() if text in line and "ps -A" not in line]


def check_all_holds(done, kinds, not_checked=()):
    verdict = json.loads(done.stdout) if done.stdout else {}
    # pytest would shorten any message but a string, and cut out the row that failed.
    assert done.returncode == 0, f"{verdict.get('rows')}\n{verdict.get('explanation')}\n{done.stderr[-3000:]}"
    rows = (*ROWS, "damage repaired") if "damage" in kinds else ROWS
    rows += ("spreading",) if verdict["plan"]["spreads"] else ()
    assert {row["name"]: row["holds"] for row in verdict["rows"]} == dict.fromkeys(rows, "holds")
    expected = set(not_checked)
    if any(row["detail"].startswith("0 transfers") for row in verdict["rows"]):  # a short run on a busy machine
        expected.add("transfers")
    assert {row["name"] for row in verdict["rows"] if not row["checked"]} == expected
    faults = verdict["faults"]
    assert isinstance(faults, dict) and all(sum(faults[kind].values()) for kind in kinds)
    return verdict


def test_a_short_run_with_every_kind_of_fault_but_damage(tmp_path):
    """A repair takes one node out for so long that, on a busy machine, too few other faults would fit into the run."""
    kinds = [kind for kind in KINDS if kind != "damage"]
    history = tmp_path / "history.jsonl"
    done = chaos(
        "run", "--duration", f"{SHORT_SECONDS:g}", "--seed", "5", "--faults", ",".join(kinds),
        "--history", str(history), "-o", "json",
    )  # fmt: skip
    verdict = check_all_holds(done, kinds)
    assert len(history.read_text().splitlines()) == verdict["operations"]
    checked = chaos("check", str(history))
    assert (checked.returncode, checked.stdout.split(":")[0]) == (0, "linearizable")
    folder = done.stderr.split(" nodes in ")[1].split()[0]
    assert not Path(folder).exists() and not processes_with(folder)


@pytest.mark.long
def test_a_run_with_every_kind_of_fault():
    check_all_holds(chaos("run", "--duration", "30", "--seed", "5", "--faults", "all", "-o", "json"), KINDS)


@pytest.mark.exclusive  # on a busy machine, six nodes lag so much that the followers give their clients back
def test_followers_and_a_learner_serve_in_a_run_that_spreads():
    kinds = ["actors", "partitions"]
    done = chaos("run", "--spread", "--duration", "10", "--faults", ",".join(kinds), "-o", "json")
    verdict = check_all_holds(done, kinds)
    assert verdict["plan"]["nodes"] == 6
    assert {sample["node"] for sample in verdict["roles"] if sample["role"] == "learner"} == {"n6"}


@pytest.mark.long
@pytest.mark.exclusive
def test_lost_fsyncs_are_detected(tmp_path):
    """Nodes acknowledge before they sync, and are all killed at once, so the last acknowledged writes are lost."""
    seed = seed_that_begins_with("nodes", "kill", "all", 4)
    history = tmp_path / "history.jsonl"
    done = chaos(
        "run", "--duration", "4", "--seed", str(seed), "--faults", "nodes", "--history", str(history),
        mutant="lost_fsync",
    )  # fmt: skip
    check_violation(done, history)


@pytest.mark.exclusive  # a read can be stale only if writes succeed during the few seconds of the partition
def test_stale_reads_from_a_deposed_leader_are_detected(tmp_path):
    """An isolated leader serves reads without confirming its leadership."""
    seed = seed_that_begins_with("partitions", "isolate", "leader", 6, 3.5)
    history = tmp_path / "history.jsonl"
    done = chaos(
        "run", "--duration", "6", "--seed", str(seed), "--faults", "partitions", "--history", str(history),
        "--clients", "12", mutant="stale_leader",
    )  # fmt: skip
    check_violation(done, history)


def test_reordered_writes_are_detected():
    done = chaos("run", "--duration", "1", "--faults", "delay", "-o", "json", mutant="reordered_writes")
    assert done.returncode == 1, (done.stdout, done.stderr[-3000:])
    shutil.rmtree(done.stderr.split("node logs: ")[1].split(";")[0])
    (row,) = (row for row in json.loads(done.stdout)["rows"] if row["holds"] == "violated")
    assert row["name"] == "write order" and mentions(row["detail"], "was applied after")


def check_violation(done, history):
    assert done.returncode == 1, (done.stdout, done.stderr[-3000:])
    assert "\nlinearizable        violated" in done.stdout
    assert done.stdout.startswith("not linearizable: ")
    assert mentions(done.stdout, "no order ... explains")
    assert len(done.stdout.splitlines()) < 80
    checked = chaos("check", str(history))
    assert (checked.returncode, checked.stdout.split(":")[0]) == (1, "not linearizable")
    folder = Path(done.stderr.split("node logs: ")[1].split(";")[0])
    assert {path.name for path in folder.glob("*.log")} == {f"{node}.log" for node in NODES}
    assert not processes_with(str(folder))


def test_a_terminated_run_cleans_up():
    command = [sys.executable, "-m", "zraft.cli.chaos", "run", "--duration", "60", "--faults", "pauses,nodes"]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as run:
        folder = run.stderr.readline().split(" nodes in ")[1].strip()
        while " leads " not in (line := run.stderr.readline()):
            assert line, "the run exited early"
        time.sleep(0.5)
        run.terminate()
        rest = run.stderr.read()
        assert run.wait(20) == 130
    assert rest.splitlines()[-1] == "zraft-chaos: interrupted"
    assert not processes_with(folder) and not Path(folder).exists()


@pytest.mark.long
@pytest.mark.unforked  # zraft-chaos finds a node by its command line
def test_runs_against_an_existing_cluster(cluster):
    options = [option for endpoint in cluster.endpoints for option in ("-e", endpoint)]
    kinds = ("actors", "pauses", "partitions", "delay", "drop")
    seed = seed_that_needs_no_leader(kinds, 5)
    with cluster.client() as client:
        client.set("mine", "untouched")
        before = client.range("")
        done = chaos(*options, "run", "--duration", "5", "--seed", str(seed), "--faults", ",".join(kinds), "-o", "json")
        check_all_holds(done, kinds, not_checked=["no bug met"])
        assert client.range("") == before
        assert all(not report["faults"] for report in client.status())
    refused = chaos(*options, "run", "--duration", "5", "--faults", "nodes")
    assert refused.returncode == 2 and "leave them out" in refused.stderr


@pytest.mark.long
@pytest.mark.timeout(LONG_SECONDS + 400)
def test_ten_minutes_with_every_kind_of_fault():
    done = chaos(
        "run", "--duration", f"{LONG_SECONDS:g}", "--seed", "11", "--faults", "all", "--nodes", "5", "-o", "json",
        seconds=LONG_SECONDS + 300,
    )  # fmt: skip
    verdict = check_all_holds(done, KINDS)
    print(f"\n{verdict['outcomes']}, {verdict['faults']}, longest write gap {verdict['longest_write_gap_s']} s")
