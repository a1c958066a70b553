"""The limits that follow from the size of a volume."""

import pytest

from zraft.protocol.limits import MAX_LARGE_VALUE_BYTES
from zraft.statemachine.history import SAVED_REPLACED_BYTES
from zraft.statemachine.quota import reserve_bytes
from zraft.storage.log.wal import SEGMENT_BYTES
from zraft.storage.volume import MIB, Volume

GIB = 1024 * MIB


@pytest.mark.parametrize("size_bytes", [128 * MIB, 500 * MIB, GIB, 10 * GIB, 4_000 * GIB])
def test_the_worst_case_fits(size_bytes):
    volume = Volume(size_bytes)
    history_bytes = volume.history_bytes + MAX_LARGE_VALUE_BYTES + SAVED_REPLACED_BYTES
    snapshot_bytes = volume.quota_bytes + reserve_bytes(volume.quota_bytes) + history_bytes
    log_bytes = 2 * 3 * volume.interval_bytes  # a segment may be only half full
    assert 4 * snapshot_bytes + log_bytes + 3 * volume.segment_bytes(SEGMENT_BYTES) < 0.95 * size_bytes


def test_a_tiny_volume_still_has_a_quota_and_one_without_a_size_has_none():
    assert [Volume(size).quota_bytes for size in (1, 40 * MIB, 0)] == [MIB, MIB, 0]
    assert [Volume(size).segment_bytes(SEGMENT_BYTES) for size in (1, GIB, 0)] == [MIB // 4, *2 * [SEGMENT_BYTES]]


def test_a_large_shared_volume_needs_little_free_space():
    assert Volume(2_000 * GIB).needed_bytes(100 * MIB) < GIB


def test_only_significant_growth_is_followed():
    volume = Volume(100 * GIB)
    assert [volume.grown_to(size * GIB).size_bytes // GIB for size in (0, 10, 101, 110)] == [100, 100, 100, 110]
