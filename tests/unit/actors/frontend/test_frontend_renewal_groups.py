"""The renewals of many clients share a log write, but urgent ones and other requests do not wait for that."""

import pytest

from tests.unit.actors.frontend_harness import COMMAND, OK, READ, UNKNOWN, WRITE, FrontendHarness
from zraft.bus.latencies import Latencies
from zraft.flow import limits
from zraft.messages import LeaderChanged, Responses
from zraft.protocol.codec import Op, pack_command


def forwarded(sent):
    return [token for _, message in sent for token, _ in message[0]]


def renew(scene, client, leases=(7,)):
    return forwarded(scene.ask((1, COMMAND, pack_command(1, 1, 0, Op.RENEW, (leases,))), client=b"%d" % client))


def apply(scene, tokens):
    scene.say("applier", Responses(tuple((token, OK, b"") for token in tokens)))


def wake(scene):
    scene.wake(scene.actor.wakeup_ms)
    return forwarded(scene.context.taken())


def fleet(leader="n1", age_ms=limits.NEW_LEADER_MS):
    """Return a frontend on which just enough clients have renewed, none of which had to wait."""
    scene = FrontendHarness()
    if leader:
        scene.say("consensus", LeaderChanged(leader))
    scene.context.clock.now_ms += age_ms
    for client in range(limits.MIN_RENEWERS):
        (token,) = renew(scene, client)
        apply(scene, [token])
    return scene


@pytest.mark.parametrize("writes_in_progress", [0, 8])
def test_renewals_leave_together_within_50_ms(writes_in_progress):
    scene = fleet()
    scene.ask(*[(number, WRITE, b"") for number in range(writes_in_progress)])
    clock = scene.context.clock
    for client in (100, 200):
        began_ms = clock.now_ms
        assert not renew(scene, client)
        clock.now_ms += 40
        assert not renew(scene, client + 1)
        assert len(wake(scene) or wake(scene)) == 2
        assert clock.now_ms <= began_ms + 50


def test_a_full_group_leaves_at_once():
    scene = fleet()
    sizes = [len(renew(scene, 100 + client)) for client in range(limits.FULL_GROUP)]
    assert sizes[-1] == limits.FULL_GROUP


def test_reads_do_not_end_the_wait():
    scene = fleet()
    for client in (100, 101):
        assert not renew(scene, client)
        assert len(forwarded(scene.ask((client, READ, b"")))) == 1
    assert len(wake(scene)) == 2


def test_a_read_passes_and_a_write_takes_the_renewals_along_in_order():
    scene = fleet()
    assert not renew(scene, 100)
    assert len(forwarded(scene.ask((2, READ, b"")))) == 1
    tokens = forwarded(scene.ask((3, COMMAND, pack_command(1, 2, 0, Op.REVOKE, (7,))), client=b"100"))
    assert [scene.actor.pending.by_token[token].id for token in tokens] == [1, 3]


@pytest.mark.parametrize("kinds", [(WRITE, COMMAND), (COMMAND, WRITE)])
def test_held_renewals_do_not_reorder_other_writes(kinds):
    scene = fleet()
    assert not renew(scene, 100)
    tokens = forwarded(scene.ask((2, kinds[0], b""), (3, kinds[1], b"")))
    ids = [scene.actor.pending.by_token[token].id for token in tokens]
    assert len(ids) == 3 and ids.index(2) < ids.index(3)


def test_a_group_in_progress_neither_holds_a_write_nor_counts_as_latency(monkeypatch):
    scene, samples = fleet(), []
    monkeypatch.setattr(scene.actor.writes.window, "on_applied", lambda *sample: samples.append(sample))
    for client in range(100, 110):
        assert not renew(scene, client)
    tokens = wake(scene)
    assert len(forwarded(scene.ask((1, WRITE, b"")))) == 1
    apply(scene, tokens)
    assert not samples


@pytest.mark.parametrize("interval_ms", [0, 1000 // 3, 2000 // 3])
def test_back_to_back_renewals_and_short_leases_do_not_wait(interval_ms):
    scene = fleet()
    scene.context.clock.now_ms += interval_ms
    assert not renew(scene, 100)
    assert len(renew(scene, 0)) == 2


@pytest.mark.parametrize("leases", [(), (7,) * 256], ids=["placeholder", "heavy"])
def test_a_renewal_that_could_hold_up_a_write_does_not_wait(leases, monkeypatch):
    monkeypatch.setattr(limits, "LIGHT_RENEWAL_COST", 2_000)
    assert renew(fleet(), 100, leases)


def test_no_renewal_waits_once_the_cluster_is_quiet_again():
    scene = fleet()
    scene.context.clock.now_ms += limits.RECENT_RENEWAL_MS
    assert renew(scene, 100)


@pytest.mark.parametrize(("leader", "age_ms"), [("n1", 1_999), ("n2", 5_000), (None, 5_000)])
def test_a_new_leader_a_follower_and_a_restarted_frontend_hold_nothing(leader, age_ms):
    assert renew(fleet(leader, age_ms), 100)


def test_a_leader_that_steps_down_releases_its_renewals():
    scene = fleet()
    assert not renew(scene, 100)
    assert len(forwarded(scene.say("consensus", LeaderChanged("")))) == 1


def test_a_restart_of_consensus_makes_the_client_retry_at_once():
    scene = fleet()
    assert not renew(scene, 100)
    scene.restarted("consensus")
    assert scene.answers(b"100") == [(1, UNKNOWN, b"")]
    assert scene.actor.wakeup_ms is None


@pytest.mark.parametrize("leaves_with_a_write", [False, True])
def test_the_deliberate_wait_does_not_count_as_latency(leaves_with_a_write):
    scene = fleet()
    clock, times = scene.context.clock, scene.actor.pending.times
    for client in (100, 200):
        times.clear()
        assert not renew(scene, client)
        clock.now_ms += 20
        assert not renew(scene, client + 1)
        clock.now_ms += 10
        tokens = forwarded(scene.ask((1, WRITE, b""))) if leaves_with_a_write else wake(scene)
        clock.now_ms += 6
        apply(scene, tokens)
        expected = Latencies()
        expected.add(6)
        expected.add(6)
        assert times[COMMAND, OK].report() == expected.report()


def test_a_held_renewal_may_get_its_response_before_it_leaves():
    scene = fleet()
    assert not renew(scene, 100)
    (token,) = scene.actor.pending.by_token
    scene.actor.respond(token, UNKNOWN)
    assert wake(scene) == [token]


@pytest.mark.parametrize(("held_ms", "first"), [(0, READ), (47, COMMAND)])
def test_waiting_reads_and_renewals_each_keep_their_deadline(held_ms, first):
    scene = fleet()
    scene.ask(*[(number, READ, b"") for number in range(8)])
    assert not renew(scene, 100)
    scene.context.clock.now_ms += held_ms
    assert not forwarded(scene.ask((8, READ, b"")))
    assert [scene.actor.pending.by_token[token].kind for token in wake(scene)] == [first]
    assert len(wake(scene)) == 1


def test_the_wait_of_a_write_beside_a_held_renewal_counts_as_latency():
    scene = fleet()
    scene.ask(*[(number, WRITE, b"") for number in range(8)])
    assert not renew(scene, 100)
    assert not forwarded(scene.ask((8, WRITE, b"")))
    apply(scene, wake(scene))
    assert scene.actor.pending.times[WRITE, OK].report()["sum_ms"] == limits.MAX_GROUP_DELAY_MS
