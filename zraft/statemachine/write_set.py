"""What the commands of one log entry change, worked out before anything is changed."""

from __future__ import annotations

from collections.abc import Sequence
from operator import itemgetter
from typing import NamedTuple

from zraft.statemachine.capacity import Capacity
from zraft.statemachine.contents import Contents
from zraft.statemachine.leases import Lease
from zraft.statemachine.limits import MAX_BATCH_COMMANDS, MAX_CHANGED_BYTES, MAX_CHANGED_KEYS, MAX_KEY_BYTES
from zraft.statemachine.record import begin_digest, fields_of, lease_of, make_record, pack_head
from zraft.statemachine.view import View

_from_bytes = int.from_bytes
_new = tuple.__new__  # of a NamedTuple, quicker than its own
_FULL_CAPACITY = Capacity()  # never changed: commands take from a copy


class Step(NamedTuple):
    """Changes of keys, one after the other. `replaced`: the records before (None: the key was absent); `records`: those
    after (b"": the key is deleted). Each change has a revision of its own, from `first` to `last`, or all share one."""

    first: int
    last: int
    keys: Sequence[bytes]
    replaced: Sequence[bytes | None]
    records: Sequence[bytes]


class WriteSet(View):
    """The effect of one log entry. Each command sees what those before it do; the contents stay as they are.

    It begins with what changes by the time alone: leases end that have expired.

    - `index`, `now_ms`: of the entry;
    - `records`: the new record of each changed key; None: the key is deleted;
    - `created_keys`: those of them that are absent in the contents; some may be deleted again;
    - `has_deleted`: whether any key is deleted on the way;
    - `steps`: the changes in their order;
    - `digest_change`: the difference that they make to the sum of digests;
    - `revision`: the store's revision after them;
    - `leases`: those that are new, renewed or ended (None); `has_leased`: whether a changed key has or had a lease;
    - `oldest`: the oldest revision that may be read after them; `last_id`: the latest id that was assigned;
    - `capacity`: how much more the transactions of this entry may do; None: nothing.
    """

    __slots__ = (
        "capacity", "created_keys", "digest_change", "has_deleted", "has_leased", "index",
        "last_id", "leases", "now_ms", "oldest", "revision", "steps",
    )  # fmt: skip

    def __init__(self, contents: Contents, index: int, now_ms: int) -> None:
        # As View.__init__, without a call: there is a write set for each entry.
        self._contents = contents
        self.records: dict[bytes, bytes | None] = {}
        self.index = index
        self.now_ms = now_ms
        self.created_keys: list[bytes] = []
        self.steps: list[Step] = []
        self.has_deleted = self.has_leased = False
        self.digest_change = 0
        self.revision = contents.revision
        self.oldest = contents.oldest
        self.last_id = contents.last_id
        self.leases: dict[int, Lease | None] = {}
        self.capacity: Capacity | None = _FULL_CAPACITY
        if contents.leases.by_id:
            self._end_due_leases()

    def set_all(self, keys: Sequence[bytes], values: Sequence[bytes]) -> None:
        """Give each key its value, and no lease, one after the other. An equal value is a change like any other."""
        records = self.records
        revision, digest_change = self.revision, self.digest_change
        replaced = look_up(self._contents.records, keys)
        changed_before: list[bytes | None] | None = None
        made: list[bytes] = []
        for key, value, old in zip(keys, values, replaced, strict=True):
            revision += 1
            if key in records:
                if changed_before is None:
                    changed_before = list(replaced)
                old = changed_before[len(made)] = records[key]
            if old is None:
                create_revision, version = revision, 1
            else:
                digest, key_bytes, create_revision, _, version = fields_of(old)
                version += 1
                digest_change -= digest
                if key_bytes > MAX_KEY_BYTES:
                    self.has_leased = True
            head = pack_head(len(key), create_revision, revision, version)  # as make_record
            hasher = begin_digest()
            hasher.update(head + key + value)
            digest_bytes = hasher.digest()
            if old is None and key not in records:
                self.created_keys.append(key)
            records[key] = record = digest_bytes + head + value
            made.append(record)
            digest_change += _from_bytes(digest_bytes, "little")
        step = (self.revision + 1, revision, keys, changed_before or replaced, tuple(made))
        self.steps.append(_new(Step, step))
        self.revision, self.digest_change = revision, digest_change

    # --- leases

    def find_lease(self, lease_id: int) -> Lease | None:
        """Return the lease; None if there is none, or if it has expired and only its keys are still there."""
        lease = self.leases[lease_id] if lease_id in self.leases else self._contents.leases.by_id.get(lease_id)
        return None if lease is None or lease.expires_ms <= self.now_ms else lease

    def has_lease(self, lease_id: int) -> bool:
        """Whether a lease has this id, expired or not."""
        return (self.leases if lease_id in self.leases else self._contents.leases.by_id).get(lease_id) is not None

    def new_lease_id(self) -> int:
        """Return an id that no lease has or had."""
        lease_id = self.last_id + 1 if self.last_id else self.index * MAX_BATCH_COMMANDS
        while lease_id in self.leases or lease_id in self._contents.leases.by_id:
            lease_id += 1
        if self.last_id:
            self.last_id = lease_id
        return lease_id

    def keys_of_lease(self, lease_id: int) -> list[bytes]:
        """Return the keys that belong to a lease, in order."""
        keys = self._contents.leases.keys_of(lease_id).keys
        added = [key for key, record in self.records.items() if record is not None and lease_of(record) == lease_id]
        return sorted(keys.difference(self.records).union(added))

    def is_lease_full(self, lease_id: int) -> bool:
        """Whether a lease has more keys than one entry may change."""
        leased = self._contents.leases.keys_of(lease_id)
        count, size_bytes = len(leased.keys), leased.size_bytes
        for key, record in self.records.items():
            old = self._contents.records.get(key)
            if old is not None and lease_of(old) == lease_id:
                count -= 1
                size_bytes -= len(key) + len(old)
            if record is not None and lease_of(record) == lease_id:
                count += 1
                size_bytes += len(key) + len(record)
        return count > MAX_CHANGED_KEYS or size_bytes > MAX_CHANGED_BYTES

    def end_lease(self, lease_id: int, capacity: Capacity | None) -> None:
        """End a lease, and delete its keys in one revision. `capacity`: as in `Together`."""
        with Together(self, capacity) as changes:
            for key in self.keys_of_lease(lease_id):
                changes.delete(key)
        self.leases[lease_id] = None

    def _end_due_leases(self) -> None:
        """End all leases that have expired, each in a revision of its own. If they have very many keys, some wait for
        the next entry."""
        left = MAX_CHANGED_KEYS
        for lease_id in self._contents.leases.due(self.now_ms):
            left -= 1 + len(self._contents.leases.keys_of(lease_id).keys)
            if left < 0 and self.leases:
                return
            self.end_lease(lease_id, None)


class Together:
    """Changes that share one revision, in a `with` block: all are made at its end, or none if it raises.

    `capacity`: what they are taken from; None: they have no limit."""

    def __init__(self, writes: WriteSet, capacity: Capacity | None = None) -> None:
        self._writes = writes
        self._capacity = capacity
        self._revision = writes.revision + 1
        self._keys: list[bytes] = []
        self._replaced: list[bytes | None] = []
        self._records: list[bytes] = []
        # To undo them: what the write set had for these keys, if it had anything.
        self._before: dict[bytes, bytes | None] = {}
        self._created, self._digest_change = len(writes.created_keys), writes.digest_change

    def __enter__(self) -> Together:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: object, traceback: object) -> None:
        if kind is None:
            self._finish()
        else:
            self._undo()

    def put(self, key: bytes, value: bytes, lease: int) -> None:
        """Give `key` this value and lease (0: none)."""
        old = self._writes.find(key)
        create_revision, version = self._revision, 1
        if old is not None:
            _, _, create_revision, _, version = fields_of(old)
            version += 1
        self._change(key, old, make_record(key, value, create_revision, self._revision, version, lease))

    def delete(self, key: bytes) -> bytes | None:
        """Remove `key`. Return its record, or None if it is absent: then nothing changes."""
        old = self._writes.find(key)
        if old is not None:
            self._change(key, old, b"")
        return old

    def _change(self, key: bytes, old: bytes | None, new: bytes) -> None:
        writes = self._writes
        if self._capacity is not None:
            self._capacity.change(len(key) + len(old or b"") + len(new))
        if key in writes.records:
            self._before[key] = writes.records[key]
        elif old is None:
            writes.created_keys.append(key)
        self._keys.append(key)
        self._replaced.append(old)
        self._records.append(new)
        if old is not None:
            writes.digest_change -= fields_of(old)[0]
            writes.has_leased = writes.has_leased or lease_of(old) != 0
        if new:
            writes.digest_change += fields_of(new)[0]
            writes.has_leased = writes.has_leased or lease_of(new) != 0
        else:
            writes.has_deleted = True
        writes.records[key] = new or None

    def _finish(self) -> None:
        if self._keys:  # otherwise the revision stays as it is
            writes = self._writes
            writes.revision = self._revision
            changes = tuple(self._keys), tuple(self._replaced), tuple(self._records)
            writes.steps.append(Step(self._revision, self._revision, *changes))

    def _undo(self) -> None:
        writes = self._writes
        for key in self._keys:  # each was changed once
            if key in self._before:
                writes.records[key] = self._before[key]
            else:
                del writes.records[key]
        del writes.created_keys[self._created :]
        writes.digest_change = self._digest_change


def look_up(records: dict[bytes, bytes], keys: Sequence[bytes]) -> Sequence[bytes | None]:
    """Return the records of these keys, at least one; None for each that is absent.

    All at once, before anything else is done with them: in a large state each look at a key waits for memory, and the
    processor waits for several at a time only if there is little to do between them."""
    try:
        return itemgetter(*keys)(records) if len(keys) > 1 else (records[keys[0]],)
    except KeyError:
        return list(map(records.get, keys))
