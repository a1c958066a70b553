"""Lets a job pay at its admission for the keys that it needs to finish (feature level 6).

A claim, a delay and the record of a failure are keys, and a full quota must not reject them. So an item adds a
*deposit* to the usage, and those keys draw on it. Their sum, for the store or a prefix, is the *balance*. A quota
counts the keys as they are, plus the balance if that is positive. So:

- A job counts the same in every state, and under every name that it gets. Only the rest of a long error adds to that.
- A quota never counts less than the keys take. Claims and records without a job make the balance negative, and then
  pay for themselves.

Balances are derived from the keys, at every level, so that raising the level takes no scan. The numbers are replicated
state and must never change (see `protocol.limits`).
"""

import re
from collections.abc import Iterable, Sequence

from zraft.protocol.key_layout import CLAIMS, DEAD, DELAYED, ITEM_NAME, ITEMS, PREPAID_RECORD_BYTES, RECORDS
from zraft.protocol.levels import LEVEL_6
from zraft.statemachine.record import KEY_BYTES, usage_of

_ID_BYTES, _LONGEST_NAME_BYTES = 25, 41
_CLAIM_BYTES = KEY_BYTES + 8 + len(DELAYED)  # with a lease, and without its key
_RECORD_BYTES = KEY_BYTES + PREPAID_RECORD_BYTES

DEPOSIT_BYTES = (
    _CLAIM_BYTES + _RECORD_BYTES + len(ITEMS + CLAIMS + RECORDS + 3 * DEAD) + 2 * _LONGEST_NAME_BYTES + _ID_BYTES
)
"""With three times the name of its queue, this covers a job's claim, its record, and the longest key of its item."""

_FOLDERS = {
    ITEMS[1:-1]: (re.compile(ITEM_NAME).fullmatch, 0),
    CLAIMS[1:-1]: (re.compile(ITEM_NAME).fullmatch, _CLAIM_BYTES),
    RECORDS[1:-1]: (re.compile(rb"[0-9a-f]{8}-[0-9a-f]{16}").fullmatch, _RECORD_BYTES),
}
_find_folder = re.compile(rb"/(?:items|claims|\.errors)/").search


def may_include_jobs(keys: Iterable[bytes]) -> bool:
    """A quick test for many keys. If it fails, none of them changes a balance."""
    return _find_folder(b"".join(keys)) is not None


def balance_change(key: bytes, old_bytes: int, new_bytes: int) -> int:
    """Return how the balance changes with the usage of a key, which is 0 while that is absent."""
    folder, _, name = key.rpartition(b"/")
    queue, slash, kind = folder.rpartition(b"/")
    if kind not in _FOLDERS or not slash:
        return 0
    is_valid, covered_bytes = _FOLDERS[kind]
    if not is_valid(name):
        return 0
    if covered_bytes:
        covered_bytes += len(key)
        return min(old_bytes, covered_bytes) - min(new_bytes, covered_bytes)
    end = len(queue)
    while queue.endswith(DEAD, 0, end):  # a queue of dead letters can have its own
        end -= len(DEAD)
    deposit = DEPOSIT_BYTES + 3 * end - len(key)
    return deposit * (bool(new_bytes) - bool(old_bytes))


def balance_changes(keys: Sequence[bytes], records: Sequence[bytes]) -> dict[bytes, int]:
    """Return what stored keys have added to the balance. Those that have added nothing may be missing."""
    if not may_include_jobs(keys):
        return {}
    return {key: balance_change(key, 0, usage_of(key, record)) for key, record in zip(keys, records, strict=True)}


def usage_change(level: int, balance: int, change: int) -> int:
    """Return how the usage changes with a `change` of this balance."""
    return max(0, balance + change) - max(0, balance) if level >= LEVEL_6 else 0


def max_usage(key_bytes: int, value_bytes: int, count: int = 1) -> int:
    """Return the most that `count` keys without a lease can add to the usage, given their total sizes."""
    return count * (KEY_BYTES + DEPOSIT_BYTES) + 3 * key_bytes + value_bytes
