"""The parts of a replicated object that need no client: stored formats, the user's class, and the replica."""

from dataclasses import dataclass, field
from hashlib import sha256

import pytest

from tests.unit.recipes.journal import Journal
from tests.wording import facts
from zraft.recipes import Diverged, VersionMismatch, command, query
from zraft.recipes.replicated.machine.basic_values import pack
from zraft.recipes.replicated.machine.model import Model
from zraft.recipes.replicated.machine.records import Checksum, CommandEntry, Manifest, digest
from zraft.recipes.replicated.machine.replica import RECENT_HASHES, CallFailure, Reading, Replica
from zraft.recipes.replicated.store.layout import Layout, head_value

KIB = 1024


def new_replica(cls=Journal, checkpoint_every=1000, **models):
    model = Model(cls)
    manifest = Manifest(checkpoint_every, 4, model.version, state_hash=digest(model.encode(cls())))
    return Replica({model.version: model} | {each.version: Model(each) for each in models.values()}, manifest, b"")


def apply(replica, *calls, upgrade_to=0):
    encoded = [pack([name, list(arguments), {}]) for name, *arguments in calls]
    entry = CommandEntry(replica.position, replica.running_hash, encoded, upgrade_to)
    return apply_stored(replica, entry.encode(), 100 + replica.position)


def apply_stored(replica, data, revision):
    return replica.apply(CommandEntry.decode(data), len(data), revision)


def checkpoint_positions(replica, entries):
    positions = []
    for calls in entries:
        apply(replica, *calls)
        if replica.checkpoint:
            positions.append(replica.checkpoint.manifest.position)
            replica.checkpoint = None
    return positions


# ---- stored data ---------------------------------------------------------------------------------------------------


def test_the_stored_formats_do_not_change():
    numbers = b"".join(number.to_bytes(8, "big") for number in (5, 6, 7, 0, 0, 0, 0))
    manifest = Manifest(5, 6, 7, state_hash=b"s" * 16)
    assert manifest.encode() == b"\x01" + numbers + b"s" * 16 + bytes(16)
    assert Manifest.decode(manifest.encode()) == manifest
    assert CommandEntry(1, b"h", [b"c"]).encode() == pack([1, b"h", [b"c"], 0])
    assert (head_value(12), digest(b"x")) == (b"0000000012", sha256(b"x").digest()[:16])
    keys = Layout(b"j")
    assert [keys.head, keys.log, keys.request, keys.manifest, keys.diverged] == [
        b"j/live/" + name for name in (b"head", b"log/", b"request", b"manifest", b"diverged")
    ]
    assert [keys.claim, keys.ids, keys.remainder] == [b"j/claim", b"j/ids", b"j/reserve/-"]
    assert keys.chunk(1, 23) == b"j/chunks/1/00000023"


def test_a_manifest_of_another_format_is_rejected():
    data = Manifest(5, 6, 7).encode()
    for other in (b"", b"\0" + data[1:], b"\4" + data[1:], data[:-1], data + b"\0"):
        with pytest.raises(VersionMismatch):
            Manifest.decode(other)


def test_the_running_hash_covers_results_exception_types_and_checkpoints():
    """Replicas of different releases compare it."""
    replica = new_replica()
    apply(replica, ("add", "a"), ("drop", 2), ("drop", 0))
    expected = digest(bytes(16) + pack(1) + b"\xc1IndexError" + pack(None))
    assert replica.running_hash == expected
    apply_stored(replica, b"", 200)
    data = pack({"items": pack([])})
    expected = digest(digest(expected) + digest(data))
    assert replica.checkpoint == (Manifest(1000, 4, 1, 2, 200, 0, len(data), digest(data), expected), data, True)


@pytest.mark.parametrize(("size", "chunks"), [(0, 0), (1, 1), (6, 1), (7, 2), (12, 2), (13, 3)])
@pytest.mark.parametrize(("slot", "other"), [(0, 1), (1, 0)])
def test_the_spare_slot_has_one_more_chunk_than_the_state(size, chunks, slot, other):
    manifest = Manifest(1, 6, 1, slot=slot, size=size)
    assert (manifest.chunks, manifest.spare.chunks, manifest.spare.slot) == (chunks, chunks + 1, other)
    assert type(manifest.chunks) is int


@pytest.mark.parametrize(("chunk_bytes", "step"), [(1, 16), (32 * KIB, 16), (32 * KIB + 1, 15), (512 * KIB, 1)])
def test_a_transaction_writes_at_most_16_chunks_and_512_kib(chunk_bytes, step):
    numbers = list(range(3, 40))
    groups = Manifest(1, chunk_bytes, 1).groups(3, 40)
    assert list(map(list, groups)) == [numbers[at : at + step] for at in range(0, len(numbers), step)]


@pytest.mark.parametrize(
    ("checkpoint_every", "size", "entries"), [(5, 0, 16_000), (1001, 0, 16_016), (5, 3001 * KIB - 1, 48_000)]
)
def test_the_log_may_grow_for_sixteen_checkpoint_intervals(checkpoint_every, size, entries):
    assert Manifest(checkpoint_every, 1, 1, position=1234, size=size).max_position == 1234 + entries


# ---- the replica ---------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("calls", "interval"), [(1, 6), (7, 6), (8, 3), (15, 3), (16, 2), (24, 2), (40, 1)])
def test_eight_batched_calls_count_as_one_more_entry(calls, interval):
    positions = checkpoint_positions(new_replica(checkpoint_every=6), [[("drop", 0)] * calls] * 12)
    assert positions == list(range(interval, 13, interval))


def padded(size):
    """Return an entry of this size, without effect. Each entry counts as 256 bytes more."""
    entries = (CommandEntry(-1, b"", [pack(["ignore", [bytes(size - cut)], {}])]).encode() for cut in range(15, 40))
    return next(entry for entry in entries if len(entry) == size)


class Padded(Journal):
    @command
    def ignore(self, padding):
        pass


@pytest.mark.parametrize(
    ("checkpoint_every", "state_bytes", "due_bytes"),
    [(1000, 0, 1024 * KIB), (1, 8003, 2000), (1000, 5000 * KIB, 1250 * KIB)],
)
@pytest.mark.parametrize("missing", [-1, 0, 1])
def test_a_checkpoint_is_due_after_1_mib_and_a_quarter_of_the_state(checkpoint_every, state_bytes, due_bytes, missing):
    model = Model(Padded)
    manifest = Manifest(checkpoint_every, 4, 1, position=1, size=state_bytes)
    replica = Replica({1: model}, manifest, model.encode(Padded()))
    apply_stored(replica, padded(501), 1)
    assert replica.checkpoint is None
    apply_stored(replica, padded(due_bytes - 501 - 2 * 256 - missing), 2)
    assert (replica.checkpoint is None) == (missing > 0)
    assert not (replica.checkpoint and replica.checkpoint.is_requested)


def test_only_recent_checkpoints_are_verified():
    replica, manifests = new_replica(checkpoint_every=4), {}
    for number in range(RECENT_HASHES + 4):
        apply(replica, ("drop", 0) if number > 12 else ("add", number))
        if replica.checkpoint:
            manifests[replica.checkpoint.manifest.position] = replica.checkpoint.manifest
    for position in (0, 4, replica.position + 1):
        replica.verify(manifests[8]._replace(position=position))
    for position in (8, 12, replica.position):
        replica.verify(manifests[position]._replace(running_hash=b"other"))
        with pytest.raises(Diverged):
            replica.verify(manifests[position]._replace(state_hash=manifests[4].state_hash))
        with pytest.raises(Diverged):  # this replica has taken none there
            replica.verify(manifests[position]._replace(position=position - 1))
    assert len(replica._checkpoints) <= RECENT_HASHES // 4


def test_only_a_lenient_reading_accepts_another_running_hash_and_adopts_it():
    entry = CommandEntry(0, b"other", [pack(["drop", [0], {}])]).encode()
    for reading in (Reading.EXACT, Reading.AS_RELEASED):
        (replica := new_replica()).reading = reading
        with pytest.raises(Diverged):
            apply_stored(replica, entry, 1)
    apply_stored(replica := new_replica(), entry, 1)
    assert replica.running_hash == (adopted := digest(b"other" + pack(None)))
    apply_stored(replica, entry, 2)  # its sender had not seen the previous entry
    assert replica.running_hash == digest(adopted + pack(None))


def test_a_checksum_begins_with_the_fields_of_earlier_releases():
    apply(replica := new_replica(), ("add", "a"))
    state = digest(pack({"items": pack(["a"])}))
    released = (1).to_bytes(8) + digest(replica.running_hash + state)
    assert replica.checksum().encode() == released + bytes(8) + state
    assert Checksum.decode(released).confirms(replica.checksum())
    assert not Checksum.decode(released).confirms(replica.checksum()._replace(value=b"other"))


@pytest.mark.parametrize("state_hash", [bytes(16), b"\xff" * 16])
def test_a_class_with_another_initial_state_is_rejected(state_hash):
    with pytest.raises(VersionMismatch):
        Replica({1: Model(Journal)}, Manifest(1, 1, 1, state_hash=state_hash), b"")


def test_a_new_object_keeps_a_look_alike_of_the_tuple_mark_in_a_default():
    @dataclass
    class Chunks:
        chunks: list = field(default_factory=lambda: [(0, b""), (1, b"a")])

    assert new_replica(Chunks).state.chunks == [(0, b""), (1, b"a")]


@pytest.mark.parametrize(("version", "advice"), [(1, "previous"), (3, "previous"), (5, "deploy")])
def test_a_missing_class_version_names_the_remedy(version, advice):
    with pytest.raises(VersionMismatch, match=advice):
        Replica({2: Model(Journal), 4: Model(Journal)}, Manifest(1, 1, version), b"")


@pytest.mark.parametrize("error", [ValueError, MemoryError])
def test_only_a_local_failure_of_a_checkpoint_is_fatal(error):
    class Failing(Journal):
        def snapshot(self):
            if self.items:
                raise error
            return self.items

        @classmethod
        def restore(cls, data):
            return cls(data)

    replica = new_replica(Failing, checkpoint_every=1)
    if error is MemoryError:
        with pytest.raises(CallFailure, match=facts("checkpoint ... position 1 ... MemoryError")):
            apply(replica, ("add", 1))
    else:
        apply(replica, ("add", 1))
        assert (replica.checkpoint, type(replica.checkpoint_error)) == (None, ValueError)
        apply(replica, ("drop", 1))
        assert (replica.checkpoint.data, replica.checkpoint_error) == (pack([]), None)


# ---- the user's class ----------------------------------------------------------------------------------------------


async def coroutine(self):
    pass


def generator(self):
    yield


async def async_generator(self):
    yield


@pytest.mark.parametrize("mark", [command, query])
@pytest.mark.parametrize("method", [coroutine, generator, async_generator, staticmethod(len), property(len)])
def test_only_regular_methods_can_be_marked(mark, method):
    with pytest.raises(TypeError):
        mark(method)


def test_commands_and_queries_are_told_apart():
    model = Model(Journal)
    assert (model.version, set(model.commands), set(model.queries)) == (1, {"add", "drop"}, {"read"})


@pytest.mark.parametrize("version", [-1, 0, 2**32, 2**32 + 1, True, 1.0, "1"])
def test_an_invalid_class_version_is_rejected(version):
    assert Model(type("Last", (Journal,), {"version": 2**32 - 1})).version == 2**32 - 1
    with pytest.raises(TypeError, match="version"):
        Model(type("Invalid", (Journal,), {"version": version}))


@pytest.mark.parametrize(
    "cls",
    [
        Journal(),
        type("Plain", (), {}),
        type("WithoutRestore", (), {"snapshot": lambda self: None}),
        type("WithCommand", (), {"snapshot": lambda self: None, "restore": command(lambda self: None)}),
    ],
)
def test_a_class_without_an_encoding_is_rejected(cls):
    with pytest.raises(TypeError):
        Model(cls)


def test_the_state_must_have_exactly_the_declared_fields():
    model, state = Model(Journal), Journal()
    state.first = state.second = 1
    with pytest.raises(TypeError, match=r"Journal\.first"):
        model.encode(state)
    for fields in ([], ["other"], ["items", "other"]):
        with pytest.raises(TypeError):
            model.decode(pack(dict.fromkeys(fields, pack([]))))


def test_post_init_does_not_run_on_a_restored_state():
    @dataclass(frozen=True, slots=True)
    class Counted:
        count: int = 0

        def __post_init__(self):
            object.__setattr__(self, "count", self.count + 1)

    assert new_replica(Counted).state.count == 1


def test_a_migration_must_return_the_new_class():
    class Forgetful(Journal):
        version = 2
        migrate = classmethod(lambda cls, old: old)

    with pytest.raises(TypeError, match="migrate"):
        apply(new_replica(new=Forgetful), upgrade_to=2)
