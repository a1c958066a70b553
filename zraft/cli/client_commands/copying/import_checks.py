"""What `zraft-cli import` asks the cluster before its first write, so that it does not stop halfway or do harm."""

import math
from collections.abc import Iterable, Iterator

from zraft import txn
from zraft.cli.client_commands.copying.import_file import ImportFile
from zraft.cli.client_commands.copying.import_formats import ImportRecord
from zraft.cli.client_commands.copying.import_plan import ImportPlan, KeyTally, in_batches, is_coordination, refusal
from zraft.cli.client_commands.keys.expiry import LeaseCache
from zraft.errors import PermissionDenied
from zraft.protocol.codec import prefix_end
from zraft.protocol.key_layout import queue_of
from zraft.protocol.limits import MAX_LIST
from zraft.protocol.rejections import Reason, reason_of
lazy from zraft.client.sync import Client
lazy from zraft.client.values import KeyValue

REVISION_MARGIN = 1_000_000
"""How far beyond etcd's revision a migration continues. Expiring leases advance etcd even after the export."""
EXPIRY_TOLERANCE, MIN_EXPIRY_TOLERANCE_SECONDS = 0.1, 2.0
"""By what share of a record's time left an imported key may differ. It ages, and `expires_at` is rounded up."""
LISTED_KEYS_PER_RECORD = 4
"""Up to this ratio, listing the cluster's keys is faster than looking up each key of the input."""
MAX_PROTECTED_KEYS = 16_384
"""How many of the listed keys are kept in memory. With more, each key of the input is looked up."""
PAGE_KEYS = 4096
_IGNORE = "--ignore-revisions if no client uses etcd's revisions or fencing tokens"


def check_keys(client: Client, plan: ImportPlan, overwrite_leased: bool) -> set[bytes]:
    """Return the existing keys to leave unchanged. Raises Failure if a key is forbidden, or would lose its lease."""
    if not plan.total:
        return set()
    # Permissions are given for prefixes, so the common prefix usually answers for all keys.
    may_write_all = _denial_of(client, [plan.prefix]) is None
    records = _records_to_look_up(client, plan) if may_write_all else plan.writes()
    leases = LeaseCache(client)
    kept: set[bytes] = set()
    leased: set[bytes] = set()
    for batch in in_batches(records, MAX_LIST):
        if not may_write_all and (denial := _denial_of(client, (each.key for each in batch))):
            raise refusal(f"{denial}; remove the key from the input, or use other credentials")
        for record, lease, value in _existing(client, batch):
            kept.discard(record.key)  # the last record of a key decides
            leased.discard(record.key)
            is_forced = overwrite_leased and queue_of(record.key) is None
            if is_coordination(record.key, lease) or (not is_forced and _is_imported(record, lease, value, leases)):
                kept.add(record.key)
            elif lease and not overwrite_leased:
                leased.add(record.key)
    if leased:
        tally = KeyTally()
        for key in sorted(leased):
            tally.add(key)
        raise refusal(f"{tally} in the cluster would lose a lease; pass --overwrite-leased to replace such keys")
    return kept


def _records_to_look_up(client: Client, plan: ImportPlan) -> Iterable[ImportRecord]:
    """Return at least the records whose keys exist, and have a lease or belong to a queue. Others are just replaced."""
    existing = client.range(plan.prefix, limit=0).total
    if not existing:
        return ()
    if existing > LISTED_KEYS_PER_RECORD * plan.total:
        return plan.writes()
    protected = set()
    for entry in _listed(client, plan.prefix):
        if entry.lease or queue_of(entry.key) is not None:
            protected.add(entry.key)
            if len(protected) > MAX_PROTECTED_KEYS:
                return plan.writes()
    return (record for record in plan.writes() if record.key in protected) if protected else ()


def _listed(client: Client, prefix: bytes) -> Iterator[KeyValue]:
    """Yield the keys with a prefix. Unlike a scan, each page is current, so that no compaction can interrupt it."""
    start, end = prefix, prefix_end(prefix)
    while page := client.range(txn.between(start, end), limit=PAGE_KEYS, keys_only=True):
        yield from page
        if not page.more:
            return
        start = page[-1].key + b"\0"


def _existing(client: Client, batch: list[ImportRecord]) -> Iterator[tuple[ImportRecord, int, bytes | None]]:
    """Yield each record whose key exists, with the key's lease, and its value if `_is_harmful_to_repeat`."""
    results = client.txn([], [txn.range(txn.key(each.key), keys_only=True) for each in batch]).results
    found = [(record, entries[0]) for record, entries in zip(batch, results, strict=True) if entries]
    keys = [record.key for record, _ in found if _is_harmful_to_repeat(record)]
    values = dict(zip(keys, client.get_many(keys), strict=True)) if keys else {}
    for record, entry in found:
        yield record, entry.lease, values.get(record.key)


def _is_harmful_to_repeat(record: ImportRecord) -> bool:
    """A second write takes a key from its lease, which its owner may renew, and counts as a crash of a job."""
    return record.left is not None or queue_of(record.key) is not None


def _is_imported(record: ImportRecord, lease: int, value: bytes | None, leases: LeaseCache) -> bool:
    """Return whether a key is already as the file has it, for example after an interrupted import."""
    if value != record.value:
        return False
    if record.left is None:
        return not lease
    expiry = leases.look_up(lease)
    return expiry is not None and math.isclose(
        expiry.left, record.left, rel_tol=EXPIRY_TOLERANCE, abs_tol=MIN_EXPIRY_TOLERANCE_SECONDS
    )


def _denial_of(client: Client, keys: Iterable[bytes]) -> str | None:
    """Return why these credentials may not write the keys, or None if they may."""
    try:
        # A node checks the permissions of both branches, but never runs `otherwise` without a comparison.
        client.txn([], [], [txn.put(key, b"") for key in keys])
    except PermissionDenied as error:
        if reason_of(error) is not Reason.DENIED:  # the credentials may not write at all
            raise
        return str(error).removeprefix("txn: ")
    return None


def continue_revisions_of(client: Client, export: ImportFile, is_forced: bool) -> None:
    """Advance the revision beyond etcd's, or raise Failure. That ends watches, so a cluster with keys must agree."""
    if not export.etcd_revision:
        advice = f"import the whole output of `etcdctl get -w json`, or pass {_IGNORE}"
        raise refusal(f"the input has no valid header.revision to continue from; {advice}")
    if not is_forced and client.revision() >= export.etcd_revision:
        return
    problem = f"the cluster's revision must first pass etcd's ({export.etcd_revision})"
    try:
        if not is_forced and client.range(b"", limit=0).total:
            raise refusal(f"{problem}, which ends running watches; pass --continue-revisions to do that, or {_IGNORE}")
        client.advance_revision(export.etcd_revision + REVISION_MARGIN)
    except PermissionDenied as error:
        raise refusal(f"{problem}, which needs the admin role; use such credentials, or pass {_IGNORE}") from error
