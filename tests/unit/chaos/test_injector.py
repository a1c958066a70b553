"""The injector heals nodes and distinguishes injected failures from unexpected exits."""

import asyncio
import os
import signal
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from tests.wording import facts
from zraft.chaos.injector import Injector
from zraft.chaos.schedule import Fault
from zraft.chaos.target import OwnNodes, RunningNodes
from zraft.errors import ZraftError

REPORTS = [{"node": name, "endpoint": "tcp://192.0.2.1:7101"} for name in ("n1", "n2")]


def inject(target, *schedule):
    """Inject and heal these faults. Return the remaining link rules of each node."""
    cut = {"n3": {"out": {"drop": 1}}}
    watches = {name: SimpleNamespace(rules=cut, disk={}, is_stopped=False) for name in target.endpoints}

    async def run():
        injector = Injector(target, watches, schedule, lambda: 0.0)
        await injector.run()
        await injector.heal()

    asyncio.run(run())
    return [watch.rules for watch in watches.values()]


def test_links_of_nodes_on_other_machines_are_healed():
    assert inject(RunningNodes(REPORTS, {})) == [{}, {}]


def test_only_paused_nodes_are_resumed(monkeypatch):
    """The others may belong to another user, so that no signal can be sent to them."""
    sent = []
    monkeypatch.setattr(os, "kill", lambda pid, number: sent.append((pid, number)))
    target = RunningNodes(REPORTS, {"n1": 11, "n2": 12})
    target.pause("n2")
    inject(target)
    assert sent == [(12, signal.SIGSTOP), (12, signal.SIGCONT)]


def test_a_node_that_cannot_be_paused_is_named(monkeypatch):
    def refuse(pid, number):
        raise PermissionError(1, "Operation not permitted")

    monkeypatch.setattr(os, "kill", refuse)
    with pytest.raises(ZraftError, match=facts("n2 ... 12 ... pause ... Operation not permitted")):
        RunningNodes(REPORTS, {"n1": 11, "n2": 12}).pause("n2")


class OwnNode(SimpleNamespace):
    """A fake node. `how` is its exit message."""

    endpoint, json_port, ended_on_purpose = "", 0, False
    is_running = True

    def how_it_ended(self):
        return self.how

    def start(self):
        self.is_running = True

    def resume(self):
        pass


@pytest.mark.parametrize(
    ("how", "is_bug"),
    [
        ("ended with status 1: n1 stopped: log_writer: No space left on device, by an injected fault", False),
        ("killed by SIGSEGV", True),
    ],
)
def test_disk_fault_does_not_excuse_an_unrelated_exit(how, is_bug):
    node = OwnNode(how=how)
    target = OwnNodes(SimpleNamespace(nodes={"n1": node}))
    inject(target, Fault(0.0, 0.0, "disk", "full", "any", 1))
    assert target.unexpected_exits == []
    node.is_running = False
    inject(target)
    assert bool(target.unexpected_exits) is is_bug and node.is_running


async def test_kills_are_immediate_until_an_actor_has_died_and_count_without_a_response():
    kill_actor = AsyncMock(side_effect=[False, True, asyncio.CancelledError])
    watch = SimpleNamespace(fresh_report={"pid": 1}, deaths={"applier": 0}, kill_actor=kill_actor)
    kill = Fault(0.0, 0.0, "actors", "kill-actor", "n1", 1, {"actor": "applier", "boundary": 4})
    injector = Injector(RunningNodes(REPORTS, {}), {"n1": watch}, [kill], lambda: 0.0)
    await injector._kill_actor(kill)
    assert injector.injected == []
    watch.deaths["applier"] = 1
    with pytest.raises(asyncio.CancelledError):
        await injector._kill_actor(kill)
    assert [call.args[1] for call in kill_actor.call_args_list] == [0, 0, 4]
    assert len(injector.injected) == 2


@pytest.mark.parametrize(("do_kills_work", "expected"), [(True, 1), (False, 2)])
async def test_lost_kills_are_repeated_on_the_leader_until_an_actor_dies(monkeypatch, do_kills_work, expected):
    async def kill_actor(actor, kill_point):
        leader.deaths[actor] += do_kills_work
        return True

    monkeypatch.setattr("zraft.chaos.injector.POLL_SECONDS", 0.001)
    monkeypatch.setattr("zraft.chaos.injector.leader_of", lambda watches: SimpleNamespace(node="n2"))
    leader = SimpleNamespace(fresh_report={"pid": 1}, deaths={"applier": 0}, kill_actor=kill_actor)
    watches = {"n1": SimpleNamespace(fresh_report=None, deaths={"applier": 1}), "n2": leader}  # from a repair
    kill = Fault(0.0, 0.0, "actors", "kill-actor", "n1", 1, {"actor": "applier", "boundary": 4})
    injector = Injector(RunningNodes(REPORTS, {}), watches, 5 * [kill], lambda: 0.0)
    await injector.make_up_for_lost_kills()
    assert [fault.nodes for fault in injector.injected] == expected * [("n2",)]
