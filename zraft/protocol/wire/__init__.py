"""Message serialization. Commands and queries are encoded separately, in `zraft.protocol.codec`.

This package re-exports what clients need. Only nodes import `zraft.protocol.wire.peers` and `zraft.bus.encoding`.
"""

from zraft.protocol.wire.clients import (
    CLIENT_VERSION,
    KINDS_WITH_RESULT,
    KINDS_WITHOUT_EFFECT,
    MAX_REQUESTS_PER_FRAME,
    WATCH_MS,
    Condition,
    ReplyFrame,
    ReplyStatus,
    RequestKind,
    Statement,
    cluster_text,
    pack_chunk,
    pack_condition,
    pack_replies,
    pack_requests,
    pack_statement,
    split_condition,
    unpack_chunk,
    unpack_replies,
    unpack_requests,
    unpack_statement,
)
from zraft.protocol.wire.values import MAX_ARRAY, MAX_FRAME_BYTES, WireError
