"""SIGHUP reloads a service, and ends a program whose terminal was closed."""

import os
import pty
import shutil
import signal
import subprocess
import sys
from contextlib import contextmanager, suppress

import pytest
import yaml

from tests.cluster.cluster import eventually
from tests.wording import mentions
from zraft import QuotaExceeded, testing
from zraft.diagnosis import ClusterView, diagnose
from zraft.local.ports import HOST, PortReservation

MIB = 1024 * 1024
SECONDS = 60
WITHOUT_NOHUP = "import signal; signal.signal(signal.SIGHUP, signal.SIG_DFL); "
NOHUP = "signal.signal(signal.SIGHUP, signal.SIG_IGN); "
IN_TERMINAL = "import fcntl, termios; fcntl.ioctl(0, termios.TIOCSCTTY, 0); "
# This sends the signal at a known point of the startup: when the program imports click.
EARLY_HANGUP = (
    "import os, sys; "
    "sys.addaudithook(lambda event, values: event == 'import' and values[0] == 'click' and os.kill(os.getpid(), 1)); "
)
READY = {"node": "actors are up", "etcd": "listening on", "web": "Ctrl-C"}


def reload(node, **changes):
    node.config_path.write_text(yaml.safe_dump({**node.config, **changes}))
    node.signal(signal.SIGHUP)


def test_a_node_applies_a_new_quota_and_log_level(make_cluster):
    cluster = make_cluster(election_timeout_ms=[1000, 2000], heartbeat_ms=100, quota_bytes=30 * MIB)
    leader, follower = cluster.leader(), cluster.followers()[0]

    def wait_for_quota(mib):
        quotas = lambda: [status.get("quota_bytes") for status in cluster.statuses().values()]  # noqa: E731
        eventually(f"the quota is {mib} MiB", lambda: quotas() == [mib * MIB] * 3, SECONDS)

    reload(leader, quota_bytes=20 * MIB)
    wait_for_quota(20)
    reload(follower, quota_bytes=10 * MIB, log_level="debug", heartbeat_ms=90, snapshot={"keep": 1})
    wait_for_quota(10)
    assert mentions(follower.log(), "WARNING ... restart ... heartbeat_ms, snapshot\n")

    cluster.expected_complaints.append("reload failed")
    reload(follower, quota_bytes="many")
    eventually("the error is logged", lambda: mentions(follower.log(), "ERROR ... previous settings ... quota_bytes"))
    cluster.kill_actor(follower.name, "consensus")
    eventually("a debug line is logged", lambda: mentions(follower.log(), "consensus started, incarnation 2"))
    cluster.wait_following(follower)
    with cluster.client(SECONDS) as client:
        client.transfer_leadership(follower.name)  # a leader records its own quota at once
        client.set("key", "value")
    assert {status["quota_bytes"] for status in cluster.wait_converged().values()} == {10 * MIB}
    reload(follower, quota_bytes=40 * MIB)
    wait_for_quota(20)


@pytest.mark.thorough
def test_a_full_store_names_the_voter_that_sets_the_quota_even_if_it_is_down(make_cluster):
    cluster = make_cluster(election_timeout_ms=[1000, 2000], heartbeat_ms=100, quota_bytes="30MiB")
    node = cluster.followers()[0]
    with cluster.client(SECONDS) as client:

        def advises(remedy):
            return any(problem.remedy.endswith(remedy) for problem in diagnose(ClusterView(client.status())))

        for key in "abc":
            client.set(key, bytes(MIB // 2))
        reload(node, quota_bytes="1MiB")
        warning = f"WARNING ... lowers the quota to {MIB} ... of {node.name}\n"
        eventually("the node warns", lambda: mentions(node.log(), warning), SECONDS)
        with pytest.raises(QuotaExceeded):
            client.set("d", "value")
        rejection = f"(the quota is set by {node.name})"
        eventually("the leader names it", lambda: any(rejection in each.log() for each in cluster.nodes.values()))
        eventually("the diagnosis names it", lambda: advises(f"or raise `quota_bytes` on {node.name}"), SECONDS)
        cluster.kill_node(node.name)
        eventually("it is still named", lambda: advises(f"or raise the quota of {node.name}"), SECONDS)


@pytest.fixture
def files():
    """The configuration of a node that is not running."""
    with testing.Cluster(1) as cluster:
        yield cluster


@contextmanager
def running(program, files, prelude, **popen):
    """Run a service through its entry point. Yields the process, and a function that waits for a text in its log."""
    ports, config, log = PortReservation(), str(files.nodes["n1"].config_path), files.folder / "output"
    arguments = [config] if program == "node" else ["-c", config, "--listen", f"http://{HOST}:{ports.take()}"]
    code = f"{WITHOUT_NOHUP}{prelude}from zraft.cli.services import {program} as run; run()"
    command = [sys.executable, "-c", code, *arguments]

    def wait_for(text):
        eventually(f"{text!r} is logged", lambda: text in log.read_text() or process.poll() is not None, SECONDS)
        assert process.poll() is None, log.read_text()

    with (
        log.open("w") as output,
        subprocess.Popen(command, stdout=output, stderr=output, start_new_session=True, **popen) as process,
    ):
        try:
            yield process, wait_for
        finally:
            process.kill()
            ports.close()
    assert "Traceback" not in log.read_text()


@pytest.mark.parametrize("program", READY)
def test_a_service_survives_sighup_during_startup_and_with_an_invalid_file(program, files):
    with running(program, files, EARLY_HANGUP, stdin=subprocess.DEVNULL) as (process, wait_for):
        wait_for("reloaded")
        wait_for(READY[program])
        files.nodes["n1"].config_path.write_text("node: [")
        process.send_signal(signal.SIGHUP)
        wait_for("previous settings")
        process.terminate()
        assert process.wait(SECONDS) == 0


def test_a_reload_follows_the_links_of_a_kubernetes_volume(files, monkeypatch):
    """The kubelet writes a new directory, points `..data` to it, and deletes the old one."""
    node, folder = files.nodes["n1"], files.folder
    settings = {name: value for name, value in node.config.items() if name != "node"}

    def publish(version, **changes):
        (folder / version).mkdir()
        (folder / version / "node.yaml").write_text(yaml.safe_dump(settings | changes))
        (folder / "..new").symlink_to(version)
        (folder / "..new").replace(folder / "..data")

    publish("..1")
    node.config_path.unlink()
    node.config_path.symlink_to("..data/node.yaml")
    monkeypatch.setenv("ZRAFT_NODE", "n1")
    with running("node", files, "", stdin=subprocess.DEVNULL) as (process, wait_for):
        wait_for(READY["node"])
        publish("..2", quota_bytes=20 * MIB)
        shutil.rmtree(folder / "..1")
        process.send_signal(signal.SIGHUP)
        wait_for(f"quota_bytes {20 * MIB}")
    assert "restart the node" not in (folder / "output").read_text()


@pytest.mark.parametrize("program", READY)
def test_a_program_in_a_terminal_reloads_until_that_is_closed(program, files):
    master, slave = pty.openpty()
    with open(master, "rb") as terminal, running(program, files, IN_TERMINAL, stdin=slave) as (process, wait_for):
        os.close(slave)
        wait_for(READY[program])
        process.send_signal(signal.SIGHUP)
        wait_for("reloaded")
        terminal.close()
        assert process.wait(SECONDS) == 0


def test_a_node_under_nohup_outlives_its_terminal(files):
    master, slave = pty.openpty()
    with open(master, "rb") as terminal, running("node", files, NOHUP + IN_TERMINAL, stdin=slave) as (_, wait_for):
        os.close(slave)
        wait_for(READY["node"])
        terminal.close()
        wait_for("reloaded")


def test_closing_the_terminal_ends_zraft_cluster_and_its_nodes(files):
    master, slave = pty.openpty()
    code = f"{WITHOUT_NOHUP}{IN_TERMINAL}from zraft.cli.cluster import main; main()"
    command = [sys.executable, "-c", code, "--configs", files.folder]
    with (
        open(master, "rb") as terminal,
        subprocess.Popen(command, stdin=slave, stdout=slave, stderr=slave, start_new_session=True) as process,
    ):
        os.close(slave)
        try:
            pid = eventually("the node responds", files.statuses, SECONDS)["n1"]["pid"]
            terminal.close()
            process.wait(SECONDS)
        finally:
            process.terminate()
    with suppress(ProcessLookupError):
        os.kill(pid, signal.SIGKILL)
        pytest.fail("the node was left running")
