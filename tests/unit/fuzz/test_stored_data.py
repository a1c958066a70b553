"""Mutated logs, snapshots and backups load or raise StorageError, also when their checksums are valid."""

import json
import struct
from contextlib import closing
from random import Random
from zlib import crc32

import pytest

from tests.unit.fuzz.mutation import NUMBERS, mutate, mutate_bytes, mutate_value
from tests.unit.memory_disk import MemoryDisk
from tests.unit.statemachine.driver import User, chunks_of
from tests.unit.statemachine.random_commands import Draw
from tests.unit.storage.wal_model import STORE_ID, contents_of, damaged, open_log
from zraft.errors import StorageError
from zraft.node.offline.backups import entries_in, read_backup
from zraft.protocol.levels import HIGHEST_LEVEL
from zraft.raft import Address, Membership
from zraft.storage import documents
from zraft.storage.disk import RealDisk
from zraft.storage.log import format as layout
from zraft.storage.log.format import Batch, HardState
from zraft.storage.snapshots.format import SnapshotEncoder, SnapshotHeader

SEGMENTS = ("/data/0000000000000001.wal", "/data/0000000000000002.wal")


def disk_with(batches):
    disk = MemoryDisk()
    with closing(open_log(disk)) as log:
        for index in range(1, batches + 1):
            log.append([Batch(index, 1, index, b"x" * 900)], HardState(index, "n1"))
        return disk, contents_of(log)


def read_log(disk):
    with closing(open_log(disk)) as log:
        return log.read(log.first_index, 1 << 20), log.marked(), log.term_runs()


@pytest.mark.slow
def test_a_damaged_log_is_rejected_or_intact_after_the_damage(fuzz):
    disk, contents = disk_with(6)

    def case(rng):
        path, offset = rng.choice(SEGMENTS), rng.choice((rng.randrange(80), layout.DATA_START + rng.randrange(4000)))
        data = mutate_bytes(rng, disk.names[path].view[offset : offset + 16])[:16]
        copy = damaged(disk, path, offset, data)
        if offset < layout.DATA_START and rng.random() < 0.5:
            copy = damaged(copy, path, layout.CHECKPOINT_START, bytes(100))
        with closing(open_log(copy)) as log:
            assert contents_of(log) == contents.with_base(log.base[0])
            assert log.damage or log.base == contents.base

    fuzz(case, 300, StorageError)


@pytest.mark.slow
def test_segment_headers_with_valid_checksums(fuzz):
    disk, _ = disk_with(6)

    def case(rng):
        path = rng.choice(SEGMENTS)
        fields = mutate_bytes(rng, disk.names[path].view[16:70])[:100].ljust(layout.HEADER_BYTES - 16, b"\0")
        read_log(damaged(disk, path, 12, struct.pack("<I", crc32(fields)) + fields))

    fuzz(case, 300, StorageError)


@pytest.mark.parametrize("length", [2**62, 2**64 - 1])
def test_a_stored_length_allocates_no_more_than_the_file_holds(tmp_path, length):
    (tmp_path / "segment").write_bytes(b"data")
    with open(tmp_path / "segment", "rb") as file:
        assert RealDisk().read(file.fileno(), 1, length) == b"ata"


@pytest.mark.slow
def test_log_records_with_valid_checksums(fuzz):
    disk, _ = disk_with(0)
    records = [
        (layout.Kind.HARD_STATE, struct.pack("<QH", 1, 2) + b"n1"),
        (layout.Kind.BATCH, struct.pack("<QQII", 1, 1, 2, 1) + b"data"),
        (layout.Kind.RESET, struct.pack("<QQ", 5, 1)),
        (layout.Kind.BATCH, struct.pack("<QQII", 6, 1, 1, 0) + b"data"),
    ]

    def case(rng):
        durable = rng.choice(NUMBERS) % 2**64 if rng.random() < 0.1 else layout.DATA_START
        encoder = layout.Encoder(layout.first_seed(STORE_ID), durable, 0, layout.identity_of(STORE_ID, 1))
        for kind, body in records:
            encoder._add(kind, mutate_bytes(rng, body)[:500] if rng.random() < 0.3 else body)
        read_log(damaged(disk, SEGMENTS[0], layout.DATA_START, b"".join(encoder.parts)))

    fuzz(case, 400, StorageError)


@pytest.mark.slow
def test_meta_files(fuzz):
    disk, _ = disk_with(1)
    original = bytes(disk.names["/data/meta"].view)

    def case(rng):
        fields = json.loads(original)
        del fields["crc32"]
        name = rng.choice(list(fields))
        fields[name] = mutate_value(rng, fields[name])
        repaired = json.dumps({**fields, "crc32": documents._checksum(fields)}).encode()
        data = rng.choice((repaired, mutate(rng, original)))
        with closing(open_log(damaged(disk, "/data/meta", 0, data.ljust(len(original))))) as log:
            log.append([Batch(2, 1, 1, bytes(4000))], None)  # the next segment's header repeats the IDs

    fuzz(case, 300, StorageError)


@pytest.mark.slow
@pytest.mark.parametrize("part", ["file", "membership", "chunk"])
def test_snapshots_and_backups(fuzz, tmp_path, part):
    user, draw = User(HIGHEST_LEVEL), Draw(Random(1), 0, 5)
    for _ in range(40):
        user.do(*draw.command())
    original = chunks_of(user.machine)
    nodes = {"n1": Address("tcp://127.0.0.1:7101", "tcp://127.0.0.1:7201")}
    members = Membership(7, nodes, target=("n1",), stores={"n1": 5}, level=HIGHEST_LEVEL, epoch=9).encode()

    def case(rng):
        chunks, at = list(original), rng.randrange(len(original))
        if part == "chunk":
            chunks[at] = mutate(rng, chunks[at])
        config = mutate(rng, members) if part == "membership" else members
        encoder = SnapshotEncoder(SnapshotHeader(user.machine.last_applied, 1, config))
        data = b"".join([encoder.begin(), *map(encoder.add, chunks), encoder.finish()])
        path = tmp_path / "backup"
        path.unlink(missing_ok=True)  # truncating a file makes ext4 flush it
        path.write_bytes(mutate_bytes(rng, data) if part == "file" and rng.random() < 0.95 else data)
        state, _ = read_backup(path, lambda done, total: None)
        assert list(entries_in(state.machine, b"")) == list(entries_in(user.machine, b""))
        assert chunks_of(state.machine)
        assert state.members.describe() and f"{state.members.cluster_id:016x}"

    fuzz(case, 400, StorageError)
