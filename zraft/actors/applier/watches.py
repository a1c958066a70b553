"""Watch requests that wait for changes. The applier of the leader owns them: it learns first what is committed.

A watch request asks: what was changed in these keys after this revision? Its answer waits until there is something to
tell, and ends with the revision from which the client asks again. So a node remembers nothing of a watcher between two
requests, and any leader can answer the next one.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from itertools import islice
from typing import NamedTuple

from zraft.statemachine.codec import CodecError, Query, ResultCode, decode_query, encode_query, encode_result
from zraft.statemachine.history import MAX_LOOKED_AT, SAVED_WEIGHT
from zraft.statemachine.machine import StateMachine
from zraft.statemachine.query_schema import Details
from zraft.wire import WATCH_MS, ReplyStatus

PASSED_BYTES = SAVED_WEIGHT * 3 // 4
"""A watcher is told the present revision after this many bytes of changes that it did not ask for. The next leader may
remember only the changes that a snapshot holds, and the watcher must not fall behind those."""

# Limits of one call of `answer`; the applier reads its mailbox between two calls.
MAX_REQUESTS = 256
MAX_CHANGES = 2 * MAX_LOOKED_AT
MAX_ANSWER_BYTES = 1024 * 1024

_OK = int(ReplyStatus.OK)

Reply = tuple[int, int, bytes]
"""As in `messages.Replies`."""


class WatchRequest(NamedTuple):
    """The queries WATCH and, with `details`, CHANGES. No change that is asked for happened up to revision `since`."""

    token: int
    since: int
    start: bytes
    end: bytes | None
    details: Details | None = None

    @property
    def is_about_one_key(self) -> bool:
        """Whether the range holds a single key, as that of most requests does."""
        return self.end == self.start + b"\0"

    def as_read(self) -> tuple[int, bytes]:
        """The token and the request's query, as in `messages.Read`."""
        fields = self.since, self.start, self.end
        if self.details is None:
            return self.token, encode_query(Query.WATCH, *fields)
        return self.token, encode_query(Query.CHANGES, *fields, *self.details)


class Watches:
    """`add` takes requests, and `answer` returns replies: call it whenever something was applied, and at `next_ms`."""

    def __init__(self) -> None:
        self._requests: dict[int, WatchRequest] = {}  # by token
        # Those whose keys may have changed. For all others nothing was changed up to revision `_seen`.
        self._unchecked: dict[int, None] = {}
        # Of each request that was checked once: when it is answered at the latest, and at which `added_bytes` of the
        # history. They are in the order of these times.
        self._deadlines: dict[int, tuple[int, int]] = {}
        self._by_key: dict[bytes, dict[int, None]] = {}  # the tokens of those that are about one key
        self._ranges: dict[int, None] = {}  # the tokens of the others
        self._seen = 0
        self._ahead: list[tuple[int, bytes]] = []

    def __len__(self) -> int:
        return len(self._requests)

    @property
    def next_ms(self) -> int | None:
        """When to call `answer` if nothing is applied before: at once if it stopped at one of its limits; None: no
        request waits."""
        if self._unchecked:
            return 0
        return next(iter(self._deadlines.values()))[0] if self._deadlines else None

    def add(self, watches: Sequence[tuple[int, bytes]]) -> list[Reply]:
        """Take over requests, (token, query) each. Returns error replies to malformed ones."""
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
        """Reply to requests for which there are changes, and to those that have waited for long: their clients may be
        gone, and those that are not ask again."""
        self._find_changed(machine)
        replies: list[Reply] = []
        added_bytes = machine.history.added_bytes
        bodies: dict[tuple[object, ...], bytes] = {}  # many may ask the same; b"": there is nothing to tell yet
        left_bytes, left_changes = MAX_ANSWER_BYTES, MAX_CHANGES
        for token in list(islice(self._unchecked, MAX_REQUESTS)):
            if left_bytes < 0 or left_changes < 0:
                break
            request = self._requests[token]
            body = bodies.get(request[1:])
            if body is None:
                batch = machine.changes_since(*request[1:])
                is_empty = batch is not None and not batch.changes
                if not (is_empty and request.is_about_one_key):  # for one key it is mostly enough to look at its record
                    left_changes -= max(0, min(machine.revision - request.since, MAX_LOOKED_AT))
                is_idle = batch is not None and is_empty and batch.revision >= machine.revision
                body = bodies[request[1:]] = b"" if is_idle else machine.encode_changes(batch)
            if body:
                self._remove(token)
                replies.append((token, _OK, body))
                left_bytes -= len(body)
            else:
                self._wait(request, now_ms + WATCH_MS, added_bytes + PASSED_BYTES)
        return replies + self._answer_due(added_bytes, now_ms)

    def take_ahead(self) -> tuple[tuple[int, bytes], ...]:
        """Requests to be executed as reads, (token, query) each: the store did not reach their revision while they
        waited. If a linearizable read does not find it either, this cluster never had it."""
        ahead, self._ahead = tuple(self._ahead), []
        return ahead

    def begin_anew(self, seen: int | None = None) -> None:
        """Check all requests again, because the state is about to be replaced by that of a later snapshot.

        `seen`: up to which revision nothing that they ask for was changed; None: up to the latest one that was looked
        at."""
        for token in self._deadlines:
            self._check_again(token, self._seen if seen is None else seen)
        for waiting in (self._deadlines, self._by_key, self._ranges):
            waiting.clear()

    def dismiss(self, leader: str) -> list[Reply]:
        """Refer all clients to the node that leads, "" if it is unknown: this node does not lead."""
        tokens = list(self._requests)
        for waiting in (self._requests, self._unchecked, self._deadlines, self._by_key, self._ranges):
            waiting.clear()
        return [(token, int(ReplyStatus.NOT_LEADER), leader.encode()) for token in tokens]

    def _find_changed(self, machine: StateMachine) -> None:
        """Find the requests that the latest changes concern."""
        seen, self._seen = self._seen, machine.revision
        if seen == self._seen or not self._deadlines:
            return
        if machine.history.begin > seen:  # so much was changed at once that its beginning is forgotten
            self.begin_anew(seen)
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
        """Let a request wait for changes. The first deadline stays, so that changes which it does not ask for, such as
        deletes for a watcher of puts, do not put the answer off."""
        token = request.token
        del self._unchecked[token]
        if token not in self._deadlines:
            self._deadlines[token] = due_ms, due_bytes
            if request.is_about_one_key:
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
        """Tell those that have waited for long that nothing they asked for was changed up to revision `_seen`."""
        due = []
        for token, (due_ms, due_bytes) in self._deadlines.items():
            if token in self._unchecked or (now_ms < due_ms and added_bytes < due_bytes):
                break
            due.append(token)
        requests = list(map(self._remove, due))
        self._ahead += [request.as_read() for request in requests if request.since > self._seen]
        body = encode_result(ResultCode.OK, (), self._seen)
        return [(request.token, _OK, body) for request in requests if request.since <= self._seen]
