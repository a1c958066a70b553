"""A busy frontend forwards requests in groups, and delays none for long."""

from itertools import product

import pytest

from tests.unit.actors.frontend_harness import OK, READ, WATCH, WRITE, B, FrontendHarness
from zraft.flow.batching import GroupCommit
from zraft.flow.limits import FULL_GROUP, MAX_GROUP_DELAY_MS, MIN_IN_PROGRESS
from zraft.messages import Responses


def ask(scene, count, kind=READ):
    return forwarded(scene.ask(*[(number, kind, b"") for number in range(count)], client=B))


def forwarded(sent):
    return [token for _, message in sent for token, _ in message[0]]


def test_a_lightly_loaded_node_does_not_wait():
    scene = FrontendHarness()
    ask(scene, 100, WATCH)
    for _ in range(MIN_IN_PROGRESS):
        assert ask(scene, 1)
    assert scene.actor.wakeup_ms is None


@pytest.mark.parametrize(("in_progress", "group"), [(10, 10), (500, FULL_GROUP)])
def test_requests_wait_until_their_group_is_large_enough(in_progress, group):
    scene = FrontendHarness()
    ask(scene, in_progress)
    assert not ask(scene, group - 1)
    assert len(ask(scene, 1)) == group


def test_responses_release_the_waiting_requests():
    scene = FrontendHarness()
    tokens = ask(scene, 10)
    assert not ask(scene, 2)
    assert len(forwarded(scene.say("applier", Responses(tuple((token, OK, b"") for token in tokens))))) == 2


def test_later_requests_do_not_extend_the_delay():
    scene = FrontendHarness()
    ask(scene, 10)
    for _ in range(2):
        due_ms = scene.context.clock.now_ms + MAX_GROUP_DELAY_MS
        assert not ask(scene, 1)
        scene.context.clock.now_ms += 1
        assert not ask(scene, 1)
        assert scene.actor.wakeup_ms == due_ms
        scene.wake(due_ms)
        assert len(forwarded(scene.context.taken())) == 2


@pytest.mark.parametrize(("slow", "other"), [(WRITE, READ), (READ, WRITE)])
def test_reads_and_writes_do_not_wait_for_each_other(slow, other):
    scene = FrontendHarness()
    ask(scene, 8, slow)
    assert not ask(scene, 1, slow)
    for _ in range(MIN_IN_PROGRESS):
        assert len(ask(scene, 1, other)) == 1
    assert not ask(scene, 1, other)
    scene.wake(scene.actor.wakeup_ms)
    assert len(forwarded(scene.context.taken())) == 2


def test_watches_do_not_wait_for_a_group():
    scene = FrontendHarness()
    ask(scene, 10)
    assert ask(scene, 1, WATCH)


def test_a_group_waits_only_while_all_three_conditions_hold():
    counts = (0, MIN_IN_PROGRESS - 1, MIN_IN_PROGRESS, MIN_IN_PROGRESS + 1, FULL_GROUP - 1, FULL_GROUP, FULL_GROUP + 1)
    for waiting, in_progress, late_ms in product(counts, counts, (-1, 0, 1)):
        group = GroupCommit()
        assert group.hold(1, FULL_GROUP, 1003)
        expected = in_progress >= MIN_IN_PROGRESS and waiting < in_progress and waiting < FULL_GROUP and late_ms < 0
        assert group.hold(waiting, in_progress, 1003 + MAX_GROUP_DELAY_MS + late_ms) == group.due_ms
        assert group.due_ms == (1003 + MAX_GROUP_DELAY_MS if expected else None)
