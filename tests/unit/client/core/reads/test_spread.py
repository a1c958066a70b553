"""Clients and nodes together, in virtual time: who serves the reads and watches, and how a follower gives them back."""

from statistics import mean, median

import pytest

from tests.simulation.leader_faults import FAULTS
from tests.unit.actors.simulated import actor, process_of
from tests.unit.client.core.reads.spread_scene import GET, SpreadScene, spread_reads, spread_watches
from zraft.actors.applier import watches
from zraft.actors.frontend import actor as frontend
from zraft.actors.frontend import crowds
from zraft.client import requests
from zraft.client.core.leases.renewals import GuardedKey, KeptLease
from zraft.client.core.reads import spread
from zraft.client.core.reads.spread import READS_SECONDS
from zraft.errors import FutureRevision
from zraft.messages import AccessDigest, StopRequest
from zraft.protocol.codec import Query, encode_query
from zraft.protocol.kinds import RequestKind
from zraft.raft.follower_reads import POLL_PAUSE_MS

pytestmark = pytest.mark.slow


def busy_scene(**options):
    """Return a scene, a reader and a watcher, which followers serve."""
    scene = SpreadScene(**options)
    scene.write_every(40)
    reader, watcher = scene.reader(), scene.watcher()
    scene.run_for(500)
    assert spread_reads(scene.home_of(reader)) > 10 and spread_watches(scene.home_of(watcher)) == 1
    return scene, reader, watcher


@pytest.fixture
def small_crowds(monkeypatch):
    for name, value in (("CROWD", 6), ("EVENTS", 60), ("LASTING_EVENTS", 6)):
        monkeypatch.setattr(crowds, name, value)
    for module in (crowds, frontend):
        monkeypatch.setattr(module, "LASTING_CROWD", 2)


@pytest.mark.essential
@pytest.mark.parametrize("nodes", [3, 5])
def test_followers_serve_current_reads_and_prompt_events(nodes):
    scene, reader, watcher = busy_scene(nodes=nodes)
    reader.durations.clear()
    scene.run_for(1_000)
    assert scene.has_all_events(watcher)
    assert reader.longest < 0.03 and watcher.longest < 0.03
    assert not spread_reads(scene.pick("leader"))


def test_the_watcher_of_a_busy_key_does_not_wait_for_the_pause_between_polls():
    scene = SpreadScene()
    scene.write_every(1)
    watcher = scene.watcher()
    scene.run_for(600)
    watcher.durations.clear()
    scene.run_for(400)
    times = actor(scene.home_of(watcher), "frontend").pending.times
    assert {status for kind, status in times if kind is RequestKind.FEED_ANY} == {0} and scene.has_all_events(watcher)
    assert 1_000 * mean(watcher.durations) < POLL_PAUSE_MS / 4


def test_a_learner_serves_reads_and_watches():
    scene = SpreadScene()
    learner = scene.start_spare()
    scene.add(learner, learner=True)
    scene.run_for(800)
    scene.write_every(40)
    nodes = [scene.pick("leader").name, learner.name]
    _, watcher = scene.reader(nodes=nodes), scene.watcher(nodes=nodes)
    scene.run_until(lambda: spread_reads(learner) > 10 and spread_watches(learner), 15_000)
    scene.run_for(300)
    assert scene.has_all_events(watcher)


def stop(scene, machine):
    process_of(machine).supervisor.on_stop_request("", StopRequest("SIGTERM"))


def change_access_list(scene, machine):
    actor(machine, "frontend").context.send("consensus", AccessDigest(77))


GIVING_BACK = {
    "crash": (FAULTS["crash"], 0.5, 1.1),
    "freeze": (FAULTS["freeze"], 0.5, 1.4),
    "cut both ways": (FAULTS["cut both ways"], 0.4, 0.4),
    "cut outward": (FAULTS["cut outward"], 0.4, 1.5),
    "hang disk": (FAULTS["hang disk"], 0.5, 0.5),
    "hang applier": (FAULTS["hang applier"], 1.3, 5.5),
    "hang consensus": (FAULTS["hang consensus"], 1.3, 5.5),
    "kill applier": (FAULTS["kill applier"], 0.1, 0.1),
    "kill consensus": (FAULTS["kill consensus"], 0.1, 0.1),
    "stop": (stop, 0.15, 0.05),
    "another access list": (change_access_list, 0.05, 0.05),
    "a new access list on the leader": (lambda scene, _: change_access_list(scene, scene.pick("leader")), 0.05, 0.05),
}


@pytest.mark.sample
@pytest.mark.parametrize("name", GIVING_BACK)
@pytest.mark.parametrize("is_reader", [True, False])
def test_a_follower_that_cannot_serve_gives_its_clients_back(name, is_reader):
    fault, read_seconds, event_seconds = GIVING_BACK[name]
    scene, reader, watcher = busy_scene()
    client = reader if is_reader else watcher
    home = scene.home_of(client)
    client.durations.clear()
    fault(scene, home)
    scene.run_for(max(1_800, int(1_000 * event_seconds)))
    assert client.longest < (read_seconds if is_reader else event_seconds)
    assert scene.has_all_events(watcher)
    if "access list" in name:
        served = spread_reads(home)
        scene.run_for(500)
        assert (spread_reads(home), spread_watches(home)) == (served, 0)


@pytest.mark.parametrize("fault", ["crash", "freeze"])
def test_spread_clients_follow_a_new_leader(fault):
    scene, reader, watcher = busy_scene()
    FAULTS[fault](scene, scene.pick("leader"))
    scene.run_for(2_000)
    assert reader.longest < 0.8 and watcher.longest < 0.5 and scene.has_all_events(watcher)
    assert scene.written[max(scene.written)] > reader.now - 0.1


def test_a_client_leaves_a_follower_on_which_its_reads_time_out(monkeypatch):
    monkeypatch.setattr(spread, "FAILED_HOME_SECONDS", 0)  # so that a read ends before the follower gives it back
    scene = SpreadScene()
    client = scene.new_client()
    client._timeout = 0.3
    client.repeat(GET, 20)
    scene.run_for(500)
    client._core._spread.home.is_forced = False
    FAULTS["hang applier"](scene, scene.home_of(client))
    client.durations.clear()
    scene.run_for(1_500)
    assert 0.3 < client.longest < 0.4


@pytest.mark.parametrize("name", ["freeze", "cut outward", "hang applier"])
@pytest.mark.parametrize("timeout", [0.3, 1.4, 1.6])
def test_a_failed_follower_makes_no_read_time_out(name, timeout):
    scene, errors = SpreadScene(), []
    client = scene.reader()
    scene.run_for(500)
    client._core._spread.home.is_forced = False  # the advice of a crowd lasts
    FAULTS[name](scene, scene.home_of(client))
    call = client._core.submit(GET, client.now + timeout, lambda _, error: errors.append(error))
    client._run()
    was_spread = call.is_spread
    scene.run_until(lambda: errors)
    assert (errors, was_spread) == ([None], timeout > 1.5)


def test_only_the_leader_fails_a_call():
    scene, reader, _ = busy_scene()
    outcomes, leader = [], actor(scene.pick("leader"), "frontend")
    future = GET._replace(body=encode_query(Query.VALUES, 10**15, 1000, b"k"))
    call = reader._core.submit(future, reader.now + 5, lambda _, error: outcomes.append(error))
    reader._run()
    assert call.is_spread
    scene.run_until(lambda: outcomes)
    assert type(outcomes[0]) is FutureRevision and not call.is_spread
    assert leader.pending.times[RequestKind.READ, 0].counts


def test_a_forwarded_client_is_served_by_the_follower_that_it_reaches():
    scene = SpreadScene()
    scene.write_every(40)
    follower = scene.followers[0]
    _, watcher = (new(forced=False, nodes=[follower.name]) for new in (scene.reader, scene.watcher))
    scene.run_for(2_500)
    assert spread_reads(follower) > 10 and spread_watches(follower) == 1 and scene.has_all_events(watcher)


def test_a_forwarded_client_reads_from_the_leader_if_its_follower_has_a_slow_disk():
    scene = SpreadScene()
    follower = scene.followers[0]
    scene.slow_down(sync_ms=80, names=[follower.name])
    scene.write_every(20)
    reader = scene.reader(forced=False, nodes=[follower.name])
    scene.run_for(4_500)
    assert spread_reads(follower) and median(reader.durations) < 0.02


def test_a_few_clients_stay_on_the_leader():
    scene = SpreadScene()
    scene.write_every(40)
    for _ in range(4):
        scene.reader(forced=False), scene.watcher(forced=False)
    scene.run_for(1_000)
    assert not any(spread_reads(each) or spread_watches(each) for each in scene.machines.values())


def test_a_crowd_of_watchers_spreads_except_those_that_write(small_crowds):
    scene = SpreadScene()
    scene.write_every(10)
    watchers = [scene.watcher(forced=False) for _ in range(12)]
    for writer in watchers[:4]:
        writer.repeat(requests.set_key("other", "v"), 300)
    scene.run_for(1_500)
    homes = [scene.home_of(each) for each in watchers]
    assert not any(homes[:4]) and set(homes[4:]) >= set(scene.followers)
    assert sum(map(spread_watches, scene.followers)) >= 3 and all(map(scene.has_all_events, watchers))


def test_feeds_return_to_the_leader_when_their_client_writes_and_when_the_crowd_ends(small_crowds, monkeypatch):
    for module, name in ((watches, "WATCH_MS"), (crowds, "WATCH_MS"), (crowds, "WATCHES_LAST_MS")):
        monkeypatch.setattr(module, name, 1_000)
    monkeypatch.setattr(spread, "WATCHES_SECONDS", 2.5)
    scene = SpreadScene()
    scene.write_every(100)
    watchers = [scene.watcher(forced=False) for _ in range(12)]
    scene.run_for(1_500)
    before = sum(map(spread_watches, scene.followers))
    next(filter(scene.home_of, watchers))._call(requests.set_key("other", "v"), lambda: None)
    scene.run_for(100)
    assert sum(map(spread_watches, scene.followers)) == before - 1 > 0
    for name in ("EVENTS", "LASTING_EVENTS"):
        monkeypatch.setattr(crowds, name, 10**6)
    scene.run_until(lambda: not any(map(spread_watches, scene.followers)), 5_000)
    assert all(map(scene.has_all_events, watchers))


def test_a_compaction_does_not_end_a_watch_whose_follower_has_frozen():
    scene = SpreadScene()
    watcher = scene.watcher()
    revisions = [scene.call(requests.set_key("k", "1"))]
    scene.run_until(lambda: any(map(spread_watches, scene.followers)))
    FAULTS["freeze"](scene, scene.home_of(watcher))
    revisions += [scene.call(requests.set_key("k", value)) for value in "234"]
    scene.call(requests.compact_history(revisions[-1]))
    scene.run_for(2_000)
    assert (watcher.watch_reader.subscription.error, watcher.revisions) == (None, revisions)


@pytest.mark.slow
@pytest.mark.parametrize("is_spread", [False, True], ids=["leader", "follower"])
def test_a_feed_leaves_a_hung_consensus_that_no_supervisor_reports(is_spread):
    scene = SpreadScene()
    watcher = scene.watcher(forced=is_spread)
    scene.call(requests.set_key("k", "1"))
    scene.run_until(lambda: watcher.revisions and is_spread == any(map(spread_watches, scene.followers)))
    node = scene.home_of(watcher) or scene.pick("leader")
    feeds = list(actor(node, "applier").watches._by_token)
    scene.run_for(5_500)
    assert list(actor(node, "applier").watches._by_token) == feeds != [], "on a healthy node, it outlasts its timeout"
    FAULTS["hang consensus+supervisor"](scene, node)
    writer = scene.new_client(forced=False, nodes=[name for name in scene.machines if name != node.name])
    writer._call(requests.set_key("k", "2"), lambda: None)
    scene.run_until(lambda: len(watcher.revisions) == 2, 15_000)


@pytest.mark.parametrize("stall_ms", [1_700, 2_500, 3_300])
def test_a_follower_that_has_stalled_before_keeps_a_read_no_longer(stall_ms):
    scene = SpreadScene()
    reader = scene.reader(1_000)
    scene.run_until(lambda: scene.home_of(reader))
    follower = scene.home_of(reader)
    process_of(follower).paused_until_us = scene.cluster.scheduler.now_us + 1_000 * stall_ms
    scene.run_for(stall_ms + 100)
    scene.run_until(lambda: scene.home_of(reader) is follower)
    FAULTS["freeze"](scene, follower)
    scene.run_for(5_000)
    assert reader.longest < 0.5


@pytest.mark.parametrize("is_contender", [False, True])
def test_the_leader_keeps_the_watches_of_a_client_that_waits_for_a_lock(is_contender):
    scene = SpreadScene()
    scene.write_every(40)
    follower = scene.followers[0]
    watcher = scene.watcher(forced=False, nodes=[follower.name])
    scene.run_for(100)  # a client keeps no lease before it knows its cluster
    lease = KeptLease(1, 60, watcher.now + 60, lambda: None)
    lease.guard = GuardedKey(b"lock/1", scene.start) if is_contender else None
    watcher._core.leases.add(lease)
    scene.run_for(2_500)
    assert spread_watches(follower) == (not is_contender) and scene.has_all_events(watcher)


@pytest.mark.parametrize("nodes", [3, 5])
def test_a_crowd_of_readers_spreads_without_term_checks_and_returns_when_it_ends(nodes, small_crowds):
    scene = SpreadScene(nodes=nodes)
    readers = [scene.new_client(forced=False) for _ in range(10)]

    def read_together():
        for reader in readers:
            reader._call(GET, lambda: None)
        scene.run_for(50)

    for _ in range(30):
        read_together()
    homes = [scene.home_of(each) for each in readers]
    assert len(set(homes) - {None}) >= 2 and (None in homes) == (nodes == 3)
    assert "read_in_term" not in actor(scene.pick("leader"), "frontend").pending.report_times()
    readers = [next(filter(scene.home_of, readers))]
    scene.run_for(2_100 + 1_000 * READS_SECONDS)
    served = sum(map(spread_reads, scene.followers))
    read_together()
    assert served > 100 and sum(map(spread_reads, scene.followers)) == served
