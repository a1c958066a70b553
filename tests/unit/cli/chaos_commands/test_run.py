"""zraft-chaos run on an existing cluster: its default faults, and its cleanup."""

import signal
from unittest.mock import Mock

import pytest

from tests.unit.cli.fake_client import member, report
from tests.unit.cli.programs import run_chaos
from tests.wording import mentions
from zraft.chaos import target
from zraft.cli.chaos_commands import run as command
from zraft.cli.shared.program import ExitStatus, Failure, terminable
from zraft.errors import InvalidRequest, Unavailable


@pytest.fixture
def drive(client, monkeypatch):
    """Replace the run itself with one that is interrupted."""
    client.range = lambda *_: []
    monkeypatch.setattr(target, "Client", client)
    monkeypatch.setattr(target, "CLEAN_UP_SECONDS", 0)
    monkeypatch.setattr(target, "os", Mock())
    monkeypatch.setattr(command, "process_of", Mock())
    monkeypatch.setattr(command, "_drive", Mock(side_effect=KeyboardInterrupt))
    return command._drive


def run():
    return run_chaos("-e", "tcp://127.0.0.1:7101", "run")


def test_the_default_faults_are_those_that_are_possible(client, drive):
    assert "this cluster: actors, pauses, partitions, delay, drop, stalls\n" in run().stderr
    command.process_of.side_effect = Failure("n1 runs on another machine", ExitStatus.FAILED)
    assert "this cluster: actors, partitions, delay, drop, stalls\n" in run().stderr
    client.reports = [report("n1", 1, members=[member(1)])]
    run()
    assert drive.call_args.args[0].kinds == ("actors", "stalls")


def test_closing_the_terminal_after_ctrl_c_does_not_interrupt_the_cleanup(client, drive):
    def pause(_plan, nodes, *_):
        nodes.pause("n2")
        target.os.kill.side_effect = lambda *_: signal.raise_signal(signal.SIGHUP)
        raise KeyboardInterrupt

    drive.side_effect = pause
    assert run().exit_code == 130
    assert target.os.kill.call_args.args[1] == signal.SIGCONT
    assert client.faults == [(f"tcp://127.0.0.1:710{number}", {"op": "heal"}) for number in (1, 1, 2, 2)]


def test_nodes_that_may_keep_faults_are_named(client, drive):
    client.inject_fault = Mock(side_effect=Unavailable("no connection"))
    assert mentions(run().stderr, "n1, n2 ... faults may remain ... zraft-chaos heal -e")
    client.inject_fault = Mock(side_effect=InvalidRequest("chaos is disabled"))
    assert "may remain" not in run().stderr


def test_a_run_that_may_leave_faults_behind_does_not_succeed(client, drive, monkeypatch):
    drive.side_effect = None
    monkeypatch.setattr(command, "_judge", lambda *_: Mock(holds=command.Holds.YES))
    monkeypatch.setattr(command, "_print", Mock())
    assert run().exit_code == 0
    client.inject_fault = Mock(side_effect=Unavailable("no connection"))
    assert run().exit_code == 3


def test_the_size_of_a_running_cluster_cannot_be_chosen(client, drive):
    assert run_chaos("-e", "tcp://127.0.0.1:7101", "run", "--nodes", "5").exit_code == 2
    drive.assert_not_called()


@pytest.mark.parametrize("number", [signal.SIGHUP, signal.SIGTERM])
def test_a_repeated_signal_is_ignored(number):
    with terminable():
        with pytest.raises(KeyboardInterrupt):
            signal.raise_signal(number)
        assert signal.getsignal(number) == signal.SIG_IGN
    assert signal.getsignal(number) != signal.SIG_IGN
