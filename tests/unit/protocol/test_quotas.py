"""Prefixes as text."""

import pytest

from zraft.protocol.quotas import prefix_bytes, prefix_text


@pytest.mark.parametrize(
    "prefix", [b"a/", "é/".encode(), b"\xff", b"\\xff", b"\\\xff", b"\\", b"\xc3", b"\xed\xb3\xbf"]
)
def test_any_prefix_becomes_valid_utf_8_and_back(prefix):
    assert prefix_bytes(prefix_text(prefix).encode().decode()) == prefix
