"""zraft-cluster: which nodes it runs, how it shows them, and how it ends them."""

import os
import signal
import subprocess
import sys
import threading
import time
from dataclasses import replace
from pathlib import Path

import pytest

from tests.unit.cli.fake_client import member, report
from tests.unit.cli.programs import run_cluster as run
from zraft.cli.cluster import Row, Screen
from zraft.cli.shared.program import how_to_run
from zraft.config import load_config
from zraft.errors import ConfigError
from zraft.local import process as processes
from zraft.local.cluster import Cluster
from zraft.local.configs import NODES, render
from zraft.local.ports import PortReservation
from zraft.local.process import NodeProcess, Signals, stop_all

ROOT = Path(__file__).resolve().parents[3]

SLEEPS = "import time; print('up', flush=True); time.sleep(60)"
FAILS = "import sys; print('log line', flush=True); sys.exit('zraft-node: port 7101 is in use')"
IGNORES_SIGTERM = "import signal; signal.signal(signal.SIGTERM, signal.SIG_IGN); " + SLEEPS


@pytest.fixture(autouse=True)
def _quick(monkeypatch):
    monkeypatch.setattr("zraft.cli.cluster._POLL_SECONDS", 0.05)


@pytest.fixture
def configs(tmp_path):
    """A folder with the files of n1 to n3."""
    assert run("--init", str(tmp_path / "configs")).exit_code == 0
    return tmp_path / "configs"


@pytest.fixture
def scripts(monkeypatch):
    """Node -> Python code that runs in its place. By default it sleeps."""
    codes = {}
    monkeypatch.setattr(
        processes, "node_command", lambda path: [sys.executable, "-S", "-c", codes.get(path.stem, SLEEPS)]
    )
    return codes


@pytest.fixture
def nodes(configs, scripts):
    """The three nodes, which are not started yet. They are killed after the test."""
    made = [NodeProcess(load_config(path)) for path in sorted(configs.iterdir())]
    yield made
    for node in made:
        node.kill()


def wait_until(condition):
    deadline = time.monotonic() + 10
    while not condition():
        assert time.monotonic() < deadline, "it did not come about within 10 s"
        time.sleep(0.01)


def test_init_writes_three_files_that_are_good_and_keeps_what_is_there(tmp_path):
    result = run("--init", str(tmp_path / "a"))
    assert result.exit_code == 0
    next_command, folder = result.stdout.rstrip().rsplit(" ", 1)
    assert next_command.endswith(f"; next: {how_to_run('zraft-cluster')} --configs")
    assert Path(folder).resolve() == tmp_path / "a"
    configs = [load_config(tmp_path / "a" / f"{node}.yaml") for node in NODES]
    assert [config.node for config in configs] == ["n1", "n2", "n3"]
    assert configs[1].data_dir == tmp_path / "a" / "var" / "n2"
    (tmp_path / "a" / "n1.yaml").unlink()
    (tmp_path / "a" / "n2.yaml").write_text("mine")
    result = run("--init", str(tmp_path / "a"))
    assert result.exit_code == 2
    assert result.stderr.startswith(f"zraft-cluster: {tmp_path / 'a' / 'n2.yaml'} exists already")
    assert not (tmp_path / "a" / "n1.yaml").exists()


@pytest.mark.parametrize("node", NODES)
def test_init_and_the_checkout_have_the_same_files(node):
    assert (ROOT / "configs" / f"{node}.yaml").read_text() == render(node, "../var", "bin/")


def test_no_configs_tell_how_to_make_them(tmp_path, monkeypatch):
    for module in ("cluster", "shared.program"):
        monkeypatch.setattr(f"zraft.cli.{module}.CHECKOUT", tmp_path)
    monkeypatch.chdir(tmp_path)
    result = run()
    assert (result.exit_code, result.stdout) == (2, "")
    assert result.stderr == (
        "zraft-cluster: no configuration files in configs; make some with: zraft-cluster --init configs\n"
    )


def test_bad_configs_start_nothing(configs, tmp_path):
    (configs / "n2.yaml").write_text("node: 5\n")
    result = run("--configs", str(configs))
    assert result.exit_code == 2
    assert result.stderr.startswith(f"zraft-cluster: {configs / 'n2.yaml'}: the key `data_dir` is missing")
    result = run("--configs", str(tmp_path / "none"))
    assert (result.exit_code, result.stderr.count("\n")) == (2, 1)
    result = run("--configs", str(configs / "n1.yaml"), "--configs", str(configs / "n1.yaml"))
    assert result.exit_code == 2
    assert "are both of the node n1" in result.stderr


class Running:
    """Makes the fake client show the children as a healthy cluster, and press Ctrl-C after some statuses."""

    def __init__(self, client, monkeypatch, looks, on_look=lambda _look: None):
        self.started = []
        self.members = [{**member(number), "active": True} for number in (1, 2, 3)]
        self.looks = 0
        running = self

        def status(_self):
            running.looks += 1
            on_look(running.looks)
            if running.looks == looks:
                os.kill(os.getpid(), signal.SIGINT)
            return [
                report(
                    node.name, number, role="leader" if number == 1 else "follower", pid=node.pid, members=self.members
                )
                for number, node in enumerate(running.started, 1)
                if node.is_running
            ]

        start = NodeProcess.start

        def and_remember(node):
            start(node)
            self.started.append(node)

        client.status = status
        monkeypatch.setattr(NodeProcess, "start", and_remember)


def test_it_shows_the_nodes_says_what_to_try_and_ends_all_with_ctrl_c(configs, scripts, client, monkeypatch):
    (configs / "n3.yaml").rename(configs / "n3.yml")
    joins = (configs / "n1.yaml").read_text().replace("node: n1", "node: n4\njoin: true\nbind: {}")
    (configs / "n4.yaml").write_text(joins.replace("  n1: {client", "  n4: {client"))
    running = Running(client, monkeypatch, looks=3)
    result = run("--configs", str(configs))
    assert result.exit_code == 0, result.output
    assert f"n1: role leader, term 3, commit 12, pid {running.started[0].pid}\n" in result.stdout
    assert "zraft-cli -c " in result.stdout
    assert " set greeting hello\n" in result.stdout
    assert f"    kill -9 {running.started[0].pid} " in result.stdout
    assert result.stdout.endswith("zraft-cluster: ending n1, n2, n3\nzraft-cluster: ended\n")
    assert [node.how_it_ended() for node in running.started] == ["killed by SIGTERM"] * 3
    assert client.made_with[0][0] == ("tcp://127.0.0.1:7101", "tcp://127.0.0.1:7102", "tcp://127.0.0.1:7103")
    assert (configs / "var" / "n1.log").read_text() == "up\n"


def test_a_node_that_dies_is_shown_and_not_started_again(configs, scripts, client, monkeypatch):
    def on_look(look):
        if look == 3:
            running.started[1].kill()
            wait_until(lambda: not running.started[1].is_running)

    running = Running(client, monkeypatch, looks=5, on_look=on_look)
    result = run("--configs", str(configs))
    assert result.exit_code == 0, result.output
    assert result.stdout.count("n2 killed by SIGKILL\n    to start it again: ") == 1
    assert len(running.started) == 3
    assert "zraft-cluster: ending n1, n3\n" in result.stdout


def test_members_have_changed_since_the_configurations_were_written(configs, scripts, client, monkeypatch):
    """n2 and n3 were removed; n4 and n5 joined. Of n4 there are a configuration and data."""
    joins = (configs / "n1.yaml").read_text().replace("node: n1", "node: n4\njoin: true").replace("var/n1", "var/n4")
    (configs / "n4.yaml").write_text(joins.replace("  n1: {client", "  n4: {client"))
    (configs / "var" / "n4").mkdir(parents=True)
    (configs / "var" / "n4" / "meta").touch()
    running = Running(client, monkeypatch, looks=9)
    running.members = [{**member(number), "active": number != 5} for number in (1, 4, 5)]
    result = run("--configs", str(configs))
    assert result.exit_code == 0, result.output
    assert [node.name for node in running.started] == ["n1", "n2", "n3", "n4"]
    assert result.stdout.count("n2 was removed from the cluster, so it is ended; ") == 1
    assert "n2 killed by" not in result.stdout and "n1 was removed" not in result.stdout
    assert result.stdout.count("n5 is a member and does not run: start it, or take it out: ") == 1
    assert "n5: does not run\n" in result.stdout
    assert result.stdout.endswith("zraft-cluster: ending n1, n4\nzraft-cluster: ended\n")


def test_a_closed_terminal_ends_the_nodes(tmp_path):
    """The program prints into a pipe that nobody reads any more."""
    run("--init", str(tmp_path), "--port", str(PortReservation().take()))
    command = [sys.executable, "-m", "zraft.cli.cluster", "--configs", str(tmp_path / "n1.yaml")]
    program = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
    line = next(line for line in program.stdout if " pid " in line)
    program.stdout.close()
    assert program.wait(20) == 0
    pid = int(line.split(" pid ")[1].split(",")[0])
    with pytest.raises(ProcessLookupError):
        os.kill(pid, 0)


def test_a_cluster_with_a_wrong_setting_leaves_no_folder(tmp_path, monkeypatch):
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    with pytest.raises(ConfigError, match="heartbeat"):
        Cluster(1, hartbeat_ms=5)
    assert list(tmp_path.iterdir()) == []


def test_ports_of_a_second_cluster(tmp_path):
    run("--init", str(tmp_path / "b"), "--port", "8101")
    configs = [load_config(tmp_path / "b" / f"{node}.yaml") for node in NODES]
    assert [config.cluster["n3"] for config in configs] == [("tcp://127.0.0.1:8103", "tcp://127.0.0.1:8203")] * 3
    assert [config.json for config in configs] == [f"tcp://127.0.0.1:830{number}" for number in (1, 2, 3)]
    assert run("--port", "8101").exit_code == 2


def test_nodes_that_cannot_start_show_their_one_line(configs, scripts, client, monkeypatch):
    scripts.update(dict.fromkeys(NODES, FAILS))
    (configs / "var").mkdir()
    (configs / "var" / "n1.log").write_text("from an earlier run\n")
    client.reports[:] = []
    result = run("--configs", str(configs))
    assert result.exit_code == 1
    assert "n1 ended with status 1: zraft-node: port 7101 is in use\n" in result.stdout
    assert result.stderr == "zraft-cluster: no node could run\n"
    assert (configs / "var" / "n1.log").read_text().startswith("from an earlier run\n")


@pytest.mark.parametrize(
    ("folder", "words"),
    [
        ("configs", ", because n1, n2, n3 run already; to end them: kill 1001 1002 1003\n"),
        ("others", ", because another cluster has these ports (n1, n2, n3 answered); for a second one, make "),
    ],
)
def test_nodes_that_run_already(configs, scripts, client, monkeypatch, folder, words):
    """Those of another cluster are not to be killed."""
    scripts.update(dict.fromkeys(NODES, FAILS))
    client.reports[:] = [report(node, number, pid=1000 + number) for number, node in enumerate(NODES, 1)]
    monkeypatch.setattr(
        "zraft.cli.cluster._config_of", lambda status: configs.parent / folder / f"{status['node']}.yaml"
    )
    assert run("--configs", str(configs)).stderr.startswith(f"zraft-cluster: no node could run{words}")


def test_a_node_that_was_started_by_hand_is_shown_and_left_alone(configs, scripts, client, monkeypatch):
    scripts["n1"] = FAILS
    stranger = report("n1", 1, role="leader", pid=1)

    def status(_self):
        looks.append(1)
        if len(looks) == 4:
            os.kill(os.getpid(), signal.SIGTERM)
        return [stranger]

    looks = []
    client.status = status
    result = run("--configs", str(configs))
    assert result.exit_code == 0
    assert "n1: role leader, term 3, commit 12, pid 1, started elsewhere\n" in result.stdout
    assert "zraft-cluster: n1 (pid 1) was started elsewhere and goes on\n" in result.stdout
    assert "kill -9" not in result.stdout, "it proposes to kill its own nodes only"


def test_a_log_that_cannot_be_written(configs, client):
    (configs / "var").write_text("a file where a folder should be")
    result = run("--configs", str(configs))
    assert (result.exit_code, result.stderr.count("\n")) == (1, 1)
    assert result.stderr.startswith("zraft-cluster: cannot start n1: ")


def test_children_do_not_get_the_terminals_ctrl_c(nodes):
    nodes[0].start()
    assert os.getsid(nodes[0].pid) == nodes[0].pid != os.getsid(0)


def test_what_lies_in_the_present_folder_hides_no_module(configs, tmp_path, monkeypatch):
    (tmp_path / "random.py").write_text("raise SystemExit('the wrong module')")
    (tmp_path / "zraft").mkdir()
    monkeypatch.chdir(tmp_path)
    (configs / "n1.yaml").write_text(
        "node: n1\ndata_dir: var/n1\ncluster: {n1: {client: 'tcp://10.0.0.1:1', peer: x:2}}"
    )
    config = load_config(configs / "n2.yaml")
    node = NodeProcess(replace(config, source=configs / "n1.yaml"))
    node.start()
    wait_until(lambda: not node.is_running)
    assert "set `insecure: true`" in node.how_it_ended()


def test_how_it_ended(nodes, scripts):
    scripts.update(n1="", n2="import sys; sys.exit(3)", n3="import os; os.kill(os.getpid(), 9)")
    assert [(node.pid, node.how_it_ended(), node.is_running) for node in nodes] == [(None, "", False)] * 3
    nodes[1].log_path.parent.mkdir()
    nodes[1].log_path.write_text("words of an earlier run\n")
    for node in nodes:
        node.start()
    wait_until(lambda: not any(node.is_running for node in nodes))
    assert nodes[0].how_it_ended() == "ended cleanly"
    assert nodes[1].how_it_ended() == f"ended with status 3: see {nodes[1].log_path}"
    assert nodes[2].how_it_ended() == "killed by SIGKILL"


def test_stop_kills_what_does_not_end_in_time(nodes, scripts, monkeypatch):
    scripts["n2"] = IGNORES_SIGTERM
    for node in nodes:
        node.start()
    wait_until(lambda: all(node.log_path.read_text() == "up\n" for node in nodes))
    monkeypatch.setattr(processes, "STOP_SECONDS", 0.2)
    with Signals() as signals:
        assert stop_all(nodes, signals) == ["n2"]
    wait_until(lambda: not any(node.is_running for node in nodes))


def test_a_second_ctrl_c_waits_no_longer(nodes, scripts):
    scripts["n1"] = IGNORES_SIGTERM
    nodes[0].start()
    wait_until(lambda: nodes[0].log_path.read_text() == "up\n")
    started = time.monotonic()
    with Signals() as signals:
        signal.setitimer(signal.ITIMER_REAL, 0.1)
        signal.signal(signal.SIGALRM, lambda *_: os.kill(os.getpid(), signal.SIGINT))
        try:
            assert stop_all(nodes, signals) == ["n1"]
        finally:
            signal.signal(signal.SIGALRM, signal.SIG_DFL)
    assert time.monotonic() - started < processes.STOP_SECONDS / 2


def test_signals_are_put_back():
    before = signal.getsignal(signal.SIGINT)
    with Signals() as signals:
        os.kill(os.getpid(), signal.SIGHUP)
        started = time.monotonic()
        signals.wait(10)
        assert time.monotonic() - started < 5
        assert signals.stops == 1
    assert signal.getsignal(signal.SIGINT) is before


def test_the_table_is_redrawn_in_place_on_a_terminal(monkeypatch, capsys):
    monkeypatch.setattr("sys.stdout.isatty", lambda: True)
    monkeypatch.setenv("COLUMNS", "40")
    screen = Screen()
    rows = [Row("n1", "leader", "3", "12", "101", "")]
    screen.show(rows)
    screen.show([rows[0]._replace(commit="13", note="started elsewhere" * 3)])
    screen.say("text")
    screen.show(rows)
    drawn = capsys.readouterr().out.split("\n")
    assert drawn[0] == "NODE  ROLE    TERM  COMMIT  PID  NOTE\x1b[K"
    assert drawn[2].startswith("\x1b[2ANODE")
    assert drawn[3] == "n1    leader  3     13      101  starte\x1b[K"
    assert drawn[4] == "text"
    assert drawn[5].startswith("NODE"), "below the text the table is drawn anew"


def test_without_a_terminal_only_changes_are_printed(capsys):
    screen = Screen()
    row = Row("n1", "leader", "3", "12", "101", "")
    for shown in (row, row._replace(commit="13"), row._replace(term="4"), row._replace(role="-", note="no answer")):
        screen.show([shown])
    lines = [line.split(maxsplit=2)[2] for line in capsys.readouterr().out.splitlines()]
    assert lines == [
        "n1: role leader, term 3, commit 12, pid 101",
        "n1: role leader, term 4, commit 12, pid 101",
        "n1: term 3, commit 12, pid 101, no answer",
    ]


def test_a_gateway_beside_each_node_is_started_and_ended(configs, scripts, client, monkeypatch):
    prints = "import sys, time; print(*sys.argv[1:], flush=True); time.sleep(60)"
    monkeypatch.setattr(processes, "RUN_NODE", prints)
    logs = [configs / "var" / f"{node}-etcd.log" for node in NODES]
    Running(client, monkeypatch, 1 << 30)

    def interrupt():
        wait_until(lambda: all(log.exists() and log.read_text().endswith("\n") for log in logs))
        os.kill(os.getpid(), signal.SIGINT)

    threading.Thread(target=interrupt).start()
    result = run("--configs", str(configs), "--etcd")
    assert (result.exit_code, "etcdctl --endpoints http://127.0.0.1:2379," in result.stdout) == (0, True)
    words = logs[1].read_text().split()
    assert words[:5] == ["zraft-etcd", "-c", str(configs / "n2.yaml"), "--listen", "http://127.0.0.1:22379"]
    assert "n3=http://127.0.0.1:32379" in words
