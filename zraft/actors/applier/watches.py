"""Pending watch requests. The leader's applier holds them, because it is the first to see committed changes.

A watch request is a long poll for changes to a key range after a given revision. Its response includes the revision to
resume from. Nodes therefore keep no state between a watcher's requests, and any leader can serve the next one.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Sequence
from itertools import islice
from typing import Any, NamedTuple

from zraft.flow.costs import BYTES_PER_UNIT, CALL_UNITS, ROW_UNITS
from zraft.flow.fair_queue import FairQueue
from zraft.messages import RequestRow, ResponseRow
from zraft.protocol.codec import CodecError, Query, ResultCode, decode_query, encode_query, encode_result
from zraft.protocol.query_schema import WatchDetails
from zraft.protocol.wire.clients import WATCH_MS, ResponseStatus
from zraft.statemachine.history import MAX_SCANNED_CHANGES, SAVED_WEIGHT
from zraft.statemachine.machine import StateMachine
from zraft.statemachine.work import STEP_KEYS

PROGRESS_NOTIFY_BYTES = SAVED_WEIGHT * 3 // 4
"""A watcher is sent the current revision after this many bytes of unrelated changes. The next leader may have only the
history saved in a snapshot, and the watcher must not fall behind that.
"""

# Limits of one call of `respond`; the applier reads its mailbox between two calls.
MAX_REQUESTS = 128
MAX_PROGRESS_RESPONSES = 512
MAX_CHANGES = 2048
MAX_RESPONSE_BYTES = 1024 * 1024


class WatchRequest(NamedTuple):
    """A WATCH query, or a CHANGES query if `details` is set. It asks for changes after revision `since`."""

    token: int
    since: int
    start: bytes
    end: bytes | None
    details: WatchDetails | None = None

    @property
    def is_single_key(self) -> bool:
        """Whether the range contains exactly one key, which is the common case."""
        return self.end == self.start + b"\0"

    def as_read(self) -> RequestRow:
        fields = self.since, self.start, self.end
        if self.details is None:
            return self.token, encode_query(Query.WATCH, *fields)
        return self.token, encode_query(Query.CHANGES, *fields, *self.details)


class Watches:
    """Pending watch requests. Call `respond` to collect responses after applying entries, and at `next_ms`."""

    def __init__(self) -> None:
        self._requests: dict[int, WatchRequest] = {}  # by token
        # Requests whose keys may have changed. All others have no matching change up to revision `_seen`.
        self._unchecked = FairQueue(STEP_KEYS)
        # Token -> (deadline, limit for the history's `added_bytes`), in deadline order. It is set at the first check.
        self._deadlines: dict[int, tuple[int, int]] = {}
        self._by_key: dict[bytes, dict[int, None]] = {}  # the tokens of single-key requests
        self._ranges: dict[tuple[bytes, bytes | None], dict[int, None]] = {}  # the tokens of range requests
        self._seen = 0
        self._compacted = 0
        self._ahead: list[RequestRow] = []

    def __len__(self) -> int:
        return len(self._requests)

    @property
    def next_ms(self) -> int | None:
        """When `respond` is next due: 0 if it has unfinished work, or None if no request is pending."""
        if self._unchecked:
            return 0
        return next(iter(self._deadlines.values()))[0] if self._deadlines else None

    def add(self, watches: Sequence[RequestRow]) -> list[ResponseRow]:
        """Register (token, query) pairs. Return error responses for the malformed ones."""
        responses: list[ResponseRow] = []
        for token, query in watches:
            try:
                kind, arguments = decode_query(query)
                if kind not in (Query.WATCH, Query.CHANGES):
                    raise CodecError("only the queries WATCH and CHANGES can wait for changes")
                self._requests[token] = WatchRequest(token, *arguments)
                self._unchecked.add(token)
            except CodecError as error:
                responses.append((token, ResponseStatus.OK, encode_result(ResultCode.BAD_COMMAND, str(error))))
        return responses

    def cancel(self, tokens: Iterable[int]) -> list[ResponseRow]:
        """Remove the requests with these tokens, if any, and return a BUSY response for each."""
        return [(self._remove(token).token, ResponseStatus.BUSY, b"") for token in tokens if token in self._requests]

    def observe(self, machine: StateMachine) -> None:
        """Take note of applied entries before the history can evict them. `respond` includes this."""
        self._find_changed(machine)
        if self._compacted != machine.compacted_revision:
            # Idle watchers need a newer revision now: after a leader change they could not resume from their old one.
            self._compacted = machine.compacted_revision
            idle = {token: (0, 0) for token in self._deadlines if self._requests[token].since <= self._seen}
            self._deadlines = {**idle, **self._deadlines, **idle}  # moves them to the front

    def respond(self, machine: StateMachine, now_ms: int) -> list[ResponseRow]:
        """Return responses for the requests that have matching changes or have timed out.

        The timeout frees the requests of disconnected clients. Live clients simply poll again.
        """
        self.observe(machine)
        responses: list[ResponseRow] = []
        added_bytes = machine.history.added_bytes
        bodies: dict[tuple[object, ...], bytes] = {}  # shared by identical queries; b"" means no changes yet
        left_bytes, left_changes = MAX_RESPONSE_BYTES, MAX_CHANGES
        for _ in range(MAX_REQUESTS):
            if not self._unchecked or left_bytes < 0 or left_changes < 0:
                break
            token, changes_before = self._unchecked.first(), left_changes
            request = self._requests[token]
            query = request.since, request.start, request.end, request.details
            body = bodies.get(query)
            if body is None:
                batch = machine.changes_since(*query)
                is_empty = batch is not None and not batch.changes
                scanned = max(0, min(machine.revision - request.since, MAX_SCANNED_CHANGES))
                if is_empty and request.is_single_key:  # an unchanged key needs a fast scan, or none
                    scanned //= 16
                left_changes -= max(scanned, len(batch.changes) if batch else 0)
                is_idle = batch is not None and is_empty and batch.revision >= machine.revision
                body = bodies[query] = b"" if is_idle else machine.encode_changes(batch)
            units = CALL_UNITS + ROW_UNITS * (changes_before - left_changes) + len(body) // BYTES_PER_UNIT
            self._unchecked.charge(token, units)
            if body:
                self._remove(token)
                responses.append((token, ResponseStatus.OK, body))
                left_bytes -= len(body)
            else:
                self._wait(request, now_ms + WATCH_MS, added_bytes + PROGRESS_NOTIFY_BYTES)
        return responses + self._respond_to_due(added_bytes, now_ms)

    def take_ahead(self) -> tuple[RequestRow, ...]:
        """Remove and return the (token, query) pairs of requests that timed out waiting for a future revision.

        They are retried as linearizable reads. If the revision is still missing then, this cluster never had it.
        """
        ahead, self._ahead = tuple(self._ahead), []
        return ahead

    def recheck_all(self, seen: int | None = None) -> None:
        """Mark all requests for rechecking, for example because a newer snapshot is about to replace the state.

        The requests have no matching changes up to revision `seen`, which defaults to the last revision checked. They
        keep their deadlines, so that repeated bulk deletes cannot postpone progress responses.
        """
        for token in self._deadlines:
            self._check_again(token, self._seen if seen is None else seen)
        self._by_key.clear()
        self._ranges.clear()

    def dismiss(self, leader: str) -> list[ResponseRow]:
        """Redirect all watchers to the endpoint `leader`, which is "" if the leader is unknown."""
        tokens = list(self._requests)
        for waiting in (self._requests, self._unchecked, self._deadlines, self._by_key, self._ranges):
            waiting.clear()
        return [(token, ResponseStatus.NOT_LEADER, leader.encode()) for token in tokens]

    def _find_changed(self, machine: StateMachine) -> None:
        """Mark the requests that the latest changes may affect."""
        seen, self._seen = self._seen, machine.revision
        if seen == self._seen or not self._deadlines:
            return
        if not machine.history.lists_keys_since(seen):
            self.recheck_all(seen)
            return
        keys = machine.history.keys_since(seen)
        groups = [self._by_key.pop(key) for key in filter(self._by_key.__contains__, keys)]
        if self._ranges:
            keys.sort()
            changed = [
                (start, end)
                for start, end in self._ranges
                if (at := bisect_left(keys, start)) < len(keys) and (end is None or keys[at] < end)
            ]
            groups += map(self._ranges.pop, changed)
        # The requests leave the index until they are checked, so further changes cost nothing per watcher.
        for tokens in groups:
            for token in tokens:
                self._check_again(token, seen)

    def _check_again(self, token: int, seen: int) -> None:
        if token not in self._unchecked:
            self._unchecked.add(token)
            request = self._requests[token]
            if seen > request.since:
                self._requests[token] = request._replace(since=seen)

    def _wait(self, request: WatchRequest, due_ms: int, due_bytes: int) -> None:
        """Park a request until its keys change.

        It keeps its first deadline, so that filtered changes (such as deletes, when watching puts) do not postpone the
        response.
        """
        token = request.token
        self._unchecked.discard(token)
        self._deadlines.setdefault(token, (due_ms, due_bytes))
        index, name = self._index_of(request)
        index.setdefault(name, {})[token] = None

    def _remove(self, token: int) -> WatchRequest:
        request = self._requests.pop(token)
        self._unchecked.discard(token)
        self._deadlines.pop(token, None)
        index, name = self._index_of(request)
        if (tokens := index.get(name)) is not None:
            tokens.pop(token, None)
            if not tokens:
                del index[name]
        return request

    def _index_of(self, request: WatchRequest) -> tuple[dict[Any, dict[int, None]], object]:
        return (self._by_key, request.start) if request.is_single_key else (self._ranges, (request.start, request.end))

    def _respond_to_due(self, added_bytes: int, now_ms: int) -> list[ResponseRow]:
        """Respond to timed-out requests that there were no matching changes up to revision `_seen`."""
        due = []
        for token, (due_ms, due_bytes) in islice(self._deadlines.items(), MAX_PROGRESS_RESPONSES):
            if now_ms < due_ms and added_bytes < due_bytes:
                break
            if token not in self._unchecked:
                due.append(token)
        requests = list(map(self._remove, due))
        self._ahead += [request.as_read() for request in requests if request.since > self._seen]
        body = encode_result(ResultCode.OK, (), self._seen)
        return [(request.token, ResponseStatus.OK, body) for request in requests if request.since <= self._seen]
