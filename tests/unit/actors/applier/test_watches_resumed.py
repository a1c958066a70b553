"""Watches that start in dropped history, on an applier with real snapshot files.

The property test compares them with a model that keeps all history.
"""

import errno
from collections import Counter
from random import Random

import pytest

from tests.unit.actors.applier_harness import ApplierHarness
from tests.unit.leftovers import leftovers
from tests.unit.statemachine.driver import one, resumed
from zraft.actors.applier.actor import Applier
from zraft.actors.applier.watches import Watches
from zraft.messages import Apply, CancelReads, Entry, EntryKind, TakeSnapshot, Watch
from zraft.protocol.codec import Op, Query, ResultCode, decode_result, encode_command, encode_query
from zraft.protocol.levels import LEVEL_5
from zraft.protocol.txn_schema import Delete, Grant, Put, Transaction, fields_of_transaction
from zraft.protocol.wire.peers import pack_entries
from zraft.raft.membership import Membership
from zraft.statemachine import deletions, history
from zraft.statemachine.deletions import Deletions
from zraft.statemachine.record import value_of
from zraft.storage.checksums import read_file
from zraft.storage.disk import closing_file

EPOCH = 9_000_017
PREFIXES = b"abcd"
KEYS = [b"%c/%d" % (prefix, number) for prefix in PREFIXES for number in range(6)]
RANGES = [(b"%c/" % prefix, b"%c0" % prefix) for prefix in PREFIXES] + [(b"a/3", b"c/2"), (b"", b"e"), (b"d", None)]
QUIET = RANGES[0]


@pytest.fixture(autouse=True)
def small_limits(monkeypatch):
    limits = {"HISTORY_BYTES": 8_000, "SLACK_BYTES": 0, "SAVED_WEIGHT": 2_000, "MAX_CHANGED_KEYS": 4, "STEP_KEYS": 2}
    for name, value in limits.items():
        monkeypatch.setattr(history, name, value)
    monkeypatch.setattr(deletions, "MAX_PREFIXES", 16)
    monkeypatch.setattr(Applier, "step_keys", 2)


class Node:
    """An applier with one session. `changes` has all (key, value, revision) since the jump to `origin`."""

    def __init__(self, cluster_id=7):
        self.cluster_id = cluster_id
        self.scene = ApplierHarness().begin()
        self.time_ms, self.changes, self.origin = 100, [], 0
        self.configure(epoch=EPOCH)
        self.apply(EntryKind.COMMAND, encode_command(0, 0, 0, Op.OPEN_SESSION))

    @property
    def machine(self):
        return self.scene.applier.machine

    def apply(self, kind, data):
        self.machine.contents.observers[self] = self.record
        self.scene.say(Apply(self.machine.last_applied + 1, pack_entries([Entry(1, self.time_ms, kind, data)]), ()))

    def record(self, steps):
        for first, last, keys, _, records in steps:
            for at, (key, record) in enumerate(zip(keys, records, strict=True)):
                self.changes.append((key, value_of(record) if record else None, min(first + at, last)))

    def configure(self, **fields):
        self.apply(EntryKind.CONFIG, Membership(self.cluster_id, {}, level=LEVEL_5, **fields).encode())

    def do(self, op, *arguments):
        index = self.machine.last_applied + 1
        self.apply(EntryKind.COMMAND, encode_command(EPOCH + 1, index, index - 1, op, *arguments))
        return self.machine.revision

    def transact(self, *operations):
        self.do(Op.TRANSACTION, *fields_of_transaction(Transaction((), operations, ())))

    def evict(self):
        revision = self.machine.revision
        while self.machine.history.retained <= revision:
            self.do(Op.SET, b"busy", b"")

    def restore(self):
        """Jump to a new epoch. Earlier positions may be from another cluster."""
        epoch = self.machine.highest_number + 1_000
        self.configure(epoch=epoch)
        self.changes, self.origin = [], epoch - 1

    def snapshot(self):
        self.scene.say(TakeSnapshot(9, 0))
        self.scene.deliver()

    def restart(self):
        self.scene.restart_writer()
        self.scene.restart()
        self.scene.begin()

    def summaries(self):
        return sorted(name for name in self.scene.disk.names if name.endswith(".deletions"))


def disturb(node, rng):
    key, value = rng.choice(KEYS[: rng.choice([6, 12, 24])]), rng.randbytes(2)
    kinds = {"busy": 75, "put": 9, "delete": 4, "lease": 3, "wait": 3, "puts": 2, "range": 1, "restart": 2, "rare": 1}
    (kind,) = rng.choices(list(kinds), list(kinds.values()))
    if kind == "busy":
        node.do(Op.SET, b"busy", value)
    elif kind == "put":
        node.do(Op.SET, key, value)
    elif kind == "delete":
        node.do(Op.DELETE, key)
    elif kind == "lease":
        node.transact(Put(key, value, Grant(0, 2_000)))
    elif kind == "wait":
        node.time_ms += 1_000
        node.snapshot()  # the next one continues its summary
    elif kind == "puts":
        node.transact(*(Put(key, value) for key in rng.sample(KEYS, rng.choice([2, 3, 6]))))
    elif kind == "range":
        node.transact(Delete(*rng.choice(RANGES)))
    elif kind == "restart":
        node.snapshot()
        if rng.random() < 0.2:
            node.scene.disk.unlink(node.summaries()[-1])
        node.restart()
    elif rng.random() < 0.3:
        node.restore()
    else:
        node.do(Op.FORGET, max(1, node.machine.revision - rng.randrange(40)))


def compare_with_the_model(seed):
    """Return how many watches of each kind resumed in dropped history."""
    node, rng, counts = Node(), Random(seed), Counter()
    for _ in range(700):
        disturb(node, rng)
        machine = node.machine
        start, end = rng.choice(RANGES) if rng.random() < 0.6 else one(rng.choice(KEYS))
        since = max(0, machine.history.retained - rng.randrange(1, 40))
        is_absent = start not in machine.contents.records
        work = machine.watch_changes(2, since, start, end)
        try:
            while node.machine is machine:  # the applier drops its work with the state
                next(work)
                if rng.random() < 0.1:
                    disturb(node, rng)
            continue
        except StopIteration as done:
            batch = done.value
        if batch is not None:
            assert since >= max(node.origin, machine.compacted_revision - 1), "a watch resumed across a jump"
            in_range = [change for change in node.changes if change[0] >= start and (end is None or change[0] < end)]
            expected = [change for change in in_range if since < change[2] <= batch.revision]
            assert [change[:3] for change in batch.changes] == expected, "a watch missed a change"
            counts["range" if end != start + b"\0" else "absent key" if is_absent else "key"] += 1
            counts["with changes"] += bool(expected)
    return counts


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(6))
def test_resumed_watches_agree_with_a_complete_history(seed):
    counts = compare_with_the_model(seed)
    assert min(counts[kind] for kind in ("range", "absent key", "key", "with changes")) >= 10


def forgets_some_deletions(patch):
    add_keys = Deletions.add_keys
    patch.setattr(Deletions, "add_keys", lambda self, keys: add_keys(self, (each for each in keys if each[1] % 4)))


def forgets_those_that_are_not_saved(patch):
    summarize = history.History.summarize_through
    patch.setattr(history.History, "summarize_through", lambda self, _: summarize(self, self.retained))


def forgets_bulk_deletions(patch):
    patch.setattr(Deletions, "add_ranges", lambda *_: None)


@pytest.mark.slow
@pytest.mark.parametrize("mutant", [forgets_some_deletions, forgets_those_that_are_not_saved, forgets_bulk_deletions])
def test_the_model_detects_a_forgotten_deletion(monkeypatch, mutant):
    mutant(monkeypatch)
    with pytest.raises(AssertionError, match="a watch missed a change"):
        sum(map(compare_with_the_model, range(6)), Counter())


@pytest.fixture
def node():
    """A node with a quiet prefix of several keys, which last changed at revision `since`."""
    node = Node()
    for key in KEYS[:6]:
        node.since = node.do(Op.SET, key, b"")
    node.evict()
    return node


def test_a_prefix_stays_quiet_through_several_restarts_and_only_two_summaries_are_kept(node):
    for _ in range(3):
        node.snapshot()
        node.restart()
        assert resumed(node.machine, node.since, *QUIET).changes == []
        node.evict()
    assert node.summaries() == [f"/data/{index:016d}.deletions" for index in sorted(node.scene.files())]


def test_the_summary_of_another_snapshot_is_ignored_but_an_existing_key_needs_none(node):
    node.snapshot()
    node.do(Op.DELETE, KEYS[0])
    node.evict()
    node.snapshot()
    node.scene.disk.rename(*node.summaries())
    node.restart()
    assert resumed(node.machine, node.since, *QUIET) is None
    assert resumed(node.machine, node.since, *one(KEYS[1])).changes == []


@pytest.mark.parametrize("difference", [None, "history", "state", "cluster"])
def test_a_summary_with_the_same_index_counts_only_for_an_identical_snapshot(monkeypatch, difference):
    def with_snapshot(saved_weight, value, cluster_id):
        monkeypatch.setattr(history, "SAVED_WEIGHT", saved_weight)
        node = Node(cluster_id)
        node.since = node.do(Op.SET, KEYS[0], value)
        node.evict()
        node.snapshot()
        return node

    node = with_snapshot(2_000, b"a", 7)
    other = with_snapshot(
        4_000 if difference == "history" else 2_000,
        b"b" if difference == "state" else b"a",
        8 if difference == "cluster" else 7,
    )
    (path,) = node.summaries()
    disk = node.scene.disk
    with closing_file(disk, disk.create(path)) as handle:
        disk.write(handle, 0, [read_file(other.scene.disk, path)])
    node.restart()
    assert (resumed(node.machine, node.since, *QUIET) is None) == bool(difference)


@pytest.mark.parametrize(
    ("operation", "code"), [("create", errno.ENOSPC), ("write", errno.ENOSPC), ("open", errno.EACCES)]
)
def test_a_snapshot_is_usable_without_its_summary(node, operation, code):
    node.scene.disk.fail(operation, OSError(code, "failed"), ".deletions")
    node.snapshot()
    revision = node.machine.revision
    node.restart()
    assert node.machine.revision == revision
    assert resumed(node.machine, node.since, *QUIET) is None


def watch(token, since, keys=QUIET):
    return token, encode_query(Query.WATCH, since, *keys)


def results(node):
    return {token: decode_result(body) for token, _, body in node.scene.responses() if body}


@pytest.fixture
def suspended(node, monkeypatch):
    """A node that has begun to check the range of watch 1."""
    monkeypatch.setattr("zraft.actors.applier.watches.MAX_GROUPS", 1)
    node.scene.responses()
    node.scene.say(Watch((watch(1, node.since),)))
    node.scene.wake()  # its first step has only shown that it is slow
    assert node.scene.applier.watches._suspended
    return node


def test_entries_are_applied_while_a_range_is_checked(suspended):
    changed = suspended.do(Op.SET, KEYS[0], b"new")
    assert results(suspended) == {}
    suspended.scene.deliver()
    code, changes, _ = results(suspended)[1]
    assert (code, [change[:3] for change in changes]) == (ResultCode.OK, [(KEYS[0], b"new", changed)])


def test_a_check_starts_again_if_a_snapshot_replaces_the_state(suspended):
    suspended.scene.applier.watches.recheck_all()
    assert not suspended.scene.applier.watches._suspended
    suspended.scene.deliver()
    assert results(suspended) == {1: (ResultCode.OK, (), suspended.machine.revision)}


@pytest.mark.parametrize("message", [CancelReads((1,)), Watch((), leader="")], ids=["canceled", "dismissed"])
def test_a_check_ends_with_its_request(suspended, message):
    suspended.scene.say(message)
    assert not leftovers(
        suspended.scene.applier.watches, Watches(), ("*._seen", "*._compacted", "*._serial", "*._feeds_kept_until_ms")
    )


def test_a_live_watch_does_not_wait_for_the_checks_of_its_connection_which_end_one_by_one(node):
    watches, machine = Watches(step_keys=1), node.machine
    watches.add([watch(99, machine.revision, RANGES[1])])
    assert watches.respond(machine, 0) == []
    changed = node.do(Op.SET, KEYS[0], b"new")
    node.do(Op.SET, KEYS[6], b"new")
    watches.add([watch(token, node.since, (b"a/", b"a0%d" % token)) for token in range(1, 41)])
    calls = [{token: decode_result(body)[1] for token, _, body in watches.respond(machine, 0)} for _ in range(9)]
    assert 99 in calls[0] and 0 < len(calls[0]) - 1 < 20
    del calls[0][99]
    ended = [(token, change[2]) for call in calls for token, (change,) in call.items()]
    assert ended == [(token, changed) for token in range(1, 41)]
