"""The state of a machine as of one moment, serialized in pieces while the machine goes on.

The pieces are a pure function of the state: two machines that are equal at the same index give equal bytes, whatever
is applied to each of them meanwhile. `zraft.statemachine.snapshot_decoder` reads them.

    head      [1, format, last_applied, log_time_ms, revision, key count, session count, revision before the history]
                            from feature level 2 on also: lease count, level, oldest revision that may be read;
                            in a history with an epoch also: the latest session or lease id
    keys      [2, keys, records]    two columns; keys ascend over all pieces; `zraft.statemachine.record` has the other
    sessions  [3, rows]     a session: [id, acknowledged, last_used_index, last_used_ms], ids ascend over all pieces;
                            then its answers, over several pieces if need be: [number, answer], numbers ascend
    leases    [6, rows]     from feature level 2 on: [id, ttl_ms, expires_ms], ids ascend over all pieces;
                            from level 3 on a fourth field, true, marks `auto_revoke`
    history   [5, runs]     the newest changes, for those who watch (`zraft.statemachine.history`); a run:
                            [revision of its first change, keys, records, size]; none is missing between them
    end       [4, state_hash]

From feature level 2 on a run is [revision of its first change, revision of its last, keys, records, replaced, size],
and is followed by the rest of it, with size 0, if it has more than `MAX_CHUNK_ROWS` keys. `replaced` is [] in those
runs for which it is not saved, else it has for each key: the record before; nil: it was absent; b"": the last that
stands in this history.
"""

from __future__ import annotations

from hashlib import blake2b
from struct import pack

from zraft.errors import impossible
from zraft.levels import LEVEL_2
from zraft.statemachine.codec import MAX_CHUNK_ROWS, encode_chunk
from zraft.statemachine.history import Run, take_runs
from zraft.statemachine.record import mod_revision_of
from zraft.statemachine.sessions import Sessions
from zraft.statemachine.store import Store

STATE_FORMAT = 3
LEVEL_2_FORMAT = 4
"""From feature level 2 on."""

HEAD, KEYS, SESSIONS, END, HISTORY, LEASES = 1, 2, 3, 4, 5, 6

CHUNK_BYTES = 128 * 1024

# With what msgpack adds to the rows, a piece is still smaller than the largest that is read.
_MOST_BYTES = 4 * 1024 * 1024


def hashed_numbers(store: Store, log_time_ms: int) -> tuple[int, ...]:
    """Return the numbers of a state that `hash_state` needs in addition to its sessions."""
    numbers = (store.revision, log_time_ms, store.digest_sum, *_last_id(store))
    return numbers if store.level < LEVEL_2 else (*numbers, store.level, store.oldest, store.leases.digest_sum)


def _last_id(store: Store) -> tuple[int, ...]:
    """Left out without an epoch, so that hashes and snapshots equal those of older versions."""
    return (store.last_id,) if store.last_id else ()


def hash_state(numbers: tuple[int, ...], sessions_sum: int) -> str:
    """Return the `state_hash` of a state whose sessions have this sum of digests: 16 hexadecimal digits."""
    fields = (*numbers[:3], sessions_sum, *numbers[3:])
    return blake2b(pack(f"<{len(fields)}Q", *fields), digest_size=8).hexdigest()


class FrozenState:
    """The result of `StateMachine.freeze`. Call `next_chunk` until it returns None, or `release` to end it early.

    Until then the machine keeps the old version of what it changes, if that is not serialized yet."""

    def __init__(self, store: Store, sessions: Sessions, last_applied: int, log_time_ms: int) -> None:
        self._store = store
        self._sessions = sessions
        self._keys = store.freeze()
        self._rows = sessions.freeze()
        runs = self._runs = store.history.saved()
        # The digests of sessions are added while they are serialized: all at once would take long.
        self._hashed_numbers = hashed_numbers(store, log_time_ms)
        self._history_begin = runs[0].first - 1 if runs else store.revision
        self._leases = store.leases.rows()
        self._has_level_2 = store.level >= LEVEL_2
        numbers = (last_applied, log_time_ms, store.revision, len(store), len(sessions), self._history_begin)
        level_2_numbers = (len(self._leases), store.level, store.oldest) if self._has_level_2 else ()
        state_format = LEVEL_2_FORMAT if self._has_level_2 else STATE_FORMAT
        self._head: bytes | None = encode_chunk(HEAD, state_format, *numbers, *level_2_numbers, *_last_id(store))
        self._is_done = False
        self.is_over = False
        """Whether all was handed out, or it was released."""

    def next_chunk(self, max_bytes: int = CHUNK_BYTES) -> bytes | None:
        """Return the next piece of the state; None: there are no more.

        A piece has at most `MAX_CHUNK_ROWS` rows that take about `max_bytes` (at most 4 MiB), but at least one: a value
        of 1 MiB makes a piece of that size. To get equal pieces, use the same `max_bytes` on every node. Raises
        `ImpossibleState` after `release`."""
        if self.is_over:
            if self._is_done:
                return None
            raise impossible("a piece of a state that was released")
        if self._head is not None:
            head, self._head = self._head, None
            return head
        max_bytes = min(max_bytes, _MOST_BYTES)
        page = self._keys.take(max_bytes)
        if page is not None:
            return encode_chunk(KEYS, *page)
        rows = self._rows.take(max_bytes)
        if rows:
            return encode_chunk(SESSIONS, rows)
        if self._leases:
            leases, self._leases = self._leases[:MAX_CHUNK_ROWS], self._leases[MAX_CHUNK_ROWS:]
            return encode_chunk(LEASES, leases)
        runs = take_runs(self._runs, MAX_CHUNK_ROWS, max_bytes)
        if runs:
            return encode_chunk(HISTORY, list(map(self._row_of, runs)))
        end = encode_chunk(END, hash_state(self._hashed_numbers, self._rows.digest_sum))
        self._is_done = True
        self.release()
        return end

    def _row_of(self, run: Run) -> tuple[object, ...]:
        first, last, keys, records, replaced, size_bytes, _ = run
        if not self._has_level_2:
            return first, keys, records, size_bytes
        before = [b"" if old is not None and mod_revision_of(old)[0] > self._history_begin else old for old in replaced]
        return first, last, keys, records, before, size_bytes

    def release(self) -> None:
        """End it, whether it is complete or not. Further calls do nothing."""
        if not self.is_over:
            self.is_over = True
            self._store.unfreeze()
            self._sessions.unfreeze()
            del self._keys, self._rows, self._runs
