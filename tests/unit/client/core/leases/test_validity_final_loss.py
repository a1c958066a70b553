"""A lease that a holder has found lost stays lost, however that interleaves with the response to a renewal."""

import sys
from itertools import count
from math import inf
from types import SimpleNamespace

import pytest

from zraft.client.core.leases.renewals import KeptLease, KeptLeases
from zraft.client.core.leases.validity import Loss
from zraft.client.leases import HeldLease

TTL = 2.7
RENEWED_AT = 0.93
LATE = TTL + 0.11  # after the grant's validity, and within the renewal's


class Scene:
    """A lease whose first renewal is still in flight at the time `LATE`."""

    def __init__(self):
        self.now = LATE
        self.renewals = []
        self.reports = 0
        self.leases = KeptLeases(self._submit)
        self.kept = KeptLease(7, TTL, TTL, self._on_lost)
        self.held = HeldLease(self.kept, lambda: self.now)
        self.leases.add(self.kept)
        self.leases.tick(RENEWED_AT)

    def _submit(self, request, deadline, on_done):
        self.renewals.append(on_done)
        return SimpleNamespace(done=False)

    def _on_lost(self):
        self.reports += 1

    def respond(self):
        self.renewals[0]((TTL, 41), None)

    def assert_ends(self, is_lost):
        self.leases.tick(self.now)
        assert self.held.lost == is_lost
        assert (self.reports, len(self.renewals)) == ((1, 1) if is_lost else (0, 2))


def interrupted(function, interruption, step):
    """Run `interruption` before this bytecode instruction of `function`, like a signal handler or another thread.

    Return both results, or None if `function` has fewer instructions."""
    steps = count()
    results = []

    def trace(frame, event, argument):
        frame.f_trace_opcodes = True
        if event == "opcode" and next(steps) == step:
            results.append(interruption())
        return trace

    previous = sys.gettrace()
    sys.settrace(trace)
    try:
        result = function()
    finally:
        sys.settrace(previous)
    return (result, *results) if results else None


@pytest.mark.parametrize("is_reader_interrupted", [True, False])
def test_a_reader_and_a_late_response_agree_in_every_interleaving(is_reader_interrupted):
    seen = set()
    for step in count():
        scene = Scene()
        actions = [lambda held=scene.held: held.lost, scene.respond]
        results = interrupted(*(actions if is_reader_interrupted else reversed(actions)), step)
        if results is None:
            break
        is_lost = True in results
        scene.assert_ends(is_lost)
        seen.add(is_lost)
    assert seen == {True, False}


@pytest.mark.parametrize("is_fence_interrupted", [True, False])
def test_a_rejected_fence_wins_against_a_response_in_every_interleaving(is_fence_interrupted):
    for step in count():
        scene = Scene()
        scene.now = TTL - 0.37
        actions = [lambda kept=scene.kept: kept.lose(Loss.DELETED), scene.respond]
        if interrupted(*(actions if is_fence_interrupted else reversed(actions)), step) is None:
            break
        scene.assert_ends(is_lost=True)
        assert scene.held.lost_reason == Loss.DELETED.value
    assert step > 10


def test_a_loss_is_visible_to_others_at_every_point_of_an_extension():
    """The loss may belong to a period that the client's thread has only begun to install."""
    for step in count():
        scene = Scene()

        def lose_and_read(scene=scene):
            scene.kept.lose(Loss.DELETED)
            return scene.kept.loss, scene.kept.check(0.0)

        results = interrupted(scene.respond, lose_and_read, step)
        if results is None:
            break
        assert results[1] == (Loss.DELETED, -inf)
    assert step > 10


@pytest.mark.parametrize("read", [lambda held: held.lost, lambda held: held.lost_reason, repr])
def test_any_way_to_see_a_loss_stops_the_renewals_and_is_reported_at_once(read):
    scene = Scene()
    read(scene.held)
    scene.respond()
    assert scene.reports == 1
    scene.assert_ends(is_lost=True)


def test_a_loss_keeps_its_first_reason():
    scene = Scene()
    assert scene.held.lost_reason == Loss.TIMED_OUT.value
    scene.leases.lose_all(Loss.DISCONNECTED)
    scene.kept.is_abandoned = True
    assert scene.held.lost_reason == Loss.TIMED_OUT.value


def test_a_loss_before_the_renewals_begin_is_reported_once():
    scene = Scene()
    scene.leases = KeptLeases(scene.leases._submit)
    assert scene.held.lost
    for _ in range(2):
        scene.leases.add(scene.kept)
        scene.assert_ends(is_lost=True)
