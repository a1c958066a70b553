"""What the audit log says about administrative requests and denials. It never contains stored values."""

from __future__ import annotations

import json
import logging

from zraft.protocol.codec import ResultCode, decode_result
from zraft.protocol.kinds import RequestKind
from zraft.protocol.rejections import classify
from zraft.protocol.wire.clients import ResponseStatus, split_condition

_SHOWN_BYTES = 500

log = logging.getLogger(__name__)


def log_administration(name: str, address: str, kind: RequestKind, body: bytes) -> None:
    """Log an authorized administrative request. A backup is logged once, not for each chunk."""
    if not (kind is RequestKind.SNAPSHOT and _is_later_chunk(body)):
        arguments = body[:_SHOWN_BYTES].decode(errors="replace")
        log.info("audit: %s at %s requested %s: %r", name, address, kind.audit, arguments)


def log_compaction(name: str, address: str, revision: int) -> None:
    log.info("audit: %s at %s requested history compaction: revision %d", name, address, revision)


def denials_in(status: int, body: bytes, may_be_batch: bool) -> tuple[list[str], bool]:
    """Return the denial messages in a state machine's response, and whether it denies the request as a whole."""
    if status not in (ResponseStatus.OK, ResponseStatus.IN_TERM):
        return [], False
    result = decode_result(split_condition(body)[1] if status == ResponseStatus.IN_TERM else body)
    is_batch = may_be_batch and len(result) == 2 and type(result[1]) is tuple
    results = map(decode_result, result[1]) if is_batch else [result]
    errors = [each[1] for each in results if each[0] == ResultCode.BAD_COMMAND]
    denials = [text for text in errors if classify(text).is_denial]
    return denials, bool(denials) and not is_batch


def _is_later_chunk(body: bytes) -> bool:
    try:
        return bool(json.loads(body)["offset"])
    except (ValueError, KeyError, TypeError, RecursionError):
        return False
