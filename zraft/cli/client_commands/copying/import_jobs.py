"""Keeps `zraft-cli import` from adding a job that its queue still has.

A job's key changes when it is put back, retried, given up or requeued. So after an export the queue may have the job
under another key, and writing the exported one would make it run twice. Jobs are therefore compared by their ids.

The id of a job that has moved is in its record, which a partial export lacks, as does a queue that has imported one.
Such a job is recognized by its payload and by the random half of its position. That half alone is too short.

Workers may run meanwhile. A queue is read at one revision, so a job that moves is still seen. One that the queue lacks
at that revision cannot return by itself.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from itertools import batched
from typing import NamedTuple

from zraft import txn
from zraft.cli.client_commands.copying.import_plan import ImportPlan, KeyTally, refusal
from zraft.cli.shared.program import note
from zraft.client.values import KeyValue
from zraft.errors import Compacted, PermissionDenied
from zraft.protocol.key_layout import DEAD, ITEMS, RECORDS, claim_of, queue_of, random_half
from zraft.protocol.limits import MAX_LIST, MAX_RESPONSE_BYTES
from zraft.recipes.queue import records
from zraft.recipes.queue.layout import Layout, position_of
lazy from zraft.client.sync import Client

PAGE_BYTES = MAX_RESPONSE_BYTES // 2
ENTRY_BYTES = records.MAX_ERROR_BYTES + 200
"""The most that an item's key or a record takes in a response, apart from the name of its queue."""


class _Job(NamedTuple):
    key: bytes
    position: bytes
    id: bytes  # without a record, its position
    is_id_known: bool


class _StoredQueue(NamedTuple):
    """The jobs and dead letters of a queue by the random half of their positions, which a move never changes."""

    jobs: dict[bytes, list[_Job]]
    revision: int


def keys_of_moved_jobs(client: Client, plan: ImportPlan) -> set[bytes]:
    """Return the input's keys that belong to a job which the cluster has under another key, and report them."""
    try:
        stored = dict(_read_queues(client, {queue.removesuffix(DEAD) for queue in plan.queues}))
        return _moved(client, plan, stored) | set(_taken_markers(client, plan)) if stored else set()
    except PermissionDenied as error:
        raise refusal(f"{error}; to import jobs, use credentials that can read their whole queue") from error
    except Compacted as error:
        raise refusal("the history was compacted while a queue was being read; run the command again") from error


def _moved(client: Client, plan: ImportPlan, stored: dict[bytes, _StoredQueue]) -> set[bytes]:
    exported: defaultdict[bytes, list[KeyValue]] = defaultdict(list)
    payload_hashes: dict[bytes, int] = {}
    for record in plan.writes():
        if (queue := queue_of(record.key)) is not None and queue.removesuffix(DEAD) in stored:
            is_record = record.key.startswith(queue + RECORDS)
            exported[queue].append(KeyValue(record.key, record.value if is_record else b"", 0, 0, 0))
            payload_hashes[record.key] = hash(record.value)

    def is_same(job: _Job, other: _Job, revision: int) -> bool:
        if {job.id, job.position} & {other.id, other.position}:
            return True
        if job.is_id_known and other.is_id_known:
            return False
        return hash(client.get(other.key, revision=revision)) == payload_hashes[job.key]

    moved: set[bytes] = set()
    tally = KeyTally()
    for queue, entries in exported.items():
        layout, (jobs, revision) = Layout(queue), stored[queue.removesuffix(DEAD)]
        for job in _jobs_in(layout, entries):
            # A file may have a job twice. Its first key, which an interrupted import has written, is then no move.
            others = (other for other in jobs.get(random_half(job.key), ()) if other.key not in payload_hashes)
            if any(is_same(job, other, revision) for other in others):
                moved.update((job.key, claim_of(queue, job.key), layout.record_key(job.id)))
                tally.add(job.key)
    if tally.count:
        advice = "`zraft-cli queues requeue` runs a dead letter again"
        note(f"skipping {tally} of jobs that the cluster still has, as retries or dead letters; {advice}")
    return moved


def _taken_markers(client: Client, plan: ImportPlan) -> Iterator[bytes]:
    """Yield the keys with which an imported job would take its `unique` key from another job."""
    prefixes = {layout.unique: layout for layout in map(Layout, plan.queues)}
    markers = {each.key: each.value for each in plan.writes() if each.key.rpartition(b"/")[0] + b"/" in prefixes}
    for (key, job), holder in zip(markers.items(), client.get_many(list(markers)), strict=True):
        if holder not in (None, job):
            yield key
            yield prefixes[key.rpartition(b"/")[0] + b"/"].record_key(job) + records.POINTER


def _read_queues(client: Client, names: Iterable[bytes]) -> Iterator[tuple[bytes, _StoredQueue]]:
    """Yield the queues that have any jobs. Short ones share a request, because a store can have thousands."""
    for batch in batched(names, MAX_LIST // 4, strict=False):
        prefixes = [name + dead + folder for name in batch for dead in (b"", DEAD) for folder in (ITEMS, RECORDS)]
        limit = PAGE_BYTES // sum(len(prefix) + ENTRY_BYTES for prefix in prefixes)
        result = client.txn([], [txn.range(each, limit=limit, keys_only=each.endswith(ITEMS)) for each in prefixes])
        found = {
            prefix: client.scan(prefix, revision=result.revision, keys_only=prefix.endswith(ITEMS))
            if page.more
            else page
            for prefix, page in zip(prefixes, result.results, strict=True)
        }
        for name in batch:
            jobs: defaultdict[bytes, list[_Job]] = defaultdict(list)
            for layout in (Layout(name), Layout(name + DEAD)):
                for job in _jobs_in(layout, [*found[layout.items], *found[layout.records]]):
                    jobs[random_half(job.key)].append(job)
            if jobs:
                yield name, _StoredQueue(jobs, result.revision)


def _jobs_in(layout: Layout, entries: Sequence[KeyValue]) -> Iterator[_Job]:
    """Yield the jobs among a queue's entries."""
    recorded = (records.parse(layout, entry) for entry in entries if entry.key.startswith(layout.records))
    ids = {record.position: record.id for record in recorded if record is not None}
    for key, _ in entries:
        if key.startswith(layout.items):
            position = position_of(key.removeprefix(layout.items))
            has_first_name = key == layout.items + position
            yield _Job(key, position, ids.get(position, position), has_first_name or position in ids)
