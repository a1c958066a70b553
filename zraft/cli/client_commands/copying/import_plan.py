"""Decides which records `zraft-cli import` writes, and for how long. It refuses a loss that no option has accepted."""

import math
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from zraft.cli.client_commands.copying.found_objects import FoundObjects
from zraft.cli.client_commands.copying.import_file import ImportFile
from zraft.cli.client_commands.copying.import_formats import ImportRecord
from zraft.cli.shared.output import counted, printable
from zraft.cli.shared.program import ExitStatus, Failure
from zraft.protocol.codec import common_prefix
from zraft.protocol.key_layout import CLAIMS, DELAYED, ITEMS, name_of, queue_of
from zraft.protocol.limits import MAX_TTL_MS, MIN_TTL_MS
lazy from zraft.recipes.queue.layout import seconds_until_due
lazy from zraft.recipes.replicated.store.layout import Layout

MAX_BYTES = 1024 * 1024
"""The size limit of one import transaction. A larger value gets a transaction of its own."""


class Choices(NamedTuple):
    """The options that say what to do with data that cannot be imported as it is."""

    leased_ttl: float | None
    skip_leased: bool
    skip_objects: bool
    drop_flags: bool


class KeyTally:
    """Counts keys, and keeps the first as an example for a message."""

    def __init__(self) -> None:
        self.count = 0
        self._first = b""

    def add(self, key: bytes) -> None:
        if not self.count:
            self._first = key
        self.count += 1

    def __str__(self) -> str:
        return f"{counted(self.count, 'key')} ('{printable(self._first)}'{', ...' * (self.count > 1)})"


def refusal(*problems: str) -> Failure:
    return Failure(f"nothing was imported: {'. Also, '.join(problems)}", ExitStatus.FAILED)


class ImportPlan:
    """The writes for a file. Creating a plan reads the whole file, and raises Failure if it cannot be imported."""

    def __init__(self, file: ImportFile, choices: Choices) -> None:
        self._file = file
        self._choices = choices
        self.total = 0
        """The number of records in the file."""
        self.prefix = b""
        """The longest prefix of all its keys."""
        self.queues: set[bytes] = set()
        """The names of the queues of which it has jobs."""
        self.expired = KeyTally()
        """The keys that the latest call of `writes` has omitted because their time is up."""
        objects = FoundObjects()
        unknown, flagged = KeyTally(), KeyTally()
        for record in file.checked_records():
            if not self.total:
                self.prefix = record.key
            elif not record.key.startswith(self.prefix):
                self.prefix = common_prefix(self.prefix, record.key)
            self.total += 1
            objects.look_at(record.key, record.value)
            if ITEMS in record.key and (queue := queue_of(record.key)) is not None:
                self.queues.add(queue)
            if record.lease and record.left is None and not is_coordination(record.key, record.lease):
                unknown.add(record.key)
            if record.has_flags:
                flagged.add(record.key)
        self._objects = set(objects.names)

        problems = []
        if unknown.count and not (choices.leased_ttl or choices.skip_leased):
            advice = "pass --leased-ttl S to set it, or --skip-leased to omit all keys with a lease"
            problems.append(f"the time left is unknown for {unknown} with a lease; {advice}")
        if objects.names and not choices.skip_objects:
            advice = "copy it with `zraft-cli objects dump` and `objects load`, and pass --skip-objects"
            problems.append(f"{objects} would lose the revisions that order its log; {advice}")
        if flagged.count and not choices.drop_flags:
            problems.append(f"zraft cannot store the Consul flags of {flagged}; pass --drop-flags to import the values")
        if problems:
            raise refusal(*problems)

    def writes(self) -> Iterator[ImportRecord]:
        """Read the file again, and yield the records to write. Their `left` is a valid TTL, or None for no expiry."""
        self.expired = KeyTally()
        for record in self._file.records():
            if self._objects and self._belongs_to_an_object(record.key):
                continue
            left = self._seconds_left(record)
            if left is None:
                yield record
            elif left > 0:
                yield record._replace(left=min(max(left, MIN_TTL_MS / 1000), MAX_TTL_MS / 1000))
            elif record.left is not None and not self._is_unwanted(record):
                self.expired.add(record.key)

    def _is_unwanted(self, record: ImportRecord) -> bool:
        """Return whether a key would be omitted even with time left. A delay that has ended is no loss either."""
        return is_coordination(record.key, record.lease) or bool(record.lease and self._choices.skip_leased)

    def _seconds_left(self, record: ImportRecord) -> float | None:
        """Return how long a key should exist: None for ever, and 0 or less not at all."""
        if is_coordination(record.key, record.lease):
            return _delay_in(record)
        if record.lease and (record.left is None or self._choices.skip_leased):
            return self._choices.leased_ttl or 0  # the two choices exclude each other
        return record.left

    def _belongs_to_an_object(self, key: bytes) -> bool:
        names = [key[:at] for at, byte in enumerate(key) if byte == ord("/")]
        return any(name in self._objects and Layout(name).owns(key) for name in names)


def is_coordination(key: bytes, lease: int) -> bool:
    """Return whether a key is a lock's, or a queue's claim, delay or idle mark. Only a delay outlives its process."""
    return name_of(key, lease) is not None or _is_in_queue_folder(key, CLAIMS) or _is_in_queue_folder(key, b"/.idle/")


def _is_in_queue_folder(key: bytes, folder: bytes) -> bool:
    return folder in key and (queue := queue_of(key)) is not None and key.startswith(queue + folder)


def _delay_in(record: ImportRecord) -> float:
    """Return the seconds until a delayed job is due, or 0 for a key that is not such a delay.

    The due time is in the job's name. Unlike the time left, it is in every export, and does not move as the file ages.
    """
    if record.value != DELAYED or not _is_in_queue_folder(record.key, CLAIMS):
        return 0
    return math.ceil(seconds_until_due(record.key.rpartition(b"/")[2]))  # equal TTLs share a lease


def in_batches(records: Iterable[ImportRecord], max_records: int) -> Iterator[list[ImportRecord]]:
    """Split records into batches that each fit in a transaction, which may set a key only once."""
    batch: dict[bytes, ImportRecord] = {}
    size = 0
    for record in records:
        record_bytes = len(record.key) + len(record.value)
        if batch and (record.key in batch or len(batch) == max_records or size + record_bytes > MAX_BYTES):
            yield list(batch.values())
            batch, size = {}, 0
        batch[record.key] = record
        size += record_bytes
    if batch:
        yield list(batch.values())
