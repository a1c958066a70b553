"""The pages of ranges, which their callers decode.

The core handles all responses that have arrived before any caller runs. If it decoded them, the entries of all of them
would exist at once, outgrow the CPU's caches, and survive enough garbage collections to cause full ones.

Its gain: `benchmarks/fast_paths.py --paths deferred-pages`.
"""

from copy import copy
from typing import Any

from zraft.client.core.request_types import Request, failure
from zraft.protocol.codec import CodecError, ResultCode, decode_result
from zraft.protocol.wire.values import WireError

MIN_DEFERRED_BYTES = 512

MALFORMED = (CodecError, WireError, LookupError, TypeError, ValueError, RecursionError)
"""What the decoding or the conversion of a malformed response raises."""

_OK_PREFIXES = frozenset(bytes((0x90 + length, ResultCode.OK)) for length in range(1, 16))  # msgpack's short arrays


def can_defer(body: bytes) -> bool:
    """Whether a page is worth deferring, and is not an error, which the core must handle."""
    return len(body) >= MIN_DEFERRED_BYTES and body[:2] in _OK_PREFIXES


def malformed(endpoint: str, error: Exception) -> str:
    return f"{endpoint} sent a malformed response ({error})"


class DeferredResult:
    """The value with which the core may complete a call that has `may_defer` set. Any thread may decode it."""

    __slots__ = ("_decoded", "_source", "body", "endpoint", "is_shared", "request")

    def __init__(self, source: DeferredResults, request: Request, endpoint: str, body: bytes) -> None:
        self._source = source
        self.request, self.endpoint, self.body = request, endpoint, body
        self.is_shared = False
        self._decoded: Any = None

    def decode(self) -> Any:
        """Return a list that belongs to the caller. Raises `Unavailable` if the response is malformed."""
        if self._source.latest is self:
            self._source.latest = None  # or an idle client would keep the page in memory
        if self._decoded is None:
            try:
                decoded = self.request.convert(decode_result(self.body))
            except MALFORMED as error:
                raise failure(self.request, malformed(self.endpoint, error), may_be_applied=False) from None
            if not self.is_shared:
                return decoded
            self._decoded = decoded
        return copy(self._decoded)


class DeferredResults:
    """Gives consecutive responses with the same bytes one `DeferredResult`, so that their callers share the entries."""

    def __init__(self) -> None:
        self.latest: DeferredResult | None = None

    def of(self, request: Request, endpoint: str, body: bytes) -> DeferredResult:
        result = self.latest
        if result is not None and result.body == body and result.request.convert is request.convert:
            result.is_shared = True
        else:
            result = self.latest = DeferredResult(self, request, endpoint, body)
        return result
