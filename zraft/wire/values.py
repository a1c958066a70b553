"""msgpack encoding, and decoding with size limits."""

from __future__ import annotations

from typing import Any

import msgpack

from zraft.errors import ZraftError

MAX_FRAME_BYTES = 8 * 1024 * 1024
MAX_ARRAY = 16 * 1024  # elements; a run of log entries has fewer (raft.log.MAX_RUN_BYTES)

Packer = msgpack.Packer  # not thread-safe, so callers create one per value
unpackb = msgpack.unpackb
new_tuple = tuple.__new__  # faster than NamedTuple._make, but does not check the number of fields


class WireError(ZraftError):
    """A frame is malformed."""


def unpack_value(frame: bytes) -> Any:
    """Decode one msgpack value, with tuples for arrays. Raises WireError for anything else."""
    try:
        # msgpack allocates memory for as many elements as an array claims to have, at each level of nesting.
        return unpackb(frame, use_list=False, raw=False, max_array_len=MAX_ARRAY, max_map_len=0, max_ext_len=0)
    except Exception as error:  # msgpack raises half a dozen unrelated classes for bad input
        raise WireError(f"not msgpack: {type(error).__name__}") from None
