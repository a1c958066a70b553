"""Streams that wait for the same changes share their work in the applier, and a feed outlasts its timeouts.

Safety rule: every-change-once.
"""

import pytest

from tests.unit.actors.applier_harness import ApplierHarness, entries
from tests.unit.actors.watch_requests import ALL, changes, one, watch
from zraft.actors.applier import watches
from zraft.flow.limits import FEED_MS
from zraft.messages import CancelReads, KeepFeeds, Watch
from zraft.protocol.codec import decode_result
from zraft.protocol.wire.clients import WATCH_MS, ResponseStatus, has_changes, split_partial

END = "end"


@pytest.fixture
def scene():
    """An applier whose entry N created revision N - 2, up to revision 8."""
    scene = ApplierHarness().begin()
    scene.say(entries(1, 10))
    scene.responses()
    return scene


def feeds(*requests):
    return Watch(requests, are_streams=True, lasts_ms=FEED_MS)


def time_out(scene):
    """Advance to the next timeout, beside a consensus that runs."""
    scene.clock.now_ms = scene.applier.watches.next_ms
    scene.say(KeepFeeds())
    scene.wake()


def rows(scene):
    """Return (tokens, the revision that it continues from or END, the revisions of its changes, its revision)."""
    found = []
    for tokens, status, body in scene.responses():
        since, result = split_partial(body) if status == ResponseStatus.PARTIAL else (END, body)
        _, changed, revision = decode_result(result)
        assert since == END or has_changes(body) == bool(changed)
        found.append((tokens, since, [change[2] for change in changed], revision))
    return found


def test_equal_feeds_share_a_row_once_they_have_been_sent_the_same(scene):
    scene.say(feeds(watch(1, 8, *one(11)), watch(2, 8, *ALL), watch(3, 6, *ALL), changes(4, 8)))
    assert rows(scene) == [(3, 6, [7, 8], 8)]
    scene.say(entries(11, 11))
    assert set(map(str, rows(scene))) == {"(1, 8, [9], 9)", "((2, 3), 8, [9], 9)", "(4, 8, [9], 9)"}


def test_each_member_is_told_the_revision_that_it_was_last_sent(scene):
    keys = b"key 000011", b"key 000013"
    scene.say(feeds(watch(1, 3, *keys), watch(2, 8, *keys)), entries(11, 11))
    assert (rows(scene), len(scene.applier.watches._groups)) == ([(1, 3, [9], 9), (2, 8, [9], 9)], 1)
    scene.say(entries(12, 12))
    assert rows(scene) == [((1, 2), 9, [10], 10)]


def test_a_feed_that_is_ahead_joins_only_once_the_node_has_caught_up(scene):
    scene.say(feeds(watch(1, 8, *ALL), watch(2, 9, *ALL)), entries(11, 11))
    assert rows(scene) == [(1, 8, [9], 9)]
    scene.say(entries(12, 12))
    assert rows(scene) == [((1, 2), 9, [10], 10)]


def test_a_feed_does_not_join_a_group_that_has_yet_to_get_its_changes(scene, monkeypatch):
    scene.say(feeds(watch(1, 9, *ALL), watch(2, 8, *ALL)))
    monkeypatch.setattr(watches, "MAX_GROUPS", 1)
    scene.say(entries(11, 11))
    scene.wake()
    assert rows(scene) == [(2, 8, [9], 9)]


def test_a_group_keeps_the_earlier_deadline_at_which_only_its_feeds_continue(scene):
    began_ms = scene.clock.now_ms
    scene.say(Watch((watch(1, 8, *ALL),), are_streams=True))
    scene.clock.now_ms += 1_000
    scene.say(feeds(watch(2, 8, *ALL)))
    time_out(scene)
    assert (scene.clock.now_ms, rows(scene)) == (began_ms + WATCH_MS, [(2, 8, [], 8), (1, END, [], 8)])


def test_a_feed_reports_progress_at_each_timeout_until_its_time_is_over(scene):
    began_ms = scene.clock.now_ms
    scene.say(feeds(watch(1, 8, *one(99))), entries(11, 11))
    while scene.applier.watches:
        time_out(scene)
    assert rows(scene) == [(1, 8, [], 9), *[(1, 9, [], 9)] * (FEED_MS // WATCH_MS - 1), (1, END, [], 8)]
    assert scene.clock.now_ms == began_ms + FEED_MS


def test_a_feed_ends_at_its_timeout_if_consensus_is_silent(scene):
    scene.say(feeds(watch(1, 8, *ALL)))
    scene.wake()
    assert rows(scene) == [(1, END, [], 8)]


def test_each_member_has_its_own_credit_and_can_be_canceled_alone(scene, monkeypatch):
    scene.say(feeds(watch(1, 8, *ALL), watch(2, 8, *ALL)))
    monkeypatch.setattr("zraft.flow.limits.STREAM_RESPONSES", 1)
    scene.say(feeds(watch(3, 8, *ALL)), CancelReads((1,)))
    assert scene.responses() == [(1, ResponseStatus.BUSY, b"")]
    scene.say(entries(11, 11))
    assert (rows(scene), len(scene.applier.watches)) == ([(2, 8, [9], 9), (3, END, [9], 9)], 1)


@pytest.mark.parametrize(("limit", "value"), [("MAX_RESPONSES", 3), ("MAX_RESPONSE_BYTES", 2_500)])
def test_a_large_group_is_served_over_several_batches_and_in_order(scene, monkeypatch, limit, value):
    scene.say(feeds(*(watch(token, 8, *ALL) for token in range(5))))
    monkeypatch.setattr(watches, limit, value)
    scene.say(entries(11, 11))
    assert rows(scene) == [((0, 1, 2), 8, [9], 9)]
    scene.say(entries(12, 12))
    while scene.applier.watches.next_ms == 0:
        scene.wake()
    assert rows(scene) == [((3, 4), 8, [9], 9), ((0, 1, 2), 9, [10], 10), ((3, 4), 9, [10], 10)]
