"""The leader tells as many waiting clients as there are available items, and more if an item stays unclaimed."""

from collections import Counter
from itertools import count
from random import Random

import pytest

from tests.unit.leftovers import leftovers
from tests.unit.statemachine.claim_driver import LEASE, batch, command, take, with_items
from tests.unit.statemachine.driver import chunks_of, restored
from zraft.actors.applier import queue_waiters
from zraft.actors.applier.queue_waiters import LINGER_MS, ROUNDS, SHARE_MS, QueueWaiters
from zraft.flow.fair_queue import lane_of, next_token
from zraft.protocol.codec import Op, Query, decode_result, prefix_end
from zraft.protocol.query_schema import MAX_AVAILABLE
from zraft.protocol.txn_schema import Delete, Put
from zraft.protocol.wire.clients import WATCH_MS
from zraft.statemachine import queue_index
from zraft.statemachine.history import History

PATIENCE_MS = ROUNDS[0].patience_ms


class Leader:
    """A state machine and its waiters. Each method returns the responses that it causes, as shares by token.

    All calls of `poll` use the same connection.
    """

    def __init__(self, level=5):
        self.user = with_items(level=level)
        self.waiters = QueueWaiters()
        self.now_ms = 7_013
        self.tokens = count(1)
        self.names = count()

    def serve(self):
        responses = self.waiters.respond(self.user.machine, self.now_ms)
        while self.waiters.next_ms is not None and self.waiters.next_ms <= self.now_ms:
            responses += self.waiters.respond(self.user.machine, self.now_ms)
        return {token: decode_result(body)[1] for token, _, body in responses}

    def poll(self, clients=1, wait_ms=WATCH_MS, queue=b"q"):
        self.now_ms += 1
        for _ in range(clients):
            self.waiters.add(next(self.tokens), queue, wait_ms)
        return self.serve()

    def put(self, items=1, kinds=(b"items",)):
        self.now_ms += 1
        names = [b"%06d" % next(self.names) for _ in range(items)]
        sets = [(Op.SET, b"q/%s/%s" % (kind, name), b"") for name in names for kind in kinds]
        for start in range(0, len(sets), 256):
            batch(self.user, *sets[start : start + 256])
        return self.serve()

    def delay(self, items):
        return self.put(items, (b"items", b"claims"))

    def do(self, *arguments):
        assert self.user.do(*arguments)[0] == 0
        return self.serve()

    def claim(self, items=1):
        for _ in range(items):
            assert take(self.user) is not None
        return self.serve()

    def wait(self, duration_ms):
        """Let time pass, and run only the timers that the waiters ask for."""
        responses, end_ms = {}, self.now_ms + duration_ms
        while self.waiters.next_ms is not None and self.waiters.next_ms <= end_ms:
            self.now_ms = self.waiters.next_ms
            responses |= self.serve()
        self.now_ms = end_ms
        return responses


class Clients:
    """Clients with a connection each. All poll again after a response, and claim if it is a hint, unless frozen."""

    def __init__(self, leader, count):
        self.leader = leader
        self.names = [b"client %d" % number for number in range(count)]
        self.frozen = set()
        self.claims = []  # the name of the client that made each one
        self._senders = {}
        for name in self.names:
            self.wait(7)
            self._poll(name)

    def put(self, items=1):
        self._handle(self.leader.put(items))

    def wait(self, duration_ms):
        leader, end_ms = self.leader, self.leader.now_ms + duration_ms
        while leader.now_ms < end_ms:
            self._handle(leader.wait(min(leader.waiters.next_ms or end_ms, end_ms) - leader.now_ms))

    def _poll(self, name):
        token = next_token(next(self.leader.tokens), name)
        self._senders[token] = name
        self.leader.waiters.add(token, b"q", WATCH_MS)
        self._handle(self.leader.serve())

    def _handle(self, shares):
        for token, share in shares.items():
            name = self._senders.pop(token)
            if name not in self.frozen:
                self.claims += [name for _ in range(share) if take(self.leader.user) is not None]
                self.leader.now_ms += 3  # a round trip
                self._poll(name)


@pytest.fixture
def leader():
    return Leader()


@pytest.fixture
def examined(monkeypatch):
    """A list that grows with each item that is examined."""
    items, original = [], queue_index._is_available
    monkeypatch.setattr(queue_index, "_is_available", lambda *arguments: items.append(0) or original(*arguments))
    return items


# ---- who is told ---------------------------------------------------------------------------------------------------


def test_each_item_wakes_the_most_recent_poll_of_a_connection(leader):
    assert leader.poll(7) == {}
    assert leader.put() == {7: 1}
    assert leader.put(2) == {6: 1, 5: 1}
    assert leader.claim(3) == leader.wait(WATCH_MS - 9) == {}


@pytest.mark.parametrize("pause_ms", [0, 100, 1_700, WATCH_MS - 9, WATCH_MS, 60_000])
def test_items_spread_evenly_whatever_their_period(leader, pause_ms):
    clients = Clients(leader, 4)
    for _ in range(12):
        clients.put()
        clients.wait(pause_ms)
    assert Counter(clients.claims) == dict.fromkeys(clients.names, 3)


@pytest.mark.parametrize("items", [1, 2, 9])
@pytest.mark.parametrize("position", [0, 1, 2, 9, 10, 73, 74, 199])
def test_one_live_client_among_200_claims_within_1500_ms_wherever_it_is_in_the_round(leader, position, items):
    clients = Clients(leader, 200)
    live = sorted(clients.names, key=lambda name: lane_of(next_token(0, name)), reverse=True)[position]
    clients.frozen = set(clients.names) - {live}
    clients.put(items)
    clients.wait(1_500 + (items > 1) * 2 * SHARE_MS)
    assert clients.claims == [live] * items


def test_a_flow_of_items_does_not_restart_the_search_for_a_live_client(leader):
    clients = Clients(leader, 200)
    live = min(clients.names, key=lambda name: lane_of(next_token(0, name)))
    clients.frozen = set(clients.names) - {live}
    for number in range(1, 21):
        clients.put()
        clients.wait(250)
        assert len(clients.claims) >= number - 6


@pytest.mark.parametrize(("items", "shares"), [(11, [4, 4, 3]), (1_999, [86, 85, 85])])
def test_a_backlog_is_split(leader, items, shares):
    leader.poll(3)
    assert list(leader.put(items).values()) == shares


def test_a_share_has_a_limit(leader):
    leader.put(MAX_AVAILABLE + 41)
    assert leader.poll() == {1: MAX_AVAILABLE}
    assert leader.poll() == {2: 41}


def test_a_long_backlog_is_never_hidden_by_hints(leader, monkeypatch):
    monkeypatch.setattr(queue_waiters, "MAX_AVAILABLE", 5)
    monkeypatch.setattr(queue_waiters, "MAX_HINTS", 13)
    leader.put(41)
    assert [leader.poll() for _ in range(47)] == [{token: 5} for token in range(1, 48)]
    assert len(leader.waiters._queues[b"q"].items) == 13 + 5


def test_more_clients_than_a_share_get_an_item_each(leader):
    leader.poll(MAX_AVAILABLE + 60)
    assert list(leader.put(MAX_AVAILABLE + 47).values()) == [1] * (MAX_AVAILABLE + 47)


@pytest.mark.parametrize("items", [1, 5])
def test_a_client_is_not_woken_for_the_items_that_it_is_claiming(leader, items):
    leader.poll()
    assert leader.put(items) == {1: items}
    assert leader.poll() == leader.claim() == leader.wait(SHARE_MS - 9) == {}
    assert leader.put() == {2: 1}


def test_a_large_share_stays_hinted_while_nobody_waits(leader):
    leader.poll()
    assert leader.put(97) == {1: 97}
    assert leader.claim() == leader.poll() == {}


def test_the_rest_of_a_share_is_soon_offered_to_others(leader):
    leader.poll(2)
    assert leader.put(12) == {2: 6, 1: 6}
    assert leader.claim(2) == leader.poll() == {}
    assert leader.wait(SHARE_MS) == {3: 10}


def test_a_slow_client_that_polls_again_does_not_get_the_second_hint(leader):
    names = {next_token(serial, name): name for serial, name in enumerate([b"a", b"b", b"c"])}
    leader.tokens = iter(names)
    leader.poll(3)
    (first,) = leader.put()
    leader.tokens = iter([next_token(3, names[first])])
    leader.poll()
    (second,) = leader.wait(PATIENCE_MS)
    assert lane_of(second) != lane_of(first)


def test_the_only_client_is_told_again_if_its_claim_never_arrives(leader):
    leader.put()
    assert (leader.poll(), leader.poll()) == ({1: 1}, {})
    assert leader.wait(PATIENCE_MS) == {2: 1}


def test_frozen_clients_are_passed_over_in_growing_batches(leader):
    leader.poll(200)
    woken = [len(leader.put()), *(len(leader.wait(duration_ms)) for duration_ms in (299, 1, 599, 1, 300, 300))]
    assert woken == [1, 0, 1, 0, 8, 64, 126]


def test_an_item_that_nobody_can_claim_wakes_a_client_rarely(leader):
    leader.put()
    hints = sum(len(leader.poll()) for _ in range(2))
    for _ in range(200):
        if leader.wait(100):
            hints += 1 + len(leader.poll())
    assert 10 <= hints <= 15


def test_claims_of_other_items_do_not_prolong_an_ignored_hint(leader):
    leader.poll(2)
    assert leader.put() == {2: 1}
    for token in range(3, 8):
        leader.poll()
        assert leader.put() == {token: 1}
        assert leader.wait(41) == leader.claim() == {}
    assert leader.wait(PATIENCE_MS - 5 * 43) == {1: 1}


def test_an_item_that_is_released_while_nobody_waits_is_not_hinted_any_more(leader):
    leader.poll()
    assert leader.put() == {1: 1}
    leader.claim()
    leader.do(Op.DELETE, b"q/claims/000000")
    assert leader.poll() == {2: 1}


# ---- how items become available ------------------------------------------------------------------------------------


def test_a_delayed_item_wakes_nobody_until_its_claim_is_deleted(leader):
    leader.poll(3)
    assert leader.delay(41) == {}
    assert leader.do(Op.DELETE, b"q/claims/000017") == {3: 1}


def test_an_expired_claim_wakes_a_client(leader):
    leader.put()
    leader.claim()
    leader.poll(3)
    leader.user.time_ms += 61_000
    leader.user.skip()
    assert leader.serve() == {3: 1}


def test_a_bulk_delete_wakes_the_clients(leader):
    leader.delay(4_201)
    leader.poll(2)
    revision = leader.user.machine.revision
    assert leader.do(*command(Delete(b"q/claims/", prefix_end(b"q/claims/")))) == {2: 128, 1: 128}
    assert not leader.user.machine.history.lists_keys_since(revision)


def test_a_change_that_is_compacted_before_it_is_observed_wakes_a_client(leader):
    leader.poll()
    leader.user.do(Op.SET, b"q/items/a", b"")
    for _ in range(2):
        _, revision = leader.user.do(Op.SET, b"other", b"")
    assert leader.do(Op.FORGET, revision) == {1: 1}


def test_queues_may_have_nested_names(leader):
    for queue in (b"q", b"q/items", b"q/dead", b"qq"):
        leader.poll(queue=queue)
    assert leader.do(Op.SET, b"q/dead/items/a", b"") == {3: 1}
    assert leader.do(Op.SET, b"q/items/items/a", b"") == {1: 1, 2: 1}


@pytest.mark.parametrize("level", [1, 2, 3, 4])
def test_it_needs_no_feature_level(level):
    leader = Leader(level)
    leader.poll(2)
    assert leader.put() == {2: 1}
    assert leader.user.query(Query.AVAILABLE, b"q", 0, False) == (0, 1)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(12))
def test_no_wake_up_is_lost_and_no_result_changes(seed, monkeypatch):
    monkeypatch.setattr(queue_index, "MIN_UNAVAILABLE", 2)
    for name, value in (("MAX_UNITS", 9), ("MAX_AVAILABLE", 3), ("MAX_HINTS", 5), ("FEW_ITEMS", 2)):
        monkeypatch.setattr(queue_waiters, name, value)
    rng, leader = Random(seed), Leader()
    leader.tokens = (next_token(serial, b"%d" % rng.randrange(5)) for serial in count())
    user, waiters, seen_hints = leader.user, leader.waiters, 0

    def key(kinds=(b"items", b"claims")):
        return b"%s/%s/%d" % (rng.choice((b"q", b"q/items")), rng.choice(kinds), rng.randrange(9))

    steps = [
        lambda: leader.poll(rng.randint(1, 3), rng.randrange(7_000), rng.choice((b"q", b"q/items"))),
        lambda: user.do(Op.SET, key(), b""),
        lambda: user.do(*command(Put(key((b"claims",)), b"", LEASE))),
        lambda: user.do(Op.DELETE, key()),
        lambda: user.do(Op.DELETE, key((b"items",))),
        lambda: take(user),
        lambda: take(user),
        lambda: (leader.serve(), leader.wait(rng.randrange(700))),
        lambda: waiters.cancel(rng.choice([0, *waiters._polls])),
    ]
    for _ in range(600):
        rng.choice(steps)()
        if rng.random() < 0.3:
            continue
        leader.serve()
        keys = user.values()
        for name, queue in waiters._queues.items():
            items = [key for key in keys if key.startswith(name + b"/items/")]
            available = [item for item in items if name + b"/claims/" + item[len(name) + 7 :] not in keys]
            if queue.polls:
                assert len(available) == len(queue.hints)
                assert all(leader.now_ms < queue.timer_ms <= hint.due_ms for hint in queue.hints)
                seen_hints += len(queue.hints)
    assert seen_hints > 9
    assert user.replayed().state_hash == user.machine.state_hash
    leader.serve()
    leader.wait(WATCH_MS + LINGER_MS + ROUNDS[-1].patience_ms)
    assert not waiters and waiters.next_ms is None
    assert not leftovers(waiters, QueueWaiters(), ("*._seen",))


# ---- the end of a poll, and the list of queues -----------------------------------------------------------------------


def test_each_poll_ends_after_its_own_time(leader):
    for wait_ms in (99_999, 731, 1_409):
        leader.poll(wait_ms=wait_ms)
    assert [leader.wait(each) for each in (729, 1, 679, WATCH_MS - 1_412, 1)] == [{}, {2: 0}, {3: 0}, {}, {1: 0}]


def test_a_poll_without_time_still_gets_a_hint(leader):
    assert leader.poll(wait_ms=0) == {1: 0}
    leader.put()
    assert leader.poll(wait_ms=0) == {2: 1}


def test_a_canceled_poll_gets_no_hint(leader):
    leader.poll(2)
    leader.waiters.add(3, b"q", WATCH_MS)
    assert [leader.waiters.cancel(token) for token in (2, 3, 4)] == [True, True, False]
    assert leader.put() == {1: 1}


def test_a_client_counts_between_two_polls_but_not_after_its_last(leader):
    leader.poll(3, wait_ms=733)
    leader.wait(733 + LINGER_MS - 9)
    assert list(leader.waiters.counts()) == [(b"q", 3)]
    leader.poll(2)
    assert list(leader.waiters.counts()) == [(b"q", 3)]
    leader.wait(9)
    assert list(leader.waiters.counts()) == [(b"q", 2)]
    leader.wait(WATCH_MS + LINGER_MS)
    assert not leader.waiters


# ---- costs -----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("delayed", [2_003, pytest.param(50_021, marks=pytest.mark.thorough)])
def test_delayed_items_are_examined_only_once(leader, examined, delayed):
    leader.delay(delayed)
    leader.poll(200)
    examined.clear()
    for token in range(200, 190, -1):
        assert leader.put() == {token: 1}
        assert leader.wait(PATIENCE_MS - 9) == leader.claim() == leader.delay(1) == {}
    assert len(examined) < 100
    examined.clear()
    assert leader.user.query(Query.AVAILABLE, b"q", 0, False) == (0, 0) and not examined


def test_an_idle_poll_and_a_plain_put_examine_nothing(leader, examined):
    leader.delay(17)  # too few for the index of items
    leader.poll()
    examined.clear()
    for token in range(1, 5):
        assert leader.do(Op.SET, b"other/items/a", b"") == {}
        assert (leader.wait(WATCH_MS), leader.poll()) == ({token: 0}, {})
    assert not examined


def test_an_item_visits_no_other_queue(leader, monkeypatch):
    for number in range(301):
        leader.poll(queue=b"queue %d" % number)
    leader.poll()
    checked, hint = [], queue_waiters._Queue.hint
    monkeypatch.setattr(queue_waiters._Queue, "hint", lambda *arguments: checked.append(0) or hint(*arguments))
    assert (leader.put(), len(checked)) == ({302: 1}, 1)


def test_a_busy_queue_without_polls_costs_nothing(leader, examined, monkeypatch):
    leader.poll()
    assert leader.put(97) == {1: 97}
    leader.claim()
    monkeypatch.delattr(History, "keys_since")
    examined.clear()
    assert [leader.put() for _ in range(9)] == [{}] * 9
    assert leader.waiters and not examined


def test_a_call_does_limited_work(leader):
    for number in range(1_009):
        leader.poll(queue=b"queue %d" % number)
    leader.user.machine = restored(chunks_of(leader.user.machine))
    leader.waiters.recheck_all()
    leader.waiters.respond(leader.user.machine, leader.now_ms)
    assert leader.waiters.next_ms == 0
    assert leader.serve() == {}
    leader.now_ms += WATCH_MS
    assert 0 < len(leader.waiters.respond(leader.user.machine, leader.now_ms)) < 1_009


@pytest.mark.slow
def test_a_change_that_has_left_the_history_before_it_is_observed_wakes_a_client(leader):
    leader.poll()
    machine = leader.user.machine
    seen = machine.revision
    leader.user.do(Op.SET, b"q/items/a", b"")
    while b"q/items/a" in machine.history.keys_since(seen):
        assert machine.revision < seen + 1_000
        leader.user.do(Op.SET, b"other", bytes(1 << 20))
    assert leader.serve() == {1: 1}
