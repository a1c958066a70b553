"""Under random changes, each watcher receives its matching changes exactly once, in order and in whole revisions."""

from random import Random

import pytest

from tests.sampling import sampled
from zraft.actors.applier import watches as module
from zraft.actors.applier.watches import Watches
from zraft.protocol.codec import Op, Query, ResultCode, decode_result, encode_command, encode_query
from zraft.protocol.txn_schema import Delete, Put, Transaction, fields_of_transaction
from zraft.protocol.wire.clients import WATCH_MS, ResponseStatus
from zraft.statemachine.machine import StateMachine

KEYS = [b"a", b"b", b"c", b"d"]


class Store:
    """A state machine of feature level 2 that one session writes to."""

    def __init__(self, rng):
        self.rng = rng
        self.machine = StateMachine()
        self.machine.skip(1, 0, level=2)
        self.apply(encode_command(0, 0, 0, Op.OPEN_SESSION))
        self.number = 0
        self.changes = []  # every change, with its previous entry

    def apply(self, command):
        index = self.machine.last_applied + 1
        assert decode_result(self.machine.apply(index, index, command))[0] == ResultCode.OK

    def change(self):
        """Put or delete some keys in one revision."""
        keys = self.rng.sample(KEYS, self.rng.choice([1, 1, 1, 2, 4]))
        operations = [
            Put(key, b"%d" % self.number) if self.rng.random() < 0.6 else Delete(key, key + b"\0") for key in keys
        ]
        self.number += 1
        before = self.machine.revision
        fields = fields_of_transaction(Transaction((), tuple(operations), ()))
        self.apply(encode_command(2, self.number, self.number - 1, Op.TRANSACTION, *fields))
        everything = encode_query(Query.CHANGES, before, b"", None, True)
        self.changes += decode_result(self.machine.query(everything))[1]


class Watcher:
    """Polls like a client, resuming from the revision of the last response."""

    def __init__(self, token, rng):
        self.token = token
        self.start = rng.choice([b"", *KEYS])
        self.end = rng.choice([None, self.start + b"\0", b"d"])
        self.details = [rng.random() < 0.5 for _ in range(4)]
        self.since = 1
        self.received = []

    def request(self):
        return self.token, encode_query(Query.CHANGES, self.since, self.start, self.end, *self.details)

    def take(self, body):
        code, changes, revision = decode_result(body)
        assert code == ResultCode.OK and revision >= self.since
        assert all(self.since < change[2] <= revision for change in changes)
        self.since = revision
        self.received += changes

    def wanted(self, changes):
        """Return the changes that this watcher must have received up to revision `since`."""
        previous, keys_only, puts, deletes = self.details
        wanted = []
        for key, value, revision, *numbers, entry in changes:
            is_in_range = self.start <= key and (self.end is None or key < self.end)
            if revision > self.since or not is_in_range or not (deletes if value is None else puts):
                continue
            if entry is not None and keys_only:
                entry = (entry[0], None, *entry[2:])
            wanted.append((key, None if keys_only else value, revision, *numbers, entry if previous else None))
        return wanted


@pytest.mark.slow
@pytest.mark.parametrize("seed", sampled(range(25), range(2)))
def test_each_watcher_receives_every_matching_change_once(seed, monkeypatch):
    rng = Random(seed)
    monkeypatch.setattr(module, "MAX_GROUPS", rng.choice([1, 3, 256]))
    monkeypatch.setattr(module, "PROGRESS_NOTIFY_BYTES", rng.choice([2_000, module.PROGRESS_NOTIFY_BYTES]))
    store, watches = Store(rng), Watches()
    watchers = [Watcher(token, rng) for token in range(12)]
    idle = list(watchers)
    now_ms = 0

    def run_once():
        for token, status, body in watches.respond(store.machine, now_ms):
            assert status == ResponseStatus.OK
            watchers[token].take(body)
            idle.append(watchers[token])

    for _ in range(150):
        for _ in range(rng.choice([0, 1, 1, 5])):
            store.change()
        for watcher in [each for each in idle if rng.random() < 0.7]:
            idle.remove(watcher)
            assert watches.add([watcher.request()]) == []
        now_ms += rng.choice([0, 10, WATCH_MS // 3])
        run_once()
    while len(watches):
        now_ms += WATCH_MS
        run_once()
    for watcher in watchers:
        assert watcher.received == watcher.wanted(store.changes), (watcher.start, watcher.end, watcher.details)
    assert sum(len(watcher.received) for watcher in watchers) > 100
