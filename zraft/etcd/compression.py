"""Decompresses requests. The size limits apply to the result."""

from __future__ import annotations

import zlib

from zraft.etcd.errors import Code, EtcdError, invalid

ENCODINGS = ("gzip", "deflate")


def decompress(data: bytes, encoding: str, limit: int) -> bytes:
    """Return at most `limit` bytes, without ever allocating much more. Raises `EtcdError`."""
    if encoding not in ENCODINGS:
        raise EtcdError(Code.UNIMPLEMENTED, f"zraft-etcd does not support the compression {encoding!r}: use gzip")
    stream = zlib.decompressobj(_window_bits(data, encoding))
    try:
        result = stream.decompress(data, limit + 1)
    except zlib.error as error:
        raise invalid(f"the request is not valid {encoding} data: {error}") from None
    if len(result) > limit:
        text = f"grpc: received message after decompression larger than max ({limit} bytes)"
        raise EtcdError(Code.RESOURCE_EXHAUSTED, text)
    if not stream.eof or stream.unused_data:
        raise invalid(f"the request is not exactly one complete {encoding} stream")
    return result


def _window_bits(data: bytes, encoding: str) -> int:
    """Select the container. Some HTTP clients omit the zlib header of `deflate`."""
    if encoding == "gzip":
        return 16 + zlib.MAX_WBITS
    return zlib.MAX_WBITS if data and data[0] & 0xF == zlib.DEFLATED else -zlib.MAX_WBITS
