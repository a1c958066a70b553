"""The snapshot file format: it parses from reads of any size, and all corruption is detected."""

import struct
from zlib import crc32

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.wording import facts
from zraft.errors import ImpossibleState
from zraft.storage.errors import CorruptSnapshot, UnsupportedVersion
from zraft.storage.snapshots.format import (
    MAX_CHUNK_BYTES,
    MAX_CONFIG_BYTES,
    SnapshotEncoder,
    SnapshotHeader,
    SnapshotParser,
)

HEADER = SnapshotHeader(7, 3, b"members")
CHUNKS = [b"first chunk", b"", b"second", b"\xff" * 40]


def parts_of(header, chunks):
    """Return the beginning, each chunk and the end as bytes."""
    encoder = SnapshotEncoder(header)
    return [encoder.begin(), *(encoder.add(chunk) for chunk in chunks), encoder.finish()]


def encoded(header=HEADER, chunks=CHUNKS):
    return b"".join(parts_of(header, chunks))


def fed(data, step):
    parser = SnapshotParser()
    chunks = []
    for offset in range(0, len(data), step):
        chunks += parser.feed(data[offset : offset + step])
    return parser, chunks


@given(
    st.builds(SnapshotHeader, st.integers(1, 2**64 - 1), st.integers(0, 2**64 - 1), st.binary(max_size=50)),
    st.lists(st.binary(max_size=60), max_size=6),
    st.integers(1, 100),
)
def test_round_trip_with_any_read_size(header, chunks, step):
    parser, found = fed(encoded(header, chunks), step)
    assert (parser.header, found, parser.complete) == (header, chunks, True)


def test_bytes_are_pinned():
    """These bytes are on disks and travel between nodes. A change here is a new format version."""
    begin, chunk, end = parts_of(SnapshotHeader(258, 3, b"cfg"), [b"abc"])
    expected = b"zraftsnp" + struct.pack("<I", 1)
    crc = crc32(expected)
    expected += struct.pack("<I", crc)
    fields = struct.pack("<QQI", 258, 3, 3)
    crc = crc32(fields, crc)
    expected += fields + struct.pack("<I", crc)
    crc = crc32(b"cfg", crc)
    assert begin == expected + b"cfg" + struct.pack("<I", crc)
    after = crc32(struct.pack("<I", 3) + b"abc", crc)
    head = struct.pack("<II", 3, after)
    assert chunk == head + struct.pack("<I", crc32(head, crc)) + b"abc"
    last = struct.pack("<IQQ", 0xFFFFFFFF, 1, 3)
    assert end == last + struct.pack("<I", crc32(last, after))


def test_every_flipped_bit_is_detected():
    data = encoded()
    for bit in range(len(data) * 8):
        changed = bytearray(data)
        changed[bit // 8] ^= 1 << bit % 8
        with pytest.raises(CorruptSnapshot, match="^snapshot corrupt at byte [0-9]+: "):
            fed(bytes(changed), 17)


def test_trusting_parser_verifies_only_the_framing():
    parts = parts_of(HEADER, CHUNKS)
    parser = SnapshotParser(trusts_chunks=True)
    changed = b"".join(parts).replace(b"second", b"tenth!")
    assert [parser.feed(changed[offset : offset + 7]) for offset in range(0, len(changed), 7)][-1] == []
    assert (parser.header, parser.complete) == (HEADER, True)
    for wrong in (parts[:2] + parts[3:], [*parts[:3], parts[1], *parts[3:]], [*parts[:2], b"x", *parts[2:]]):
        with pytest.raises(CorruptSnapshot):
            SnapshotParser(trusts_chunks=True).feed(b"".join(wrong))


def test_corruption_is_detected_without_further_input():
    """A flipped bit in a length must not make the parser wait for megabytes that never come."""
    parts = parts_of(HEADER, CHUNKS)
    for number, part in enumerate(parts):
        for offset in range(len(part)):
            changed = bytearray(part)
            changed[offset] ^= 0x20
            parser = SnapshotParser()
            parser.feed(b"".join(parts[:number]))
            with pytest.raises(CorruptSnapshot):
                parser.feed(bytes(changed))


def test_truncated_snapshot_is_never_complete():
    data = encoded()
    for length in range(len(data)):
        parser, chunks = fed(data[:length], 9)
        assert not parser.complete
        assert chunks == CHUNKS[: len(chunks)]


def test_missing_duplicated_or_reordered_chunks_are_rejected():
    begin, one, two, three, four, end = parts_of(HEADER, CHUNKS)
    other = parts_of(HEADER._replace(term=4), CHUNKS)
    for parts in (
        [begin, two, three, four, end],
        [begin, one, two, three, end],
        [begin, one, one, two, three, four, end],
        [begin, one, three, two, four, end],
        [begin, one, two, three, end, four],
        [other[0], one, two, three, four, end],
        [begin, *other[1:]],
        [begin, end],
        [begin, begin, one, two, three, four, end],
    ):
        with pytest.raises(CorruptSnapshot):
            fed(b"".join(parts), 1000)


def test_trailing_data_is_rejected():
    with pytest.raises(CorruptSnapshot, match="data after the end"):
        fed(encoded() + b"\0", 1000)
    parser, _ = fed(encoded(), 1000)
    assert parser.feed(b"") == []
    with pytest.raises(CorruptSnapshot, match="data after the end"):
        parser.feed(b"x")


def test_other_files_are_rejected_at_their_first_byte():
    for data in (b"\0", b"zraftwal", b"{"):
        with pytest.raises(CorruptSnapshot, match="not a zraft snapshot file"):
            fed(data, 1)


def with_version(version):
    preamble = b"zraftsnp" + struct.pack("<I", version)
    return preamble + struct.pack("<I", crc32(preamble))


def test_unknown_version_is_not_reported_as_corruption():
    with pytest.raises(UnsupportedVersion, match=facts("version 2 ... 1")):
        SnapshotParser().feed(with_version(2))


def with_crc(data, seed):
    return data + struct.pack("<I", crc32(data, seed))


def crc_at_end(data):
    return int(struct.unpack("<I", data[-4:])[0])


def test_oversized_length_is_rejected_before_its_data_arrives():
    """The checksums are valid, but zraft never writes such lengths."""
    preamble = with_version(1)
    for index, config_bytes in ((1, MAX_CONFIG_BYTES + 1), (1, 2**32 - 1), (0, 3)):
        header = with_crc(struct.pack("<QQI", index, 1, config_bytes), crc_at_end(preamble))
        with pytest.raises(CorruptSnapshot, match=facts(f"index {index} ... {config_bytes} bytes ... membership")):
            fed(preamble + header, 1000)
    begin = SnapshotEncoder(HEADER).begin()
    for length in (MAX_CHUNK_BYTES + 1, 2**32 - 2):
        with pytest.raises(CorruptSnapshot, match=facts(f"chunk ... {length} ... limit")):
            fed(begin + with_crc(struct.pack("<II", length, 0), crc_at_end(begin)), 1000)


def test_largest_chunk_and_membership_pass():
    header = SnapshotHeader(1, 1, bytes(MAX_CONFIG_BYTES))
    parser, chunks = fed(encoded(header, [bytes(MAX_CHUNK_BYTES)]), 1 << 16)
    assert parser.complete
    assert parser.header == header
    assert [len(chunk) for chunk in chunks] == [MAX_CHUNK_BYTES]


def test_end_record_with_wrong_counts_is_rejected():
    parts = parts_of(HEADER, [b"abc"])
    seed = crc32(b"abc", crc32(struct.pack("<I", 3), crc_at_end(parts[0])))
    for count, total in ((2, 3), (1, 4), (0, 0)):
        end = with_crc(struct.pack("<IQQ", 0xFFFFFFFF, count, total), seed)
        with pytest.raises(CorruptSnapshot, match=rf"found 1 chunks \(3 bytes\), expected {count} \({total} bytes\)"):
            fed(parts[0] + parts[1] + end, 1000)


def test_encoding_an_invalid_header_or_chunk_is_a_programming_error():
    for header in (HEADER._replace(index=0), HEADER._replace(config=bytes(MAX_CONFIG_BYTES + 1))):
        with pytest.raises(ImpossibleState):
            SnapshotEncoder(header)
    with pytest.raises(ImpossibleState, match=f"bytes={MAX_CHUNK_BYTES + 1}"):
        SnapshotEncoder(HEADER).add(bytes(MAX_CHUNK_BYTES + 1))


def test_parser_buffers_only_the_incomplete_chunk():
    parser = SnapshotParser()
    encoder = SnapshotEncoder(HEADER)
    parser.feed(encoder.begin())
    for _ in range(100):
        part = encoder.add(bytes(10_000))
        parser.feed(part[:5_000])
        assert len(parser._buffer) <= 5_000
        parser.feed(part[5_000:])
        assert not parser._buffer
