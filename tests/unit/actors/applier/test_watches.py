"""The path of watch requests through the frontend and consensus to the leader's applier.

Safety rule: every-change-once.
"""

import pytest

from tests.unit.actors.applier_harness import VALUE, ApplierHarness, entries
from tests.unit.actors.consensus_harness import ConsensusHarness
from tests.unit.actors.frontend_harness import WATCH, A, FrontendHarness
from tests.unit.actors.watch_requests import ALL, changes, one, watch
from tests.unit.fake_bus import run_batch
from zraft.actors.applier import watches
from zraft.actors.applier.reads import PAUSE_MS
from zraft.messages import (
    Apply,
    Entry,
    EntryKind,
    HandedOver,
    Read,
    ReadAt,
    RequestVote,
    Responses,
    RestoreSnapshot,
    Watch,
)
from zraft.protocol.codec import Op, Query, ResultCode, decode_result, encode_command, encode_query, encode_result
from zraft.protocol.wire.clients import WATCH_MS, ResponseStatus
from zraft.protocol.wire.peers import pack_entries
from zraft.statemachine import history

OK, NOT_LEADER, BUSY, UNKNOWN = (int(ResponseStatus[name]) for name in ("OK", "NOT_LEADER", "BUSY", "UNKNOWN"))


def answers(scene):
    """Return token -> (result code, revisions of the changes, revision to resume from)."""
    found = {}
    for token, status, body in scene.responses():
        assert status == OK
        code, *values = decode_result(body)
        changes = [change[2] for change in values[0]] if code == ResultCode.OK else []
        found[token] = (code, changes, values[-1])
    return found


@pytest.fixture
def scene(monkeypatch):
    """An applier whose entries 3 to 10 created revisions 1 to 8. Its history holds 12 revisions."""
    monkeypatch.setattr(history, "HISTORY_BYTES", 17_500)
    monkeypatch.setattr(history, "SLACK_BYTES", 0)
    scene = ApplierHarness().begin()
    scene.say(entries(1, 10))
    scene.responses()
    return scene


# ---- the applier ---------------------------------------------------------------------------------------------------


def test_past_changes_are_delivered_immediately(scene):
    scene.say(Watch((watch(1, 5, *ALL), watch(2, 0, *one(4)))))
    assert answers(scene) == {1: (0, [6, 7, 8], 8), 2: (0, [2], 8)}


def test_a_watch_waits_for_a_matching_change(scene):
    scene.say(Watch((watch(1, 8, *ALL), watch(2, 8, *one(12)), watch(3, 8, *one(99)), watch(4, 10, *ALL))))
    assert answers(scene) == {}
    scene.say(entries(11, 11))
    assert answers(scene) == {1: (0, [9], 9)}
    scene.say(entries(12, 12))
    assert answers(scene) == {2: (0, [10], 10)}
    scene.say(entries(13, 14))
    assert answers(scene) == {4: (0, [11, 12], 12)}, "a watch may start at a future revision"
    assert len(scene.applier.watches) == 1


def test_changes_of_one_batch_are_delivered_in_one_message(scene):
    scene.say(Watch((watch(1, 8, *ALL), watch(2, 8, *ALL))))
    run_batch(scene.applier, ("consensus", entries(11, 12)))
    [message] = scene.context.taken_for("frontend")
    assert type(message) is Responses
    assert [token for token, _, _ in message.responses] == [1, 2]
    assert message.responses[0][2] is message.responses[1][2], "identical watches share one encoding"


def test_a_watch_of_a_future_revision_becomes_a_read_on_timeout(scene):
    """A linearizable read shows whether the revision is from another cluster or this state is stale."""
    scene.say(Watch((watch(1, 8, *one(99)), watch(2, 12, *ALL), watch(3, 10, *ALL))))
    scene.say(entries(11, 12))
    scene.clock.now_ms += WATCH_MS
    scene.wake()
    assert answers(scene) == {1: (0, [], 10), 3: (0, [], 10)}
    [read] = scene.context.taken_for("consensus")
    assert read == Read((watch(2, 12, *ALL),))
    scene.say(ReadAt(12, read.reads))
    assert answers(scene) == {2: (ResultCode.FORGOTTEN, [], 0)}
    scene.say(ReadAt(14, read.reads), entries(13, 14))
    assert answers(scene) == {2: (0, [], 12)}, "the local state was stale"


@pytest.mark.parametrize("future", [11, 50])
def test_idle_watches_time_out_together_but_a_future_revision_gets_its_full_time(scene, future):
    began_ms = scene.clock.now_ms
    for token, (after_ms, since) in enumerate([(0, 8), (100, future), (250, 8), (251, 8)], 1):
        scene.clock.now_ms = began_ms + after_ms
        scene.say(Watch((watch(token, since, *one(99)),)))
    scene.clock.now_ms = began_ms + WATCH_MS - 1
    scene.say(entries(11, 12))
    assert answers(scene) == {}
    scene.wake()
    assert answers(scene) == {1: (0, [], 10), 3: (0, [], 10)}
    assert scene.applier.wakeup_ms == began_ms + 100 + WATCH_MS


def test_an_idle_watch_times_out_with_the_current_revision(scene):
    scene.say(Watch((watch(1, 8, *one(99)),)))
    scene.clock.now_ms += 300
    scene.say(Watch((watch(2, 8, *one(99)),)))
    scene.say(entries(11, 12))
    assert answers(scene) == {}
    began_ms = scene.clock.now_ms - 300
    scene.wake()
    assert (scene.clock.now_ms, answers(scene)) == (began_ms + WATCH_MS, {1: (0, [], 10)})
    scene.wake()
    assert (scene.clock.now_ms, answers(scene)) == (began_ms + WATCH_MS + 300, {2: (0, [], 10)})
    assert scene.applier.wakeup_ms is None


def test_an_idle_watcher_is_advanced_before_its_revision_is_compacted(scene, monkeypatch):
    monkeypatch.setattr(watches, "PROGRESS_NOTIFY_BYTES", 3_000)
    scene.say(Watch((watch(1, 8, *one(99)),)))
    scene.say(entries(11, 12))
    assert answers(scene) == {}
    scene.say(entries(13, 13))
    assert answers(scene) == {1: (0, [], 11)}


def test_a_compacted_revision_is_reported(scene):
    scene.say(entries(11, 20), Watch((watch(1, 5, *ALL), watch(2, 6, *ALL))))
    assert answers(scene) == {1: (ResultCode.FORGOTTEN, [], 6), 2: (0, list(range(7, 19)), 18)}


def test_a_burst_larger_than_the_history_reports_compaction_to_the_watchers_of_its_keys(scene):
    scene.say(Watch((watch(1, 8, *one(12)), watch(2, 8, *one(31)), watch(3, 27, *ALL))))
    scene.say(entries(11, 30))
    assert answers(scene) == {1: (ResultCode.FORGOTTEN, [], 16), 3: (0, [28], 28)}
    scene.say(entries(31, 31))
    assert answers(scene) == {2: (0, [29], 29)}  # its key was quiet


def test_changes_in_an_installed_snapshot_are_delivered(scene):
    """Watches that arrive during loading wait until it has finished."""
    ahead = ApplierHarness().begin()
    ahead.say(entries(1, 20))
    ahead.applier.taker.requests.append((9, 0))
    run_batch(ahead.applier)
    ahead.deliver()
    scene.disk.names.update(ahead.disk.names)
    scene.restart_writer()
    scene.say(Watch((watch(1, 8, *one(15)), watch(2, 8, *one(99)))))
    scene.say(RestoreSnapshot(20))
    scene.say(Watch((watch(3, 7, *ALL), watch(4, 40, *ALL), watch(5, 5, *ALL))))
    assert answers(scene) == {}
    while scene.applier.loader.loading is not None:
        scene.to_writer()
        scene.to_applier()
    expected = {1: (0, [13], 18), 3: (0, list(range(8, 19)), 18), 5: (ResultCode.FORGOTTEN, [], 6)}
    assert answers(scene) == expected
    assert len(scene.applier.watches) == 2


def test_many_watches_are_served_over_several_batches(scene, monkeypatch):
    monkeypatch.setattr(watches, "MAX_GROUPS", 10)
    scene.say(Watch(tuple(watch(token, 7, *one(10)) for token in range(25))))
    assert (len(answers(scene)), scene.applier.wakeup_ms) == (10, scene.clock.now_ms + PAUSE_MS)
    scene.wake()
    scene.wake()
    assert (len(answers(scene)), scene.applier.wakeup_ms) == (15, None)


@pytest.mark.parametrize("limit", ["MAX_RESPONSE_BYTES", "MAX_CHANGES"])
def test_large_responses_and_long_scans_are_spread_over_several_batches(scene, monkeypatch, limit):
    monkeypatch.setattr(watches, limit, 7 if limit == "MAX_CHANGES" else 7_000)
    scene.say(Watch(tuple(watch(token, token, *ALL) for token in range(8))))
    assert len(answers(scene)) == 1
    assert scene.applier.watches.next_ms == 0
    while scene.applier.watches.next_ms == 0:
        scene.wake()
    assert len(answers(scene)) == 7


def test_other_queries_are_rejected_as_watches(scene):
    scene.say(Watch(((1, encode_query(Query.GET, b"k")), (2, b"\xc1"), watch(3, 0, *one(4)))))
    codes = {token: decode_result(body)[0] for token, _, body in scene.responses()}
    assert codes == {1: ResultCode.BAD_COMMAND, 2: ResultCode.BAD_COMMAND, 3: ResultCode.OK}


def deleted(index, key):
    delete = encode_command(2, index - 2, index - 3, Op.DELETE, b"key %06d" % key)
    return Apply(index, pack_entries([Entry(2, 100 + index, EntryKind.COMMAND, delete)]), ())


def test_a_changes_query_waits_and_returns_the_requested_details(scene):
    scene.say(Watch((changes(1, 8), changes(2, 8, False, True), changes(3, 8, True))))
    assert answers(scene) == {}
    scene.say(entries(11, 11))
    put = (b"key 000011", VALUE, 9, 9, 1, 0, None)
    bodies = {token: decode_result(body)[1:] for token, _, body in scene.responses()}
    assert bodies == {1: ((put,), 9), 2: (((put[0], None, *put[2:]),), 9), 3: ((put,), 9)}


def test_filtered_changes_do_not_extend_the_timeout(scene):
    began_ms = scene.clock.now_ms
    scene.say(Watch((changes(1, 8, False, False, False, True), changes(2, 8, False, False, False, True))))
    for index in range(11, 15):
        scene.clock.now_ms += WATCH_MS // 5
        scene.say(entries(index, index))
        assert answers(scene) == {}
    scene.wake()
    assert (scene.clock.now_ms, answers(scene)) == (began_ms + WATCH_MS, {1: (0, [], 12), 2: (0, [], 12)})
    scene.say(Watch((changes(3, 12, False, False, False, True), changes(4, 12, False, False, True, False))))
    scene.say(deleted(15, 14))
    assert answers(scene) == {3: (0, [13], 13)}
    assert len(scene.applier.watches) == 1


def test_scans_without_matches_are_bounded(scene, monkeypatch):
    monkeypatch.setattr(watches, "MAX_CHANGES", 7)
    scene.say(Watch(tuple(changes(token, token, False, False, False, True) for token in range(4))))
    iterations = 1
    while scene.applier.watches.next_ms == 0:
        scene.wake()
        iterations += 1
    assert (iterations, answers(scene), len(scene.applier.watches)) == (3, {}, 4)


def test_a_changes_query_for_a_future_revision_reports_the_current_one(scene):
    scene.say(Watch((changes(1, 20, True),)))
    scene.clock.now_ms += WATCH_MS
    scene.wake()
    [read] = scene.context.taken_for("consensus")
    assert read == Read((changes(1, 20, True, False, True, True, None, True),))
    scene.say(ReadAt(10, read.reads))
    assert answers(scene) == {1: (ResultCode.FUTURE, [], 8)}


def test_watchers_are_redirected_after_losing_leadership(scene):
    scene.say(Watch((watch(1, 8, *ALL), watch(2, 8, *ALL))))
    scene.say(Watch((), "tcp://n2"))
    assert scene.responses() == [(1, NOT_LEADER, b"tcp://n2"), (2, NOT_LEADER, b"tcp://n2")]
    scene.say(entries(11, 11))
    assert scene.responses() == []


def test_the_redirects_of_watchers_precede_the_end_of_a_leadership_transfer(scene):
    """The node may exit as soon as the frontend has seen `HandedOver`."""
    scene.say(Watch((watch(1, 8, *ALL),)))
    run_batch(scene.applier, ("consensus", Watch((), "tcp://n2")), ("consensus", HandedOver()))
    redirects, handed_over = scene.applier.context.taken_for("frontend")
    assert (type(redirects), type(handed_over)) == (Responses, HandedOver)
    assert list(redirects.responses) == [(1, NOT_LEADER, b"tcp://n2")]


@pytest.mark.parametrize("name", ["frontend", "consensus"])
def test_a_frontend_or_consensus_restart_dismisses_all_watchers(scene, name):
    """They need a response, because a request from the new frontend may arrive before the restart notification."""
    scene.say(Watch((watch(1, 8, *ALL),)))
    scene.applier.on_neighbour_restarted(name)
    scene.say(entries(11, 11))
    assert scene.responses() == [(1, NOT_LEADER, b"")] and not scene.applier.watches


def test_a_watch_does_not_delay_a_snapshot(scene):
    scene.say(Watch((watch(1, 8, *one(99)),)))
    scene.applier.taker.requests.append((9, 0))
    scene.say(entries(11, 11))
    began_ms = scene.clock.now_ms
    scene.wake()
    while not (scene.to_writer() and scene.files()):
        scene.to_applier()
        scene.wake()
    assert scene.clock.now_ms - began_ms < 100


# ---- consensus and frontend ----------------------------------------------------------------------------------------


def test_only_a_leader_accepts_watches_and_dismisses_them_on_stepping_down():
    scene = ConsensusHarness()
    message = Watch((watch(1, 0, *ALL),))
    scene.taken()
    scene.say("frontend", message)
    assert scene.responses() == [(1, NOT_LEADER, b"")]
    scene.lead()
    scene.say("frontend", message)
    assert scene.taken() == [("applier", message)]
    scene.peers_say(("n2", RequestVote(9, 99, 9, False, True)))
    assert scene.context.taken_for("applier") == [Watch((), "")]
    scene.tick()
    assert scene.context.taken_for("applier") == []


def test_a_watch_that_arrives_during_a_step_down_does_not_prevent_dismissal():
    scene = ConsensusHarness().lead()
    scene.say("frontend", Watch((watch(1, 0, *ALL),)))
    scene.taken()
    scene.raft.become_follower(9, None, "a test")
    scene.say("frontend", Watch((watch(2, 0, *ALL),)))
    assert scene.context.taken_for("applier") == [Watch((), "")]


def test_the_frontend_forwards_watches():
    scene = FrontendHarness()
    [(to, message)] = scene.ask((7, WATCH, b"one"), (8, WATCH, b"other"))
    assert (to, type(message), [body for _, body in message.watches]) == ("consensus", Watch, [b"one", b"other"])
    result = encode_result(0, [], 3)
    scene.say("applier", Responses(((message.watches[0][0], OK, result),)))
    assert scene.answers(A) == [(7, OK, result)]
