"""Pending watch requests. The leader's applier holds them, because it is the first to see committed changes.

A watch request is a long poll for changes to a key range after a given revision. Its response includes the revision to
resume from. Nodes therefore keep no state between a watcher's requests, and any leader can serve the next one.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from itertools import islice
from typing import NamedTuple

from zraft.statemachine.codec import CodecError, Query, ResultCode, decode_query, encode_query, encode_result
from zraft.statemachine.history import MAX_SCANNED_CHANGES, SAVED_WEIGHT
from zraft.statemachine.machine import StateMachine
from zraft.statemachine.query_schema import WatchDetails
from zraft.wire import WATCH_MS, ReplyStatus

PROGRESS_NOTIFY_BYTES = SAVED_WEIGHT * 3 // 4
"""A watcher is sent the current revision after this many bytes of unrelated changes. The next leader may have only the
history saved in a snapshot, and the watcher must not fall behind that.
"""

# Limits of one call of `answer`; the applier reads its mailbox between two calls.
MAX_REQUESTS = 256
MAX_CHANGES = 2 * MAX_SCANNED_CHANGES
MAX_RESPONSE_BYTES = 1024 * 1024

_OK = int(ReplyStatus.OK)

Reply = tuple[int, int, bytes]
"""(token, status, body), as in `messages.Replies`."""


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

    def as_read(self) -> tuple[int, bytes]:
        """Return (token, encoded query), as in `messages.Read`."""
        fields = self.since, self.start, self.end
        if self.details is None:
            return self.token, encode_query(Query.WATCH, *fields)
        return self.token, encode_query(Query.CHANGES, *fields, *self.details)


class Watches:
    """Pending watch requests. Call `answer` to collect responses after applying entries, and at `next_ms`."""

    def __init__(self) -> None:
        self._requests: dict[int, WatchRequest] = {}  # by token
        # Requests whose keys may have changed. All others have no matching change up to revision `_seen`.
        self._unchecked: dict[int, None] = {}
        # Token -> (deadline, limit for the history's `added_bytes`), in deadline order. It is set at the first check.
        self._deadlines: dict[int, tuple[int, int]] = {}
        self._by_key: dict[bytes, dict[int, None]] = {}  # the tokens of single-key requests
        self._ranges: dict[int, None] = {}  # the tokens of range requests
        self._seen = 0
        self._ahead: list[tuple[int, bytes]] = []

    def __len__(self) -> int:
        return len(self._requests)

    @property
    def next_ms(self) -> int | None:
        """When `answer` is next due: 0 if it has unfinished work, or None if no request is pending."""
        if self._unchecked:
            return 0
        return next(iter(self._deadlines.values()))[0] if self._deadlines else None

    def add(self, watches: Sequence[tuple[int, bytes]]) -> list[Reply]:
        """Register (token, query) pairs. Return error responses for the malformed ones."""
        replies: list[Reply] = []
        for token, query in watches:
            try:
                kind, arguments = decode_query(query)
                if kind not in (Query.WATCH, Query.CHANGES):
                    raise CodecError("only the queries WATCH and CHANGES can wait for changes")
                self._requests[token] = WatchRequest(token, *arguments)
                self._unchecked[token] = None
            except CodecError as error:
                replies.append((token, _OK, encode_result(ResultCode.BAD_COMMAND, str(error))))
        return replies

    def answer(self, machine: StateMachine, now_ms: int) -> list[Reply]:
        """Return responses for the requests that have matching changes or have timed out.

        The timeout frees the requests of disconnected clients. Live clients simply poll again.
        """
        self._find_changed(machine)
        replies: list[Reply] = []
        added_bytes = machine.history.added_bytes
        bodies: dict[tuple[object, ...], bytes] = {}  # shared by identical queries; b"" means no changes yet
        left_bytes, left_changes = MAX_RESPONSE_BYTES, MAX_CHANGES
        for token in list(islice(self._unchecked, MAX_REQUESTS)):
            if left_bytes < 0 or left_changes < 0:
                break
            request = self._requests[token]
            body = bodies.get(request[1:])
            if body is None:
                batch = machine.changes_since(*request[1:])
                is_empty = batch is not None and not batch.changes
                if not (is_empty and request.is_single_key):  # an unchanged key rarely needs a history scan
                    left_changes -= max(0, min(machine.revision - request.since, MAX_SCANNED_CHANGES))
                is_idle = batch is not None and is_empty and batch.revision >= machine.revision
                body = bodies[request[1:]] = b"" if is_idle else machine.encode_changes(batch)
            if body:
                self._remove(token)
                replies.append((token, _OK, body))
                left_bytes -= len(body)
            else:
                self._wait(request, now_ms + WATCH_MS, added_bytes + PROGRESS_NOTIFY_BYTES)
        return replies + self._answer_due(added_bytes, now_ms)

    def take_ahead(self) -> tuple[tuple[int, bytes], ...]:
        """Remove and return the (token, query) pairs of requests that timed out waiting for a future revision.

        They are retried as linearizable reads. If the revision is still missing then, this cluster never had it.
        """
        ahead, self._ahead = tuple(self._ahead), []
        return ahead

    def recheck_all(self, seen: int | None = None) -> None:
        """Mark all requests for rechecking, for example because a newer snapshot is about to replace the state.

        The requests have no matching changes up to revision `seen`, which defaults to the last revision checked.
        """
        for token in self._deadlines:
            self._check_again(token, self._seen if seen is None else seen)
        for waiting in (self._deadlines, self._by_key, self._ranges):
            waiting.clear()

    def dismiss(self, leader: str) -> list[Reply]:
        """Redirect all watchers to the endpoint `leader`, which is "" if the leader is unknown."""
        tokens = list(self._requests)
        for waiting in (self._requests, self._unchecked, self._deadlines, self._by_key, self._ranges):
            waiting.clear()
        return [(token, int(ReplyStatus.NOT_LEADER), leader.encode()) for token in tokens]

    def _find_changed(self, machine: StateMachine) -> None:
        """Mark the requests that the latest changes may affect."""
        seen, self._seen = self._seen, machine.revision
        if seen == self._seen or not self._deadlines:
            return
        if machine.history.begin > seen:  # the oldest of the new changes have already been compacted
            self.recheck_all(seen)
            return
        keys = machine.history.keys_since(seen)
        tokens = [token for key in keys if key in self._by_key for token in self._by_key[key]]
        if self._ranges:
            keys.sort()
            for token in self._ranges:
                _, _, start, end, _ = self._requests[token]
                at = bisect_left(keys, start)
                if at < len(keys) and (end is None or keys[at] < end):
                    tokens.append(token)
        for token in tokens:
            self._check_again(token, seen)

    def _check_again(self, token: int, seen: int) -> None:
        if token not in self._unchecked:
            self._unchecked[token] = None
            request = self._requests[token]
            if seen > request.since:
                self._requests[token] = request._replace(since=seen)

    def _wait(self, request: WatchRequest, due_ms: int, due_bytes: int) -> None:
        """Park a request until its keys change.

        It keeps its first deadline, so that filtered changes (such as deletes, when watching puts) do not postpone the
        response.
        """
        token = request.token
        del self._unchecked[token]
        if token not in self._deadlines:
            self._deadlines[token] = due_ms, due_bytes
            if request.is_single_key:
                self._by_key.setdefault(request.start, {})[token] = None
            else:
                self._ranges[token] = None

    def _remove(self, token: int) -> WatchRequest:
        request = self._requests.pop(token)
        self._unchecked.pop(token, None)
        if self._deadlines.pop(token, None) is not None and token not in self._ranges:
            tokens = self._by_key[request.start]
            del tokens[token]
            if not tokens:
                del self._by_key[request.start]
        self._ranges.pop(token, None)
        return request

    def _answer_due(self, added_bytes: int, now_ms: int) -> list[Reply]:
        """Respond to timed-out requests that there were no matching changes up to revision `_seen`."""
        due = []
        for token, (due_ms, due_bytes) in self._deadlines.items():
            if token in self._unchecked or (now_ms < due_ms and added_bytes < due_bytes):
                break
            due.append(token)
        requests = list(map(self._remove, due))
        self._ahead += [request.as_read() for request in requests if request.since > self._seen]
        body = encode_result(ResultCode.OK, (), self._seen)
        return [(request.token, _OK, body) for request in requests if request.since <= self._seen]
