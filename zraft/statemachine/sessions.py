"""Client sessions, by which a command takes effect once however often it is sent (Ongaro's dissertation, 6.3).

A session keeps the answer to each of its commands until the client acknowledges it. Answers are kept by number, and not
only the last one, because many commands may be in flight and arrive in any order (exactly-once). The number of sessions
is bounded, and a session ends after a time without use; both follow from the log alone (expiry-follows-the-log).
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterator
from copy import copy
from hashlib import blake2b
from struct import Struct

from zraft.statemachine.codec import MAX_CHUNK_ROWS
from zraft.statemachine.limits import MAX_SESSIONS, MAX_UNANSWERED, SESSION_TIMEOUT_MS

# What a row takes in a piece of a frozen state besides an answer: up to four integers and the headers of msgpack.
_ROW_OVERHEAD_BYTES = 40

Answers = dict[int, bytes]
"""Number -> encoded result."""

_SUM_MASK = (1 << 64) - 1
_DIGEST_HEAD = Struct("<QQQQ").pack
_DIGEST_ANSWER = Struct("<QI").pack


class Session:
    """One client's session.

    - `session_id`: see `Contents.last_id`;
    - `acknowledged`: the client has its answers to all numbers up to this one;
    - `answers`: number -> encoded result, for the numbers above it;
    - `last_used_index`, `last_used_ms`: the last entry that named the session, and the log time of that entry."""

    __slots__ = ("_digest", "acknowledged", "answers", "last_used_index", "last_used_ms", "session_id")

    def __init__(self, session_id: int, index: int, now_ms: int) -> None:
        self.session_id = session_id
        self.acknowledged = 0
        self.answers: Answers = {}
        self.last_used_index = index
        self.last_used_ms = now_ms
        self._digest: int | None = None

    def free_answers(self, acknowledged: int, wanted: int) -> int:
        """Return how many of `wanted` further answers may be kept, once the client has acknowledged up to
        `acknowledged`."""
        if len(self.answers) + wanted <= MAX_UNANSWERED:
            return wanted
        return MAX_UNANSWERED - sum(number > acknowledged for number in self.answers)

    def kept_bytes(self, acknowledged: int) -> int:
        """Return the size of the answers that are left once the client has acknowledged up to `acknowledged`."""
        return sum([len(answer) for number, answer in self.answers.items() if number > acknowledged])

    def expects(self, first: int, count: int) -> bool:
        """Whether the `count` commands from number `first` on all come for the first time, and can surely all be
        kept."""
        answers = self.answers
        return (
            first > self.acknowledged
            and len(answers) + count <= MAX_UNANSWERED
            and answers.keys().isdisjoint(range(first, first + count))
        )

    def copy(self) -> Session:
        session = copy(self)
        session.answers = dict(self.answers)
        return session

    def digest(self) -> int:
        """Return a 64-bit digest of the whole session, independent of the order in which its answers came."""
        if self._digest is None:
            hasher = blake2b(
                _DIGEST_HEAD(self.session_id, self.acknowledged, self.last_used_index, self.last_used_ms), digest_size=8
            )
            for number in sorted(self.answers):
                answer = self.answers[number]
                hasher.update(_DIGEST_ANSWER(number, len(answer)) + answer)
            self._digest = int.from_bytes(hasher.digest(), "little")
        return self._digest


class Sessions:
    """All open sessions, the least recently used first. Times are log time, in ms, and never go back."""

    def __init__(self) -> None:
        self._by_use: OrderedDict[int, Session] = OrderedDict()
        # No session can expire before this log time. A bound and not the exact time, so that the common case of
        # `expire` is one comparison: using the oldest session moves its expiry up, never down.
        self._none_expires_before_ms = 0
        self._frozen: FrozenSessions | None = None

    def __len__(self) -> int:
        return len(self._by_use)

    @property
    def digest_sum(self) -> int:
        """The sum modulo 2^64 of the digests of all sessions. Only those used since the last call are digested
        again."""
        return sum(session.digest() for session in self._by_use.values()) & _SUM_MASK

    def find(self, session_id: int, now_ms: int) -> Session | None:
        """Return the session; None if it was never opened, has ended, or expires at `now_ms`."""
        session = self._by_use.get(session_id)
        if session is None or session.last_used_ms + SESSION_TIMEOUT_MS <= now_ms:
            return None
        return session

    def open(self, session_id: int, index: int, now_ms: int) -> None:
        """Open a session. If there are `MAX_SESSIONS` already, the least recently used one ends."""
        if len(self._by_use) >= MAX_SESSIONS:
            self._end_oldest()
        self._by_use[session_id] = Session(session_id, index, now_ms)

    def close(self, session_id: int) -> None:
        session = self._by_use.pop(session_id)
        if self._frozen is not None:
            self._frozen.keep_ended(session)

    def keep(self, session: Session) -> None:
        """Keep the session as it is for a frozen state, if there is one that needs it. Call this before `use`."""
        if self._frozen is not None:
            self._frozen.keep(session)

    def use(self, session: Session, index: int, now_ms: int, acknowledged: int, new_answers: Answers) -> None:
        """Note that entry `index` at log time `now_ms` named the session, forget acknowledged answers, and keep those
        to commands that had none yet.

        `acknowledged` may be lower than before, in a retry that was encoded long ago. The session's own mark only
        rises."""
        self._by_use.move_to_end(session.session_id)
        session.last_used_index = index
        session.last_used_ms = now_ms
        session._digest = None
        answers, before = session.answers, session.acknowledged
        if acknowledged > before:
            session.acknowledged = acknowledged
            if acknowledged - before < len(answers):
                for number in range(before + 1, acknowledged + 1):
                    answers.pop(number, None)
            elif answers and max(answers) > acknowledged:
                for number in [number for number in answers if number <= acknowledged]:
                    del answers[number]
            else:
                answers.clear()
        answers.update(new_answers)

    def expire(self, now_ms: int) -> None:
        """End every session that no entry has named for `SESSION_TIMEOUT_MS` up to the log time `now_ms`."""
        if now_ms < self._none_expires_before_ms:
            return
        by_use = self._by_use
        while by_use and next(iter(by_use.values())).last_used_ms + SESSION_TIMEOUT_MS <= now_ms:
            self._end_oldest()
        oldest_ms = next(iter(by_use.values())).last_used_ms if by_use else now_ms
        self._none_expires_before_ms = oldest_ms + SESSION_TIMEOUT_MS

    def freeze(self) -> FrozenSessions:
        """Return the present sessions, to be read in pieces while they are used. Takes O(sessions). There can be one at
        a time."""
        self._frozen = FrozenSessions(self._by_use)
        return self._frozen

    def unfreeze(self) -> None:
        """Stop keeping old sessions for `freeze`."""
        self._frozen = None

    def load(self, session: Session) -> None:
        """Add a session of another machine. They come in the order of their last use."""
        self._by_use[session.session_id] = session

    def discard(self, count: int) -> int:
        """Free sessions that are not needed any more, until they and their answers are `count`. Returns how many were
        freed."""
        freed = 0
        while self._by_use and freed < count:
            _, session = self._by_use.popitem()
            freed += 1 + len(session.answers)
        return freed

    def _end_oldest(self) -> None:
        _, session = self._by_use.popitem(last=False)
        if self._frozen is not None:
            self._frozen.keep_ended(session)


SessionRow = tuple[int, int, int, int]
"""A session as frozen rows carry it: (session_id, acknowledged, last_used_index, last_used_ms)."""

AnswerRow = tuple[int, bytes]
"""An answer of the session whose row came last: (number, encoded result)."""


class FrozenSessions:
    """The `Sessions` as of one moment, returned in ascending order of ids while they are used.

    A session that is about to change is copied first, unless it has been copied or returned already."""

    def __init__(self, by_use: OrderedDict[int, Session]) -> None:
        self._by_use = by_use
        self._ids = sorted(by_use)
        self._last = self._ids[-1] if self._ids else 0
        # The sessions below this id have been returned, or are being returned and do not change any more.
        self._bound = 0
        # The sum modulo 2^64 of the digests of the sessions that were returned: in the end, of all.
        self.digest_sum = 0
        self._kept: dict[int, Session] = {}
        self._rows = self._all_rows()
        self._next_row: SessionRow | AnswerRow | None = next(self._rows, None)

    def keep(self, session: Session) -> None:
        """Keep an open session that is about to be used."""
        if self._bound <= session.session_id <= self._last and session.session_id not in self._kept:
            self._kept[session.session_id] = session.copy()

    def keep_ended(self, session: Session) -> None:
        """Keep a session that has just ended. Nothing changes it any more, so it needs no copy."""
        if self._bound <= session.session_id <= self._last:
            self._kept.setdefault(session.session_id, session)

    def take(self, max_bytes: int) -> list[SessionRow | AnswerRow]:
        """Return the next rows: at most `MAX_CHUNK_ROWS`, of together at most `max_bytes`, but at least one. []: there
        are no more.

        Each session's row is followed by its answers in ascending order of numbers, which may go on in the next
        piece."""
        page: list[SessionRow | AnswerRow] = []
        while (row := self._next_row) is not None:
            max_bytes -= _ROW_OVERHEAD_BYTES + (len(row[1]) if len(row) == 2 else 0)
            if page and (max_bytes < 0 or len(page) >= MAX_CHUNK_ROWS):
                break
            page.append(row)
            self._next_row = next(self._rows, None)
        return page

    def _all_rows(self) -> Iterator[SessionRow | AnswerRow]:
        for session_id in self._ids:
            session = self._kept.pop(session_id, None) or self._by_use[session_id]
            answers = sorted(session.answers.items())
            self._bound = session_id + 1
            self.digest_sum = (self.digest_sum + session.digest()) & _SUM_MASK
            yield session_id, session.acknowledged, session.last_used_index, session.last_used_ms
            yield from answers
