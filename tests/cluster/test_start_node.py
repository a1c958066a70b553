"""`zraft.start_node` ties a node's lifetime to that of the application."""

import json
import os
import signal
import socket
import subprocess
import sys
import textwrap
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import suppress
from pathlib import Path

import pytest

import zraft
from tests.wording import facts
from zraft.local.ports import PortReservation


@pytest.fixture
def config(tmp_path):
    ports = PortReservation()
    cluster = {"n1": {use: f"127.0.0.1:{ports.take()}" for use in ("client", "peer")}}
    yield {"node": "n1", "data_dir": tmp_path / "n1", "cluster": cluster, "election_timeout_ms": (150, 300)}
    ports.close()


@pytest.fixture
def application(config, tmp_path):
    """Return a function that runs code beside a node in a new process group, and returns the process."""
    path = tmp_path / "n1.yaml"
    path.write_text(json.dumps(config, default=str))
    started = []

    def run(body):
        program = (
            "import os, signal, sys, time, zraft\n"
            "signal.signal(signal.SIGINT, signal.default_int_handler)\n"
            "with zraft.start_node(sys.argv[1]) as node, zraft.Client(node.endpoints, 20) as client:"
        )
        command = [sys.executable, "-uc", program + textwrap.indent(textwrap.dedent(body), "    "), path]
        started.append(subprocess.Popen(command, stdout=subprocess.PIPE, text=True, start_new_session=True))
        return started[-1]

    yield run
    for process in started:
        with process, suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)


def test_a_stopped_node_is_resumed_to_shut_down_cleanly(config):
    with zraft.start_node(config) as node:
        os.kill(node.pid, signal.SIGSTOP)
    assert node._process.returncode == 0


@pytest.mark.parametrize("method", ["stop", "terminate"])
def test_so_is_a_paused_node_of_a_local_cluster(make_cluster, method):
    (node,) = make_cluster(1).nodes.values()
    node.pause()
    node.ended_on_purpose = True
    getattr(node, method)()
    assert node.wait() == 0


def test_a_node_outlives_the_starting_thread_and_stops_with_the_block(config):
    with ThreadPoolExecutor() as pool:
        node = pool.submit(zraft.start_node, config).result()
    with node, zraft.Client(node.endpoints, 20) as client:
        assert client.set("k", "v") == 1
        assert node.is_running
    assert not node.is_running
    node.stop()


def test_a_node_starts_with_a_popen_that_was_patched_after_the_import_as_by_gevent(config, monkeypatch):
    start_node = zraft.start_node  # the import is lazy
    monkeypatch.setattr(subprocess, "Popen", type("PatchedPopen", (subprocess.Popen,), {}))
    with start_node(config) as node:
        assert isinstance(node._process, subprocess.Popen)


def test_startup_needs_no_quorum_and_does_not_notify_systemd(config, tmp_path_factory, monkeypatch):
    ports = PortReservation()
    config["cluster"]["n2"] = {use: f"127.0.0.1:{ports.take()}" for use in ("client", "peer")}
    monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path_factory.mktemp("s") / "s"))
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(os.environ["NOTIFY_SOCKET"])
        with zraft.start_node(config):
            assert (config["data_dir"] / "meta").exists()
        with pytest.raises(BlockingIOError):
            manager.recv(100, socket.MSG_DONTWAIT)
    assert "NOTIFY_SOCKET" in os.environ
    ports.close()


def test_a_restart_after_sigkill_waits_for_the_old_node_although_a_worker_survives(application, config):
    process = application("""
        client.set("k", "v")
        if os.fork():
            print(node.pid)
        time.sleep(60)
    """)
    old = int(process.stdout.readline())
    os.kill(old, signal.SIGSTOP)  # makes the old node slow to exit
    process.kill()
    with ThreadPoolExecutor() as pool:
        starting = pool.submit(zraft.start_node, config)
        wait([starting], 2)
        os.kill(old, signal.SIGCONT)
    with starting.result() as node, zraft.Client(node.endpoints, 20) as client:
        assert client.get("k") == b"v"


def test_neither_a_forked_worker_nor_ctrl_c_stops_the_node(application):
    process = application("""
        if not (worker := os.fork()):
            node.stop()
            print(node.is_running)
            os._exit(0)
        os.waitpid(worker, 0)
        try:
            os.killpg(0, signal.SIGINT)
            time.sleep(60)
        except KeyboardInterrupt:
            time.sleep(0.5)
            print(client.set("cleaned", "up"))
    """)
    assert process.communicate(timeout=50)[0].split() == ["True", "1"]


@pytest.mark.parametrize("shared", [False, True])
def test_a_daemon_with_closed_standard_streams_starts_a_node(config, shared):
    start = f"node = zraft.start_node(json.loads(sys.argv[1]), shared={shared})"
    program = f"import json, os, sys, zraft; os.closerange(0, 3); {start}; assert node.is_running; node.stop()"
    done = subprocess.run([sys.executable, "-c", program, json.dumps(config, default=str)], timeout=30)
    assert done.returncode == 0


def test_a_port_in_use_is_reported(config):
    host, port = config["cluster"]["n1"]["peer"].split(":")
    with socket.create_server((host, int(port))), pytest.raises(zraft.ZraftError, match=f"{port}.* is in use"):
        zraft.start_node(config)


def test_corrupt_storage_is_reported(config):
    zraft.start_node(config).stop()
    [segment] = config["data_dir"].glob("*.wal")
    segment.write_bytes(b"corrupt")
    with pytest.raises(zraft.ZraftError, match=facts(f"n1/{segment.name} ... salvage")):
        zraft.start_node(config)
    assert segment.read_bytes() == b"corrupt"


def test_a_corrupt_meta_file_is_written_again(config):
    def run_until_a_write_commits():  # `meta` gains the cluster id only after an election
        with zraft.start_node(config) as node, zraft.Client(node.endpoints, 20) as client:
            client.set("k", "v")

    run_until_a_write_commits()
    meta = config["data_dir"] / "meta"
    before = meta.read_bytes()
    meta.write_bytes(b"corrupt")
    run_until_a_write_commits()
    assert meta.read_bytes() == before


def test_the_interpreter_is_found_in_a_program_that_embeds_python(config, monkeypatch):
    monkeypatch.setattr(sys, "executable", "false")
    with zraft.start_node(config) as node:
        assert node.is_running


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"executable": "false"}, "n1 ... status 1 ... startup ... false ... interpreter"),
        ({"executable": "/missing/python"}, "n1 ... interpreter /missing/python"),
        ({"executable": "false", "frozen": True}, "false ... frozen ... zraft-node"),
    ],
)
def test_a_missing_interpreter_is_reported(config, tmp_path, monkeypatch, changes, message):
    for name, value in {"exec_prefix": str(tmp_path), "base_exec_prefix": str(tmp_path), **changes}.items():
        monkeypatch.setattr(sys, name, value, raising=False)
    with pytest.raises(zraft.ZraftError, match=facts(message)):
        zraft.start_node(config)


def test_a_worker_that_may_not_signal_the_node_sees_it_running(application):
    process = application("""
        def refuse(pid, number):
            raise PermissionError
        if not (worker := os.fork()):
            os.kill = refuse
            print(node.is_running)
            os._exit(0)
        os.waitpid(worker, 0)
    """)
    assert process.communicate(timeout=50)[0] == "True\n"


def test_a_second_owner_is_told_to_share(config):
    with zraft.start_node(config), pytest.raises(zraft.ZraftError, match=facts("in use ... shared=True")):
        zraft.start_node(config)


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ({"heartbeat": 5}, "^config: heartbeat: unknown .*`heartbeat_ms`"),
        ({"data_dir": {1}}, "^config: data_dir: .*path"),
        ({"bind": {"peer": "*:1"}}, "^config: bind.peer: .* without authentication"),
    ],
)
def test_an_invalid_dictionary_is_rejected(config, change, message):
    with pytest.raises(zraft.ConfigError, match=message):
        zraft.start_node(config | change)
    assert not config["data_dir"].exists()


def test_the_example_reports_a_startup_error_without_a_traceback(tmp_path):
    example = Path(__file__).parents[2] / "examples/own_cluster.py"
    arguments = [sys.executable, example, "n1", "--ports", *["99999"] * 6]
    done = subprocess.run(arguments, cwd=tmp_path, capture_output=True, text=True, timeout=30)
    assert (done.returncode, done.stderr[:7], done.stderr.count("\n")) == (1, "error: ", 1)
