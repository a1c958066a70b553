"""Recognizes and decodes the records of zraft, etcd and Consul. Invalid records raise InputError."""

import base64
import math
import re
import time
from collections.abc import Collection
from typing import Any, NamedTuple

from zraft.cli.client_commands.keys.json_input import InputError, check_fields, to_bytes, to_integer, type_of
from zraft.protocol.limits import MAX_TTL_MS

FIELDS = ("key", "value", "create_revision", "mod_revision", "version", "lease")
"""The fields of a record in zraft's order. etcd uses the same names, but prints the value after the revisions."""
LEASE_FIELDS = ("ttl", "left", "expires_at")
"""What `export` and -o json add to the record of a key with a lease."""
CONSUL_FIELDS = ("key", "flags", "value", "namespace", "partition")
MAX_UNIX_SECONDS = 10**11
"""Beyond any real expiry, but below the current time in milliseconds."""


class ImportRecord(NamedTuple):
    key: bytes
    value: bytes
    lease: int = 0
    """The id of the lease that the key had where it was exported."""
    left: float | None = None
    """The seconds until the key expires, if it does and the record says when."""
    has_flags: bool = False
    namespace: str = ""
    """Consul's partition and namespace, each of which has its own keys."""


def format_of(data: object) -> str:
    """Return the format of a file that begins with this entry."""
    if is_etcd_response(data):
        return "etcd"
    return "consul" if isinstance(data, dict) and ("flags" in data or "LockIndex" in data) else "zraft"


def check_is_native(data: object) -> None:
    """Raise InputError for a record that may have been extracted from an etcd export, and so hold base64.

    Both formats have the same fields with revisions. Only their order differs, and `jq -S` loses that.
    """
    if isinstance(data, dict) and "value" in data and "create_revision" in data and tuple(data)[:2] != FIELDS[:2]:
        advice = "pass --format etcd to decode its base64, or --format zraft to store it unchanged"
        raise InputError("", f"this record has revisions, and may be from etcd; {advice}")


def is_etcd_response(data: object) -> bool:
    """Return whether this is an etcd response, as opposed to a plain object with a key named "header" or "kvs"."""
    if not isinstance(data, dict):
        return False
    header = data.get("header")
    return isinstance(data.get("kvs"), list) or (isinstance(header, dict) and "revision" in header)


def kvs_in(response: dict[str, Any], location: str) -> list[dict[str, Any]]:
    """Return the records of an etcd range response, which must be complete."""
    check_fields(response, location, ("header", "kvs", "more", "count"))
    kvs = response.get("kvs") or []
    if not isinstance(kvs, list) or not all(isinstance(kv, dict) for kv in kvs):
        raise InputError(location, "kvs: expected a list of objects")
    # A count above len(kvs) is not enough to reject the file: users remove unwanted keys with jq.
    if response.get("more") or (not kvs and _is_nonzero(response.get("count"))):
        count = response.get("count")
        found = f"{len(kvs)} of {count if str(count).isdecimal() else 'its'} keys"
        raise InputError(location, f"the etcd export has only {found}; export again without --limit or --count-only")
    return kvs


def revision_in(response: dict[str, Any]) -> int:
    """Return etcd's revision at the time of a response, or 0 if the response has no valid one."""
    header = response.get("header")
    text = str(header.get("revision")) if isinstance(header, dict) else ""  # the HTTP API writes it as a string
    return int(text) if text.isdecimal() and len(text) < 20 else 0


def _zraft_record(data: object) -> ImportRecord:
    fields = _checked(data, FIELDS + LEASE_FIELDS, "key", "value")
    key = to_bytes(fields["key"], "key")
    lease = _unrounded(to_integer(fields.get("lease", 0), "lease"), key)
    return ImportRecord(key, to_bytes(fields["value"], "value"), lease, _time_left(fields, lease))


def _time_left(fields: dict[str, Any], lease: int) -> float | None:
    """Return the seconds from now until a record's key expires, or None if the record does not say."""
    ttl, left = _seconds(fields, "ttl"), _seconds(fields, "left")
    if (expires_at := _seconds(fields, "expires_at", MAX_UNIX_SECONDS)) is not None:
        # Equal TTLs share a lease. More than `left` can remain only if this clock is behind that of the export.
        return math.ceil(min(expires_at - time.time(), math.inf if left is None else left))
    if lease:
        return None if "expires_at" in fields else left  # null: `left` is from an unknown date
    if left is None and ttl == 0:  # Consul and Redis tools mean "never" by it, others "at once"
        raise InputError("ttl", "expected more than 0 seconds; omit it for a key that never expires")
    return ttl if left is None else left


def _seconds(fields: dict[str, Any], name: str, maximum: int = MAX_TTL_MS // 1000) -> float | None:
    seconds: float | None = fields.get(name)
    if seconds is not None and type(seconds) not in (int, float):
        raise InputError(name, f"expected a number of seconds, got {type_of(seconds)}")
    if seconds is not None and not 0 <= seconds <= maximum:
        raise InputError(name, f"expected 0 to {maximum:,} seconds")
    return seconds


def _unrounded(lease: int, key: bytes) -> int:
    """Return the lease id that ends the key of a lock. In the record, jq and JavaScript round it to a float."""
    suffix = key.rpartition(b"/")[2]
    if lease and re.fullmatch(rb"-?[0-9a-f]{1,16}", suffix) and float(int(suffix, 16)) == float(lease):
        return int(suffix, 16)
    return lease


def _etcd_record(data: object) -> ImportRecord:
    fields = _checked(data, FIELDS, "key")
    if not (key := _decoded(fields, "key")):
        raise InputError("key", "etcd has no empty keys")
    lease = fields.get("lease") or 0
    if isinstance(lease, str) and re.fullmatch(r"-?[0-9]{1,19}", lease):  # as etcd's HTTP API writes it
        lease = int(lease)
    return ImportRecord(key, _decoded(fields, "value"), _unrounded(to_integer(lease, "lease"), key))


def _consul_record(data: object) -> ImportRecord:
    if isinstance(data, dict) and "LockIndex" in data:
        raise InputError("", "this is a response of Consul's HTTP API; use the output of `consul kv export`")
    fields = _checked(data, CONSUL_FIELDS, "key", "value")
    return ImportRecord(
        to_bytes(fields["key"], "key"),
        _decoded(fields, "value"),
        has_flags=_is_nonzero(fields.get("flags")),
        namespace=f"{fields.get('partition') or 'default'}/{fields.get('namespace') or 'default'}",
    )


DECODERS = {"zraft": _zraft_record, "etcd": _etcd_record, "consul": _consul_record}


def _checked(data: object, known: Collection[str], *required: str) -> dict[str, Any]:
    fields = check_fields(data, "", known)
    for name in required:
        if name not in fields:
            raise InputError("", f'the field "{name}" is missing')
    return fields


def _is_nonzero(number: object) -> bool:
    return number not in (None, 0, "0")  # etcd's HTTP API writes 64-bit integers as strings


def _decoded(fields: dict[str, Any], name: str) -> bytes:
    """Decode a field from base64. etcd omits an empty value."""
    try:
        return b"" if fields.get(name) is None else base64.b64decode(fields[name], validate=True)
    except TypeError, ValueError:
        raise InputError(name, "expected base64; import the unmodified export") from None
