"""zraft-cli lock, elect, locks and watch: a command runs while its lock is held, and no longer."""

import json
import os
import signal
import subprocess
import sys

import pytest

from tests.wording import mentions
from zraft.local.cluster import eventually
from zraft.recipes import Lock, Semaphore

SCRIPT = "sh -c 'echo ready; exec sleep 60'; true"
"""Its child inherits stdout, so `communicate` returns only when the whole process group has ended."""


def start(cluster, *arguments):
    command = [sys.executable, "-m", "zraft.cli.main", *arguments]
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    return subprocess.Popen(command, env=cluster.environment, text=True, **pipes)


def test_the_command_receives_the_token_and_sets_the_exit_status(cluster):
    process = start(cluster, "lock", "report", "--", "sh", "-c", "echo $ZRAFT_LOCK_TOKEN; exit 7")
    output, errors = process.communicate(timeout=20)
    assert (process.returncode, errors) == (7, "")
    assert int(output) > 0
    with cluster.client() as client:
        assert client.range("report/") == []


def test_a_command_can_fence_its_writes(cluster):
    script = '"$0" -m zraft.cli.main set --fence "$ZRAFT_FENCE" fenced 1 >/dev/null && printf %s "$ZRAFT_FENCE"'
    fence, _ = start(cluster, "lock", "a: b", "--", "sh", "-c", script, sys.executable).communicate(timeout=30)
    cluster.run("zraft-cli", "set", "--fence", fence, "fenced", "2", status=1)
    with cluster.client() as client:
        assert client.get("fenced") == b"1"


def test_a_wait_that_times_out_reports_that_the_lock_is_held(cluster):
    with cluster.client() as client, Lock(client, "held") as lock:
        process = start(cluster, "lock", "held", "--wait", "0.1", "--", "echo", "never")
        output, errors = process.communicate(timeout=20)
        assert (process.returncode, output) == (1, "")
        assert mentions(errors, "'held' ... another client")
        [row] = json.loads(cluster.run("zraft-cli", "locks", "he", "-o", "json").stdout)
        assert (row["name"], row["state"], row["token"]) == ("held", "holds", lock.token)


def test_readers_are_listed_as_holders_until_a_writer_waits(cluster):
    with cluster.client() as client:
        for value in ("reader", "reader", "writer", "reader"):
            lease = client.grant_lease(30)
            client.set(f"shared/{lease.id:x}", value, lease=lease)
        rows = json.loads(cluster.run("zraft-cli", "locks", "shared", "-o", "json").stdout)
        states = [row["state"] for row in rows]
    assert states == ["holds", "holds", "waits", "waits"]


def test_the_holders_of_a_semaphore_are_listed(cluster):
    with cluster.client() as client, Semaphore(client, "pool", 2), Semaphore(client, "pool", 2):
        waiter = client.grant_lease(30)
        client.set(f"pool/{waiter.id:x}", "", lease=waiter)
        rows = json.loads(cluster.run("zraft-cli", "locks", "pool", "--holders", "2", "-o", "json").stdout)
    assert [row["state"] for row in rows] == ["holds", "holds", "waits"]


@pytest.mark.parametrize("cause", ["revoked", "deleted"])
def test_a_loss_ends_the_process_group_and_its_cause_is_reported(cluster, cause):
    process = start(cluster, "elect", "--value", "me", "boss", "--", "sh", "-c", SCRIPT)
    assert process.stdout.readline() == "ready\n"
    with cluster.client() as client:
        [entry] = client.range("boss/")
        assert entry.value == b"me"
        if cause == "revoked":
            client.revoke_lease(entry.lease)
        else:
            client.delete(entry.key)
    _, errors = process.communicate(timeout=20)
    assert process.returncode == 4 and "'boss' was lost" in errors and cause in errors


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGSTOP])
def test_the_process_group_is_gone_before_the_next_holder_starts(cluster, tmp_path, number):
    os.mkfifo(tmp_path / "alive")
    with open(os.open(tmp_path / "alive", os.O_RDONLY | os.O_NONBLOCK), "rb", 0) as alive, cluster.client() as client:
        script = f"trap '' TERM; exec 3>{tmp_path}/alive; {SCRIPT}"
        process = start(cluster, "lock", "--ttl", "4", "stubborn", "--", "sh", "-c", script)
        assert process.stdout.readline() == "ready\n"
        process.send_signal(number)
        with Lock(client, "stubborn"):
            has_ended = alive.read(1) == b""
    process.send_signal(signal.SIGCONT)
    _, errors = process.communicate(timeout=20)
    assert has_ended
    if number == signal.SIGSTOP:
        assert process.returncode == 4 and "not renewed in time" in errors


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP])
def test_a_signal_ends_a_stopped_command_and_releases_the_lock(cluster, number):
    # The subshell reports only after it has stopped the command.
    process = start(cluster, "lock", "stopped", "--", "sh", "-c", "(kill -STOP $$; echo $$); sleep 60")
    command = int(process.stdout.readline())
    process.send_signal(number)
    try:
        process.communicate(timeout=20)
    except subprocess.TimeoutExpired:
        os.kill(command, signal.SIGKILL)
        raise
    with cluster.client() as client:
        assert (process.returncode, client.range("stopped/")) == (128 + number, [])


def test_a_terminated_waiter_leaves_the_queue(cluster):
    with cluster.client() as client, Lock(client, "busy"):
        process = start(cluster, "lock", "--ttl", "600", "busy", "--", "echo", "never")
        eventually("it waits", lambda: len(client.range("busy/")) == 2)
        process.terminate()
        assert process.communicate(timeout=20) == ("", "")
        assert process.returncode == -signal.SIGTERM
        assert len(client.range("busy/")) == 1


def test_an_outage_ends_the_leader_and_standbys_take_over_afterwards(make_cluster):
    cluster = make_cluster(1)
    elect = ("--timeout", "1", "elect", "--ttl", "3", "job", "--")
    leader = start(cluster, *elect, "sh", "-c", SCRIPT)
    assert leader.stdout.readline() == "ready\n"
    early = start(cluster, *elect, "echo", "leads")
    with cluster.client() as client:
        eventually("the standby waits", lambda: len(client.range("job/")) == 2)
    cluster.kill_node("n1")
    _, errors = leader.communicate(timeout=20)
    assert leader.returncode == 4 and "not renewed in time" in errors
    late = start(cluster, *elect, "echo", "leads")
    assert any("waiting for the cluster" in line for line in late.stderr)
    cluster.run("zraft-cli", "--timeout", "1", "lock", "job", "--", "true", status=3)
    cluster.restart_node("n1")
    for standby in (early, late):
        assert (standby.communicate(timeout=30)[0], standby.returncode) == ("leads\n", 0)


def watch_with(cluster, value, script, *options):
    with cluster.client() as client:
        revision = client.set("watched", value)
    return start(cluster, "watch", "--since", str(revision - 1), *options, "watched", "--", "sh", "-c", script)


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL])
def test_a_watch_ends_with_its_command_even_if_that_reads_no_input(cluster, number):
    process = watch_with(cluster, bytes(500_000), f"trap 'exit 0' TERM; {SCRIPT}")
    assert process.stdout.readline() == "ready\n"
    process.send_signal(number)
    process.communicate(timeout=20)
    assert process.returncode == -number


def test_the_command_of_a_watch_gets_a_large_value_and_may_leave_a_process_behind(cluster):
    process = watch_with(cluster, bytes(500_000), "wc -c; (sleep 1.5; echo survived) &", "-n", "1")
    assert process.communicate(timeout=20)[0].split() == ["500000", "survived"]


def test_the_end_of_a_watch_spares_what_an_earlier_run_has_left_behind(cluster, tmp_path):
    os.mkfifo(fifo := tmp_path / "fifo")
    script = f'if [ "$(cat)" = first ]; then exec 3<>{fifo}; head -n 1 <&3 & echo started; else {SCRIPT}; fi'
    process = watch_with(cluster, b"first", script)
    assert process.stdout.readline() == "started\n"
    with cluster.client() as client:
        client.set("watched", "second")
    assert process.stdout.readline() == "ready\n"
    process.terminate()
    process.wait(timeout=20)
    with open(fifo, "r+b", 0) as pipe:
        pipe.write(b"survived\n")
        assert process.communicate(timeout=20)[0] == "survived\n"


def test_the_command_of_a_watch_fails_if_its_watchdog_is_killed(cluster):
    process = watch_with(cluster, b"", "kill -KILL $PPID; exec sleep 60", "-n", "1")
    assert "sh was killed by signal 9" in process.communicate(timeout=20)[1]


def test_a_watch_reuses_its_watchdog_and_replaces_a_dead_one(cluster):
    process = watch_with(cluster, b"", "echo $PPID; echo $ZRAFT_WATCH_KEY", "-n", "3")
    first, key = int(process.stdout.readline()), process.stdout.readline().strip()
    with cluster.client() as client:
        client.set(key, "")
        second = int(process.stdout.readline())
        process.stdout.readline()
        if second == first:
            os.kill(first, signal.SIGKILL)
            state = ["ps", "-o", "stat=", "-p", str(first)]  # empty if it was reaped, because the run was not over yet
            eventually("it dies", lambda: subprocess.run(state, capture_output=True).stdout.strip()[:1] in b"Z")
        client.set(key, "")
    third = int(process.communicate(timeout=20)[0].split()[0])
    assert first == second != third


def test_signals_are_forwarded_to_the_command(cluster, tmp_path):
    marker = tmp_path / "began"
    script = f"trap 'exit 9' TERM; touch {marker}; while :; do sleep 0.05; done"
    process = start(cluster, "lock", "signals", "--", "sh", "-c", script)
    eventually("the command runs", marker.exists)
    process.send_signal(signal.SIGTERM)
    process.communicate(timeout=20)
    assert process.returncode == 9


def test_a_missing_command_is_reported(cluster):
    refused = cluster.run("zraft-cli", "lock", "none", "--", "no-such-program", status=2)
    assert refused.stderr == "zraft-cli: no-such-program: No such file or directory\n"
