"""zraft-cluster: selecting, displaying and stopping nodes."""

import fcntl
import os
import re
import signal
import subprocess
import sys
import time
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import pytest

from bin.checkout_files import copy_shipped
from tests.patience import PATIENT_SECONDS
from tests.unit.cli.fake_client import member, report
from tests.unit.cli.programs import assert_error
from tests.unit.cli.programs import run_cluster as run
from tests.wording import facts, mentions
from zraft.cli.cluster import Row, Screen, _load
from zraft.client.endpoints import DEFAULT_ENDPOINTS
from zraft.errors import ConfigError
from zraft.local import process as processes
from zraft.local.cluster import Cluster
from zraft.local.ports import PortReservation, gateway_urls
from zraft.local.process import NodeProcess, Signals, stop_all
from zraft.node.config import load_config
from zraft.protocol.limits import MAX_MEMBERS
from zraft.system.commands import how_to_run

pytestmark = pytest.mark.slow

ROOT = Path(__file__).resolve().parents[3]
NODES = ("n1", "n2", "n3")
OUR_ID, OTHER_ID, NO_ID = "a" * 16, "b" * 16, "0" * 16

SLEEPS = "import time; print('up', flush=True); time.sleep(60)"
FAILS = "import sys; print('log line', flush=True); sys.exit('zraft-node: port 7101 is in use')"
IGNORES_SIGTERM = "import signal; signal.signal(signal.SIGTERM, signal.SIG_IGN); " + SLEEPS


@pytest.fixture(autouse=True)
def _fast_polling(monkeypatch):
    monkeypatch.setattr("zraft.cli.cluster._POLL_SECONDS", 0.05)


@pytest.fixture
def configs(tmp_path):
    """A directory with the configurations of n1 to n3."""
    assert run("--init", str(tmp_path / "configs")).exit_code == 0
    return tmp_path / "configs"


@pytest.fixture
def scripts(monkeypatch):
    """Maps a node to the Python code that runs instead of it. The default code sleeps."""
    codes = {}
    monkeypatch.setattr(NodeProcess, "command", lambda node: [sys.executable, "-S", "-c", codes.get(node.name, SLEEPS)])
    return codes


@pytest.fixture
def nodes(configs, scripts):
    """The three nodes, which are not started yet. They are killed after the test."""
    made = [NodeProcess(load_config(path)) for path in sorted(configs.iterdir())]
    yield made
    for node in made:
        node.kill()


def wait_until(condition):
    deadline = time.monotonic() + PATIENT_SECONDS
    while not condition():
        assert time.monotonic() < deadline, "the condition was not met in time"
        time.sleep(0.01)


def test_a_node_runs_as_a_module_only_in_the_checkout(configs, monkeypatch):
    node = NodeProcess(load_config(configs / "n1.yaml"))
    monkeypatch.chdir(processes.PACKAGES)
    assert node.command() == [sys.executable, "-m", "zraft.cli.node", str(node.config_path)]
    monkeypatch.chdir(configs)
    assert node.command()[-2:] == ["zraft-node", str(node.config_path)]


def test_init_writes_valid_configs_and_never_overwrites(tmp_path):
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
    assert result.stderr.startswith(f"zraft-cluster: {tmp_path / 'a' / 'n2.yaml'} already exists")
    assert not (tmp_path / "a" / "n1.yaml").exists()


@pytest.mark.parametrize("node", NODES)
def test_init_and_the_checkout_have_the_same_files(node, configs):
    generated = (configs / f"{node}.yaml").read_text().replace(" var/", " ../var/").replace(" zraft-", " bin/zraft-")
    assert (ROOT / "configs" / f"{node}.yaml").read_text() == generated


@pytest.mark.parametrize("size", [1, 5, pytest.param(MAX_MEMBERS, marks=pytest.mark.thorough)])
def test_init_writes_any_size_with_distinct_ports(tmp_path, monkeypatch, size):
    monkeypatch.setattr("zraft.local.ports.is_free", lambda port: port < 65536)
    assert run("--init", tmp_path, "--nodes", str(size), "--port", "65000").exit_code == 0
    configs = _load([tmp_path])
    assert [set(config.cluster) for config in configs] == [{config.node for config in configs}] * size
    addresses = [address for config in configs for address in (config.bind_client, config.bind_peer, config.json)]
    addresses += gateway_urls(configs, None).values()
    assert len({address.split(":")[-1] for address in addresses}) == 4 * size


@pytest.mark.parametrize("size", ["0", "-1", "five", str(MAX_MEMBERS + 1)])
def test_a_bad_size_writes_nothing(tmp_path, size):
    assert_error(run("--init", tmp_path, "--nodes", size), 2, "zraft-cluster: ... --nodes")
    assert not list(tmp_path.iterdir())


def test_init_does_not_ignore_configs(tmp_path, configs):
    assert run("--init", tmp_path / "new", "--configs", configs).exit_code == 2
    assert not (tmp_path / "new").exists()


def test_nodes_does_not_resize_a_cluster(configs):
    assert_error(run("--configs", configs, "--nodes", "5"), 2, "zraft-cluster: --nodes ... --init")
    assert_error(run("--init", configs, "--nodes", "5"), 2, "zraft-cluster: ... n1.yaml already exists")
    assert len(list(configs.iterdir())) == 3


def test_missing_configs_suggest_init(tmp_path, monkeypatch):
    monkeypatch.setattr("zraft.cli.cluster.CHECKOUT", tmp_path)
    monkeypatch.chdir(tmp_path)
    assert_error(run(), 2, "zraft-cluster: ... no configuration ... configs ... zraft-cluster --init configs\n")


def test_bad_configs_start_nothing(configs, tmp_path):
    (configs / "n2.yaml").write_text("node: 5\n")
    assert_error(run("--configs", str(configs)), 2, f"zraft-cluster: {configs / 'n2.yaml'}: ... `data_dir` ... missing")
    result = run("--configs", str(tmp_path / "none"))
    assert (result.exit_code, result.stderr.count("\n")) == (2, 1)
    result = run("--configs", str(configs / "n1.yaml"), "--configs", str(configs / "n1.yaml"))
    assert result.exit_code == 2
    assert "both configure node n1" in result.stderr


def test_the_one_node_configuration_of_the_checkout_is_separate(tmp_path, monkeypatch):
    copy_shipped(tmp_path, "configs/n[1-5].yaml", "configs/single.yaml")
    monkeypatch.setattr("zraft.cli.cluster.CHECKOUT", tmp_path)
    single = load_config(tmp_path / "configs" / "single.yaml")
    assert [at.client for at in single.cluster.values()] == [DEFAULT_ENDPOINTS[0]]
    others = [load_config(path) for path in (tmp_path / "configs").glob("n*.yaml")]
    assert all(single.data_dir != other.data_dir and single.bind_peer != other.bind_peer for other in others)
    assert [config.node for config in _load([]) if not config.join] == ["n1", "n2", "n3"]
    assert _load([single.source]) == [single]


def test_a_cluster_that_began_with_one_node_includes_that_node(configs):
    first = "node: n1\ndata_dir: var/n1\ncluster: {n1: {client: '127.0.0.1:7101', peer: '127.0.0.1:7201'}}"
    (configs / "n1.yaml").write_text(first)
    assert [config.node for config in _load([configs])] == ["n1", "n2", "n3"]


class Running:
    """Makes the fake client report the child processes as healthy, and sends SIGINT at the given poll."""

    def __init__(self, client, monkeypatch, polls, on_poll=lambda _poll: None):
        self.started = []
        self.members = [{**member(number), "active": True} for number in (1, 2, 3)]
        self.others = []
        self.changes = {"n1": {"role": "leader"}}
        self.polls = 0
        running = self

        def status(_self, all_members, timeout):
            running.polls += 1
            on_poll(running.polls)
            if running.polls == polls:
                os.kill(os.getpid(), signal.SIGINT)
            own = [
                report(node.name, int(node.name[1:]), pid=node.pid, members=self.members, cluster_id=OUR_ID)
                for node in running.started
                if node.is_running
            ]
            return [each | self.changes.get(each["node"], {}) for each in own] + running.others

        start = NodeProcess.start

        def and_remember(node):
            start(node)
            self.started.append(node)

        client.status = status
        monkeypatch.setattr(NodeProcess, "start", and_remember)


def test_nodes_and_next_steps_are_shown_until_ctrl_c(configs, scripts, client, monkeypatch):
    (configs / "n3.yaml").rename(configs / "n3.yml")
    joins = (configs / "n1.yaml").read_text().replace("node: n1", "node: n4\njoin: true\nbind: {}")
    (configs / "n4.yaml").write_text(joins.replace("  n1: {client", "  n4: {client"))
    running = Running(client, monkeypatch, polls=3)
    result = run("--configs", str(configs))
    assert result.exit_code == 0, result.output
    assert f"n1: role leader, term 3, commit 12, pid {running.started[0].pid}\n" in result.stdout
    assert "zraft-cli -c " in result.stdout
    assert " set greeting hello\n" in result.stdout
    assert f"    kill -9 {running.started[0].pid} " in result.stdout
    assert result.stdout.endswith("zraft-cluster: stopping n1, n2, n3\nzraft-cluster: ended\n")
    assert [node.how_it_ended() for node in running.started] == ["killed by SIGTERM"] * 3
    assert client.made_with[0][0] == ("tcp://127.0.0.1:7101", "tcp://127.0.0.1:7102", "tcp://127.0.0.1:7103")
    assert (configs / "var" / "n1.log").read_text() == "up\n"


def test_a_crashed_node_is_reported_and_not_restarted(configs, scripts, client, monkeypatch):
    def on_poll(poll):
        if poll == 3:
            running.started[1].kill()
            wait_until(lambda: not running.started[1].is_running)

    running = Running(client, monkeypatch, polls=5, on_poll=on_poll)
    result = run("--configs", str(configs))
    assert result.exit_code == 0, result.output
    assert result.stdout.count("n2 killed by SIGKILL\n    to start it again: ") == 1
    assert len(running.started) == 3
    assert "zraft-cluster: stopping n1, n3\n" in result.stdout


def test_members_have_changed_since_the_configurations_were_written(configs, scripts, client, monkeypatch):
    """n2 and n3 were removed; n4 and n5 joined. Only n4 has a configuration and data."""
    joins = (configs / "n1.yaml").read_text().replace("node: n1", "node: n4\njoin: true").replace("var/n1", "var/n4")
    (configs / "n4.yaml").write_text(joins.replace("  n1: {client", "  n4: {client"))
    (configs / "var" / "n4").mkdir(parents=True)
    (configs / "var" / "n4" / "meta").touch()
    running = Running(client, monkeypatch, polls=9)
    running.members = [{**member(number), "active": number != 5} for number in (1, 4, 5)]
    result = run("--configs", str(configs))
    assert result.exit_code == 0, result.output
    assert [node.name for node in running.started] == ["n1", "n2", "n3", "n4"]
    assert len(re.findall(facts("n2 was removed ... stopping"), result.stdout)) == 1
    assert "n2 killed by" not in result.stdout and "n1 was removed" not in result.stdout
    assert (
        len(
            re.findall(
                facts("n5 ... member ... not running ... start ... -c ... n1.yaml members remove n5"), result.stdout
            )
        )
        == 1
    )
    assert "n5: not running\n" in result.stdout
    assert result.stdout.endswith("zraft-cluster: stopping n1, n4\nzraft-cluster: ended\n")


def test_an_added_member_is_shown_and_counts_as_the_leader(configs, scripts, client, monkeypatch):
    """n3 was removed, and n5 runs, but is cut off from the leader. In the end, only the added members respond."""

    def on_poll(poll):
        if poll == 5:
            running.started.clear()
            running.others[0]["term"] = 4

    running = Running(client, monkeypatch, polls=5, on_poll=on_poll)
    running.members = [{**member(number), "active": number != 5} for number in (1, 2, 4, 5)]
    running.changes = {}
    running.others = [report(f"n{number}", number, members=running.members, cluster_id=OUR_ID) for number in (4, 5)]
    running.others[0]["role"] = "leader"
    stdout = run("--configs", configs).stdout
    assert "n4: role leader, term 3, commit 12, pid 104, started elsewhere\n" in stdout
    assert mentions(stdout, "The cluster serves ... n4") and "kill -9" not in stdout
    assert "n3 was removed" in stdout and "n4: role leader, term 4" in stdout
    assert "n5: role follower" in stdout and "members remove" not in stdout


@pytest.mark.parametrize(
    ("leaders_id", "its_id", "last_index"), [(OUR_ID, NO_ID, 0), (NO_ID, NO_ID, 0), (OUR_ID, OTHER_ID, 12)]
)
def test_a_node_that_was_never_a_member(configs, scripts, client, monkeypatch, leaders_id, its_id, last_index):
    running = Running(client, monkeypatch, polls=3)
    running.changes["n1"] |= {"members": running.members[:2], "cluster_id": leaders_id}
    running.changes["n3"] = {"cluster_id": its_id, "last_index": last_index, "leader": None}
    stdout = run("--configs", configs).stdout
    assert stdout.count("n3 is not a member") == 1 and "was removed" not in stdout
    assert "n1.yaml members add n3 --peer tcp://127.0.0.1:7203 --client tcp://127.0.0.1:7103\n" in stdout


def test_a_joining_node_and_a_separate_cluster_keep_running(configs, scripts, client, monkeypatch):
    running = Running(client, monkeypatch, polls=3)
    running.members = [member(1)]
    running.changes |= {"n2": {"members": []}, "n3": {"members": [member(3)], "cluster_id": OTHER_ID}}
    stdout = run("--configs", configs).stdout
    assert "stopping it" not in stdout and "stopping n1, n2, n3\n" in stdout


def test_nodes_without_a_cluster_id_do_not_count_as_one_cluster(configs, scripts, client, monkeypatch):
    running = Running(client, monkeypatch, polls=2)
    running.changes = {"n1": {"cluster_id": NO_ID}}
    running.others = [report("n4", 4, role="leader", members=[member(4)], cluster_id=NO_ID)]
    stdout = run("--configs", configs).stdout
    assert "n1: role follower" in stdout and "n4: " not in stdout


@pytest.mark.thorough
def test_closing_the_output_stops_the_nodes(tmp_path):
    run("--init", str(tmp_path), "--port", str(PortReservation().take()))
    command = [sys.executable, "-m", "zraft.cli.cluster", "--configs", str(tmp_path / "n1.yaml")]
    program = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
    line = next(line for line in program.stdout if " pid " in line and " role " in line)
    program.stdout.close()
    pid = int(line.split(" pid ")[1].split(",")[0])
    with suppress(ProcessLookupError):
        os.kill(pid, signal.SIGSTOP)  # only a write reveals the closed pipe, and that line may have been the last
    assert program.wait(20) == 0
    with pytest.raises(ProcessLookupError):
        os.kill(pid, 0)


def test_an_invalid_setting_leaves_no_directory(tmp_path, monkeypatch):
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


def test_startup_errors_of_nodes_are_shown(configs, scripts, client, monkeypatch):
    scripts.update(dict.fromkeys(NODES, FAILS))
    (configs / "var").mkdir()
    (configs / "var" / "n1.log").write_text("from an earlier run\n")
    client.reports[:] = []
    result = run("--configs", str(configs))
    assert result.exit_code == 1
    assert mentions(result.stdout, "n1 ... status 1 ... zraft-node: port 7101 is in use\n")
    assert re.fullmatch(facts("zraft-cluster: no node ... start\n"), result.stderr)
    assert (configs / "var" / "n1.log").read_text().startswith("from an earlier run\n")


@pytest.mark.parametrize(
    ("folder", "words"),
    [
        ("configs", "n1, n2, n3 ... already running ... kill 1001 1002 1003\n"),
        ("others", "another cluster ... ports ... n1, n2, n3 ... --init"),
    ],
)
def test_port_conflicts_are_explained(configs, scripts, client, monkeypatch, folder, words):
    """The message must not suggest killing the nodes of another cluster."""
    scripts.update(dict.fromkeys(NODES, FAILS))
    client.reports[:] = [report(node, number, pid=1000 + number) for number, node in enumerate(NODES, 1)]
    monkeypatch.setattr(
        "zraft.cli.cluster._config_of", lambda status: configs.parent / folder / f"{status['node']}.yaml"
    )
    stderr = run("--configs", str(configs)).stderr
    assert mentions(stderr, f"zraft-cluster: no node ... start ... {words}")
    assert mentions(stderr, "kill 1001") == (folder == "configs")


@pytest.fixture
def n1_is_running(configs):
    """Hold the lock of n1's data directory, as a running node does."""
    (configs / "var" / "n1").mkdir(parents=True)
    with open(configs / "var" / "n1" / "lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def test_a_running_leader_is_shown_and_left_alone(configs, scripts, client, monkeypatch, n1_is_running):
    running = Running(client, monkeypatch, polls=3)
    running.others = [report("n1", 1, role="leader", pid=1, members=running.members)]
    result = run("--configs", str(configs))
    assert result.exit_code == 0, result.output
    assert [node.name for node in running.started] == ["n2", "n3"]
    assert result.stdout.count("n1 is already running\n") == 1 and "start it again" not in result.stdout
    assert "n1: role leader, term 3, commit 12, pid 1, started elsewhere\n" in result.stdout
    assert mentions(result.stdout, "The cluster serves ... n1") and " set greeting hello\n" in result.stdout
    assert mentions(result.stdout, "n1 (pid 1) ... keeps running")


def test_the_console_serves_nodes_that_are_already_running(configs, client, monkeypatch, n1_is_running):
    console = SLEEPS.replace("up", "http://127.0.0.1:1/")
    monkeypatch.setattr(processes.ConsoleProcess, "command", lambda _: [sys.executable, "-S", "-c", console])
    monkeypatch.setattr("zraft.cli.cluster.require_extra", lambda: None)
    running = Running(client, monkeypatch, polls=3)
    running.others = [report("n1", 1, role="leader", pid=1, members=running.members)]
    result = run("--configs", str(configs / "n1.yaml"), "--web")
    assert (result.exit_code, running.polls, running.started) == (0, 3, []), result.output
    assert "Web console: http://127.0.0.1:1/\n" in result.stdout
    assert mentions(result.stdout, "Ctrl-C ... what this command started")


def run_until_n1_has_failed(configs, scripts, client, monkeypatch, at_its_port):
    def wait_for_n1(_poll):
        wait_until(lambda: not running.started[0].is_running)

    scripts["n1"] = FAILS
    running = Running(client, monkeypatch, polls=3, on_poll=wait_for_n1)
    running.others = [at_its_port]
    result = run("--configs", str(configs))
    assert result.exit_code == 0 and "start it again" not in result.stdout, result.output
    return result.stdout


def test_a_node_that_was_started_at_the_same_time_counts_as_running(configs, scripts, client, monkeypatch):
    monkeypatch.setattr("zraft.cli.cluster._config_of", lambda status: configs / f"{status['node']}.yaml")
    rival = report("n1", 1, role="leader", pid=1, members=[member(number) for number in (1, 2, 3)])
    stdout = run_until_n1_has_failed(configs, scripts, client, monkeypatch, rival)
    assert "n1 is already running\n" in stdout and "The cluster serves" in stdout


@pytest.mark.parametrize("name", ["single", "n1"])
def test_the_leader_of_another_cluster_is_not_taken_for_a_member(configs, scripts, client, monkeypatch, name):
    stranger = report(name, 1, role="leader", pid=1, members=[{**member(1), "id": name}])
    stdout = run_until_n1_has_failed(configs, scripts, client, monkeypatch, stranger)
    assert mentions(stdout, f"n1 cannot start ... {name} (pid 1) ... another cluster ... 7101")
    assert "was removed" not in stdout and "The cluster serves" not in stdout


def test_a_single_node_suggests_no_failover(configs, scripts, client, monkeypatch):
    Running(client, monkeypatch, polls=2).members = [member(1)]
    stdout = run("--configs", str(configs / "n1.yaml")).stdout
    assert "The cluster serves" in stdout and "kill -9" not in stdout


def test_a_log_that_cannot_be_written(configs, client):
    (configs / "var").write_text("a file where a folder should be")
    result = run("--configs", str(configs))
    assert (result.exit_code, result.stderr.count("\n")) == (1, 1)
    assert result.stderr.startswith("zraft-cluster: cannot start n1: ")


def test_children_do_not_get_the_terminals_ctrl_c(nodes):
    nodes[0].start()
    assert os.getsid(nodes[0].pid) == nodes[0].pid != os.getsid(0)


def test_the_working_directory_does_not_shadow_modules(configs, tmp_path, monkeypatch):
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


def test_process_exits_are_described(nodes, scripts):
    scripts.update(n1="", n2="import sys; sys.exit(3)", n3="import os; os.kill(os.getpid(), 9)")
    assert [(node.pid, node.how_it_ended(), node.is_running) for node in nodes] == [(None, "", False)] * 3
    nodes[1].log_path.parent.mkdir()
    nodes[1].log_path.write_text("words of an earlier run\n")
    for node in nodes:
        node.start()
    wait_until(lambda: not any(node.is_running for node in nodes))
    assert nodes[0].how_it_ended() == "ended cleanly"
    assert re.fullmatch(facts(f"ended ... status 3 ... {nodes[1].log_path}"), nodes[1].how_it_ended())
    assert nodes[2].how_it_ended() == "killed by SIGKILL"


@pytest.mark.usefixtures("stall_free_clock")
def test_stop_kills_nodes_that_ignore_sigterm(nodes, scripts, monkeypatch):
    scripts["n2"] = IGNORES_SIGTERM
    for node in nodes:
        node.start()
    wait_until(lambda: all(node.log_path.read_text() == "up\n" for node in nodes))
    monkeypatch.setattr(processes, "STOP_SECONDS", 0.2)
    with Signals() as signals:
        assert stop_all(nodes, signals) == ["n2"]
    wait_until(lambda: not any(node.is_running for node in nodes))


@pytest.mark.usefixtures("stall_free_clock")
def test_a_second_ctrl_c_kills_immediately(nodes, scripts):
    scripts["n1"] = IGNORES_SIGTERM
    nodes[0].start()
    wait_until(lambda: nodes[0].log_path.read_text() == "up\n")
    started = time.monotonic()
    with Signals() as signals:
        signal.signal(signal.SIGALRM, lambda *_: os.kill(os.getpid(), signal.SIGINT))
        signal.setitimer(signal.ITIMER_REAL, 0.1)
        try:
            assert stop_all(nodes, signals) == ["n1"]
        finally:
            signal.signal(signal.SIGALRM, signal.SIG_DFL)
    assert time.monotonic() - started < processes.STOP_SECONDS / 2


def test_signal_handlers_are_restored():
    before = signal.getsignal(signal.SIGINT)
    with Signals() as signals:
        os.kill(os.getpid(), signal.SIGHUP)
        started = time.monotonic()
        signals.wait(2 * PATIENT_SECONDS)
        assert time.monotonic() - started < PATIENT_SECONDS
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
    assert drawn[5].startswith("NODE"), "a new table starts below the text"


def test_the_row_of_a_removed_member_is_erased(monkeypatch, capsys):
    monkeypatch.setattr("sys.stdout.isatty", lambda: True)
    screen = Screen()
    for names in (NODES, NODES[:2]):
        screen.show([Row(name, "follower", "3", "12", "101", "") for name in names])
    assert capsys.readouterr().out.splitlines()[7:] == ["\x1b[K"]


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


def test_etcd_starts_a_gateway_for_each_node(configs, scripts, client, monkeypatch):
    prints = "import sys, time; print(*sys.argv[1:], flush=True); time.sleep(60)"
    command = processes.program_command
    monkeypatch.setattr(
        processes,
        "program_command",
        lambda *given: [sys.executable, "-c", prints, *command(*given)[4:]],
    )
    monkeypatch.setattr("zraft.local.ports.is_free", lambda port: True)
    logs = [configs / "var" / f"{node}-etcd.log" for node in NODES]

    def wait_for_gateways(_poll):
        wait_until(lambda: all(log.exists() and log.read_text().endswith("\n") for log in logs))

    Running(client, monkeypatch, 2, wait_for_gateways)
    result = run("--configs", str(configs), "--etcd")
    assert (result.exit_code, "etcdctl --endpoints http://127.0.0.1:2379," in result.stdout) == (0, True)
    words = logs[1].read_text().split()
    assert words[:5] == ["zraft-etcd", "-c", str(configs / "n2.yaml"), "--listen", "http://127.0.0.1:22379"]
    assert "n3=http://127.0.0.1:32379" in words


def test_a_leader_runs_until_its_removal_is_committed(configs, scripts, client, monkeypatch):
    running = Running(client, monkeypatch, polls=2)
    running.changes["n1"] |= {"members": running.members[1:], "members_index": 13}
    assert "stopping n1, n2, n3\n" in run("--configs", configs).stdout
