"""The watch requests that wait for the same changes, and the responses that bring one result to all of them.

A *stream* stays pending after a change, until it times out or has used up its credit. So the client grants more credit
with its next request. The changes go out in PARTIAL responses, each of which names the revision that it continues from,
so that the client notices a lost one. The final response is then empty. A *feed* is a stream that reports progress at a
timeout, and continues. A long poll is a request without credit, alone in its group.
"""

from collections import defaultdict
from dataclasses import dataclass
from typing import NamedTuple

from zraft.protocol.codec import Query, ResultCode, encode_query, encode_result
from zraft.protocol.query_schema import WatchDetails
from zraft.protocol.wire.clients import ResponseStatus, pack_partial

Selection = tuple[bytes, bytes | None, WatchDetails | None]
SharedResponse = tuple[list[int], ResponseStatus, bytes]
"""(tokens, status, body)."""


class Result(NamedTuple):
    """The encoded result of a query. `revision` is None unless a stream can continue after it."""

    body: bytes
    revision: int | None


@dataclass(slots=True)
class Member:
    """A request has asked for the changes after revision `asked`, and has been sent those up to `sent`."""

    asked: int
    sent: int
    left_responses: int = 0
    left_bytes: int = 0
    until_ms: int = 0  # the first timeout from then on ends it


@dataclass(slots=True, eq=False)
class Group:
    """The requests, by token, that need the changes after revision `since`. `details` is None for a WATCH query."""

    id: int
    members: dict[int, Member]
    are_streams: bool
    since: int
    start: bytes
    end: bytes | None
    details: WatchDetails | None = None

    @property
    def selection(self) -> Selection:
        return self.start, self.end, self.details

    def as_query(self) -> bytes:
        if self.details is None:
            return encode_query(Query.WATCH, self.since, self.start, self.end)
        return encode_query(Query.CHANGES, self.since, self.start, self.end, *self.details)

    def publish(self, result: Result, may_continue: bool, timeout_ms: int = -1) -> list[SharedResponse]:
        """Return the responses for a result, or for the timeout at `timeout_ms`. The caller removes those that end.

        A final response must be a valid result of the original query, because the client may have missed all others. If
        a stream that has begun fails, its client learns that from its next request.
        """
        body, revision = result
        size = len(body)
        by_sent: defaultdict[int, list[int]] = defaultdict(list)
        by_final: defaultdict[bytes, list[int]] = defaultdict(list)
        for token, member in self.members.items():
            has_credit = member.left_responses > 1 and member.left_bytes > size
            if not (may_continue and has_credit and member.until_ms > timeout_ms):
                if member.sent == member.asked:
                    by_final[body].append(token)
                    continue
                by_final[encode_result(ResultCode.OK, (), member.asked)].append(token)
            if revision is not None:
                by_sent[member.sent].append(token)
                member.sent = revision
                member.left_responses -= 1
                member.left_bytes -= size
        responses = [(tokens, ResponseStatus.PARTIAL, pack_partial(sent, body)) for sent, tokens in by_sent.items()]
        return responses + [(tokens, ResponseStatus.OK, final) for final, tokens in by_final.items()]
