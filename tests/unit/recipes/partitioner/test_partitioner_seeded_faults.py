"""The guarantees of the partitioner under faults that a seed chooses, and deliberate bugs that break each of them."""

from contextlib import contextmanager

import pytest

from tests.sampling import repetitions, sampled
from tests.unit.recipes.partitioner.fleet import EQUAL_SHARES, FEWEST_MOVES, IN_TIME, ONE_OWNER, TTL, Fleet
from zraft import txn
from zraft.recipes.partitioner import assignment
from zraft.recipes.partitioner.assignment import Assignment, shares_of
from zraft.recipes.partitioner.partition import Ownership
from zraft.sim.workloads.event_loop import recipes_in_virtual_time

pytestmark = pytest.mark.slow


@contextmanager
def running(seed, count, processes):
    with recipes_in_virtual_time():
        fleet = Fleet(seed, count)
        try:
            for _ in range(processes):
                fleet.join()
            fleet.settle(2)
            yield fleet
        finally:
            fleet.cluster.coordination.end()


def play(seed):
    """Run each event alone, with its limits on time and moves, and then several at once."""
    with running(seed, count=(3, 7, 10, 13)[seed % 4], processes=4) as fleet:
        events = [(fleet.join, 1), (fleet.join, 1), (fleet.stop, 1), (fleet.kill, TTL + 1)]
        events += [(fleet.change_leader, 1), (fleet.outage, 2)]
        for event, seconds in fleet.rng.sample(events, len(events)):
            fleet.expect(event, seconds)
        faults = [fleet.pause, fleet.cut_off, *(event for event, _ in events)]
        for fault in fleet.rng.sample(faults, len(faults)):
            fault()
            fleet.advance(fleet.rng.choice([0, 0.005, 0.03, 0.1]))
        fleet.settle(TTL + 3)


@pytest.mark.sample(1)
@pytest.mark.parametrize("seed", [*sampled(range(8), [1]), *repetitions(range(8, 100))])
def test_the_guarantees_hold(seed):
    play(seed)


def test_a_fifth_process_takes_12_of_64_partitions():
    with running(1, count=64, processes=4) as fleet:
        fleet.expect(fleet.join, 1)
        assert fleet.moves == 12


def fence_always_holds(patch):
    patch(Ownership, "held", lambda self: txn.key("any").create_revision >= 0)


def first_member_gets_the_remainder(patch):
    def shares(count, owned):
        return {member: count // len(owned) + (member == min(owned)) * (count % len(owned)) for member in owned}

    patch(assignment, "shares_of", shares)


def larger_shares_ignore_the_owners(patch):
    patch(assignment, "shares_of", lambda count, owned: shares_of(count, dict.fromkeys(owned, 0)))


def lost_claims_wait_for_their_ttl(patch):
    patch(Assignment, "reclaim", lambda self, claim, lease: txn.txn([], []))


BUGS = {
    fence_always_holds: ONE_OWNER,
    first_member_gets_the_remainder: EQUAL_SHARES,
    larger_shares_ignore_the_owners: FEWEST_MOVES,
    lost_claims_wait_for_their_ttl: IN_TIME,
}


@pytest.mark.sample(1)
@pytest.mark.parametrize("plant", sampled(BUGS, [larger_shares_ignore_the_owners]))
def test_a_deliberate_bug_is_found(monkeypatch, plant):
    plant(monkeypatch.setattr)
    with pytest.raises(AssertionError, match=BUGS[plant]):
        for seed in range(1, 9):
            play(seed)
