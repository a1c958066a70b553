"""Recognizes revisions and lease IDs that a JSON client has rounded.

Lua writes numbers with 14 digits, so revision 1798236837487361 arrives as 1.7982368374874e+15. Taken literally, a
watch would start 39 revisions in the future and skip them silently.
"""

from __future__ import annotations

import logging
import re
from functools import cache
from typing import Any

from zraft.etcd.errors import invalid

_EXPONENTIAL = re.compile(r"([1-9])(?:\.([0-9]{1,18}))?[eE]\+?0*(1[4-8])")  # from 10^14 to the end of 64 bits
_LEASE_FIELDS = ("ID", "lease")

log = logging.getLogger(__name__)


class Literal(float):
    """A JSON number with a fraction or an exponent, which remembers how it was written."""

    def __init__(self, text: str) -> None:
        self.text = text


def checked(name: str, value: Any) -> Any:
    """Return the value to use for an integer field. Raises `EtcdError` if it is rounded and must be exact.

    A watch starts at the lowest revision that the client can have meant, so it may repeat events but skips none.
    """
    text = value.text if isinstance(value, Literal) else value
    match = _EXPONENTIAL.fullmatch(text) if isinstance(text, str) else None
    if match is None or not (name.endswith("revision") or name in _LEASE_FIELDS):
        return value
    first, fraction, exponent = match.groups("")
    missing_digits = int(exponent) - len(fraction)
    if missing_digits <= 0:
        return value
    if name != "start_revision":
        raise invalid(f"{name} {text} is rounded: send all its digits, for example as a string")
    _warn_once()
    return int(first + fraction) * 10**missing_digits - 10**missing_digits // 2


@cache
def _warn_once() -> None:
    log.warning(
        "a client rounds the start revision of its watches, so they start earlier and repeat events: "
        "see 'Lua clients' in ETCD.md"
    )
