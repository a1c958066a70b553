"""The state machine that zraft replicates: committed log entries in, answers out.

Two machines that applied the same entries are equal, whatever computer, process or Python they ran on, and so are
their answers and their `state_hash`.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from zraft.errors import impossible
from zraft.levels import LEVEL_2
from zraft.statemachine.codec import (
    CodecError,
    Command,
    Refused,
    ResultCode,
    columns_of_sets,
    decode_command,
    encode_result,
    encode_revision,
    encode_revisions,
)
from zraft.statemachine.command_handlers import EFFECTS, NoCapacity
from zraft.statemachine.command_schema import Op, check_arguments
from zraft.statemachine.history import ChangeBatch, History
from zraft.statemachine.limits import MAX_KEPT_BYTES, Arguments, check_set, failed_command
from zraft.statemachine.query_handlers import answer_query, encode_changes
from zraft.statemachine.query_schema import Details
from zraft.statemachine.sessions import Answers, Session, Sessions
from zraft.statemachine.snapshot_encoder import FrozenState, hash_state, hashed_numbers
from zraft.statemachine.store import Store
from zraft.statemachine.write_set import WriteSet

# Looking an enum's member up costs more than the comparison, and these are compared for every entry.
_OPEN_SESSION, _CLOSE_SESSION = int(Op.OPEN_SESSION), int(Op.CLOSE_SESSION)
_SET, _BATCH, _TRANSACTION = int(Op.SET), int(Op.BATCH), int(Op.TRANSACTION)
_OK = int(ResultCode.OK)

_SESSION_UNKNOWN = encode_result(ResultCode.SESSION_UNKNOWN)
_ALREADY_ANSWERED = encode_result(ResultCode.ALREADY_ANSWERED)
_TOO_MANY_UNANSWERED = encode_result(ResultCode.TOO_MANY_UNANSWERED)
_CLOSED = encode_result(ResultCode.OK)


Effect = tuple[Session | None, int, WriteSet, Answers, bytes, int]
"""What an entry does: (session, acknowledged, writes, new_answers, answer, number of commands). The session is None if
there is none, or the entry is malformed; then only its time has an effect."""


class StateMachine:
    """Keys, leases and sessions as of the entry `last_applied`.

    `apply` and `skip` take the log's entries one after the other, without a gap. They work out the effect of an entry
    before they change anything, so an exception leaves the state and `last_applied` as they were, together
    (state-and-index-move-together)."""

    def __init__(self, history_bytes: int | None = None) -> None:
        """`history_bytes`: how much memory the latest changes may take; None: `history.HISTORY_BYTES`."""
        self._store = Store(history_bytes)
        self._sessions = Sessions()
        self.last_applied = 0
        """Index of the last entry that was applied or skipped; 0: none."""
        self.log_time_ms = 0
        """The log's own clock at the last applied entry."""
        self.commands = 0
        """How many this machine has applied since it was made; those of a batch count one by one."""
        self._frozen: FrozenState | None = None
        self.on_progress: Callable[[], None] = _ignore_progress
        """Called between commands, because one entry with many transactions can take seconds."""
        self._expected: tuple[tuple[int, int, bytes], Effect] | None = None

    @classmethod
    def restored(cls, store: Store, sessions: Sessions, last_applied: int, log_time_ms: int) -> StateMachine:
        """Return a machine that continues from the state of another one. It owns `store` and `sessions`."""
        machine = cls()
        machine._store, machine._sessions = store, sessions
        machine.last_applied, machine.log_time_ms = last_applied, log_time_ms
        return machine

    @property
    def level(self) -> int:
        """The feature level, which says which commands are valid."""
        return self._store.level

    @property
    def revision(self) -> int:
        """The revision of the store. It grows with every command that changes a key."""
        return self._store.revision

    @property
    def highest_number(self) -> int:
        """The epoch of a history that starts with this state must be above this revision or id."""
        return max(self._store.revision, self._store.last_id, self.last_applied)

    @property
    def key_count(self) -> int:
        return len(self._store)

    @property
    def session_count(self) -> int:
        return len(self._sessions)

    @property
    def lease_count(self) -> int:
        return len(self._store.leases)

    @property
    def lock_count(self) -> int:
        """The number of locks, semaphores and elections that somebody holds."""
        return self._store.leases.lock_count

    @property
    def next_lease_ends_ms(self) -> int | None:
        """The log time from which on the next entry ends a lease, unless it is renewed; None: there is no lease."""
        return self._store.leases.next_due_ms

    @property
    def state_hash(self) -> str:
        """16 hexadecimal digits that differ for different states: keys with revisions, the store's revision, sessions
        and log time; from feature level 2 on also leases, the level, and the oldest revision that may be read.

        Keys are digested when they change. Each call digests the sessions that were used since the last one."""
        return hash_state(hashed_numbers(self._store, self.log_time_ms), self._sessions.digest_sum)

    def apply(self, index: int, time_ms: int, data: bytes) -> bytes:
        """Apply the committed command `data` at `index` and return its encoded result.

        `time_ms` is the time that the leader stamped on the entry; log time is the largest stamp so far. No content
        of `data` raises: what is wrong with a command is its result. Raises `ImpossibleState` if `index` does not
        follow `last_applied`.
        """
        if index != self.last_applied + 1:
            raise impossible("an entry applied out of order", index=index, last_applied=self.last_applied)
        now_ms = time_ms if time_ms > self.log_time_ms else self.log_time_ms
        expected, self._expected = self._expected, None
        if expected is not None and expected[0] == (index, time_ms, data):
            effect: Effect | None = expected[1]
        else:
            effect = self._work_out(index, now_ms, data)
        if effect is None:
            return self._open_or_close(index, now_ms, data)
        session, acknowledged, writes, new_answers, answer, commands = effect
        if session is not None:
            self._sessions.keep(session)
        # From here on nothing is computed any more, only assigned.
        self._store.commit(writes, len(data))
        if session is not None:
            self._sessions.use(session, index, now_ms, acknowledged, new_answers)
        self.commands += commands
        self._sessions.expire(now_ms)
        self.log_time_ms, self.last_applied = now_ms, index
        return answer

    def expect(self, index: int, time_ms: int, data: bytes) -> None:
        """Work out in advance what `apply` with the same arguments will do, so that it takes less time.

        Changes nothing, and is of no use if another entry comes next."""
        if index == self.last_applied + 1:  # else what was worked out for the next entry stays
            effect = self._work_out(index, max(self.log_time_ms, time_ms), data)
            self._expected = None if effect is None else ((index, time_ms, data), effect)

    def skip(self, index: int, time_ms: int, level: int = 1, epoch: int = 0) -> None:
        """Pass over a committed entry that is no command, such as a leader's no-op. Its time counts. `level`: the
        feature level that it names; the machine's level never falls. `epoch`: see `start_epoch`."""
        if index != self.last_applied + 1:
            raise impossible("an entry skipped out of order", index=index, last_applied=self.last_applied)
        self.start_epoch(epoch)
        self._pass_over(index, max(self.log_time_ms, time_ms))
        if level > self._store.level:
            self._store.raise_level(level)

    def start_epoch(self, epoch: int) -> None:
        """Count session and lease ids from `epoch`, unless they do already. A state that comes from another history
        also continues at that revision, so fencing tokens rise and watch positions from there are refused."""
        if epoch > self._store.last_id:
            self._store.last_id = epoch
            if self.last_applied:
                self._store.begin_anew(epoch)

    def jump(self, index: int, level: int) -> None:
        """Make the present state the beginning of another log, which continues after entry `index` at this feature
        level. Raises `ImpossibleState` if `index` was passed already."""
        if index < self.last_applied:
            raise impossible("a jump back", index=index, last_applied=self.last_applied)
        self._store.level = max(level, self._store.level)
        self._store.begin_anew(self._store.revision)
        self.last_applied = index

    def query(self, data: bytes, now_ms: int = 0) -> bytes:
        """Answer a query. `now_ms`: the log's clock, if it is known to be ahead of `log_time_ms`.

        Changes nothing, and raises for no content of `data`."""
        return answer_query(self._store, data, max(self.log_time_ms, now_ms))

    def changes_since(
        self, since: int, start: bytes, end: bytes | None, details: Details | None = None
    ) -> ChangeBatch | None:
        """As `Store.changes_since`."""
        return self._store.changes_since(since, start, end, details)

    def encode_changes(self, batch: ChangeBatch | None) -> bytes:
        """As `reading.encode_changes`."""
        return encode_changes(self._store, batch)

    @property
    def history(self) -> History:
        """The latest changes."""
        return self._store.history

    def freeze(self) -> FrozenState:
        """Return the present state, to be serialized in pieces while further entries are applied.

        Takes O(sessions) and copies no keys. Raises `ImpossibleState` if an earlier one is neither done nor
        released."""
        if self._frozen is not None and not self._frozen.is_over:
            raise impossible("a state frozen twice", last_applied=self.last_applied)
        self._frozen = FrozenState(self._store, self._sessions, self.last_applied, self.log_time_ms)
        return self._frozen

    def discard_slice(self, count: int) -> bool:
        """Free up to `count` keys, sessions and answers, or a little more, of a machine that is not needed any more.
        Returns whether anything is left.

        To free a million keys at once would hold the interpreter's lock for too long. After the first call no other
        method may be called. A frozen state is released."""
        if self._frozen is not None:
            self._frozen.release()
        freed = self._store.discard(count)
        if freed < count:
            self._sessions.discard(count - freed)
        return bool(self._store or self._store.history or self._sessions)

    def _pass_over(self, index: int, now_ms: int) -> None:
        """Apply an entry without a command that has an effect. Leases may end all the same."""
        self._store.commit(WriteSet(self._store, index, now_ms))
        self._sessions.expire(now_ms)
        self.log_time_ms, self.last_applied = now_ms, index

    def _work_out(self, index: int, now_ms: int, data: bytes) -> Effect | None:
        """Return what an entry does, without doing it. None: it opens or closes a session."""
        store = self._store
        try:
            session_id, number, acknowledged, op, arguments = decode_command(data, store.level)
        except CodecError as error:
            answer = encode_result(ResultCode.BAD_COMMAND, str(error))
            return None, 0, WriteSet(store, index, now_ms), {}, answer, 0
        if op == _OPEN_SESSION:
            return None
        writes = WriteSet(store, index, now_ms)
        session = self._sessions.find(session_id, now_ms)
        if session is None:
            return None, 0, writes, {}, _SESSION_UNKNOWN, 0
        if op == _CLOSE_SESSION and _is_to_close(session, number, arguments):
            return None
        new_answers: Answers = {}
        if op == _BATCH:
            writes, answer = self._answer_batch(session, number, acknowledged, arguments[0], writes, new_answers)
            return session, acknowledged, writes, new_answers, answer, len(arguments[0])
        if op == _TRANSACTION and session.kept_bytes(acknowledged) > MAX_KEPT_BYTES:
            writes.capacity = None
        most = session.free_answers(acknowledged, 1)
        answer = self._answer(session, number, most, op, arguments, writes, new_answers)
        return session, acknowledged, writes, new_answers, answer, 1

    def _open_or_close(self, index: int, now_ms: int, data: bytes) -> bytes:
        session_id, _, _, op, arguments = decode_command(data, self._store.level)
        if op == _CLOSE_SESSION:
            self._sessions.close(session_id)
            result = _CLOSED
        elif arguments:
            result = self._execute(op, arguments, WriteSet(self._store, index, now_ms))
        else:
            session_id = self._store.last_id + 1 if self._store.last_id else index
            result = encode_result(_OK, session_id)
        self._pass_over(index, now_ms)
        if op == _OPEN_SESSION and not arguments:
            self._sessions.open(session_id, index, now_ms)
            if self._store.last_id:
                self._store.last_id = session_id
        return result

    def _answer_batch(
        self,
        session: Session,
        first: int,
        acknowledged: int,
        commands: Sequence[Command],
        writes: WriteSet,
        new_answers: Answers,
    ) -> tuple[WriteSet, bytes]:
        """Return what the commands of a batch write, and the result of the batch. `writes` is empty as yet."""
        answers = _answer_sets(session, first, commands, writes, new_answers)
        if answers is None:
            writes = WriteSet(self._store, writes.index, writes.now_ms)  # the other one may have some of the sets
            if self._store.level >= LEVEL_2 and session.kept_bytes(acknowledged) > MAX_KEPT_BYTES:
                writes.capacity = None
            most = session.free_answers(acknowledged, len(commands))
            answers = [
                self._answer(session, number, most, command[0], command[1:], writes, new_answers)
                for number, command in enumerate(commands, start=first)
            ]
        return writes, encode_result(_OK, answers)

    def _answer(
        self,
        session: Session,
        number: int,
        most_new: int,
        op: int,
        arguments: Arguments,
        writes: WriteSet,
        new_answers: Answers,
    ) -> bytes:
        """Return the result of one command, which may be an earlier one.

        If it is executed now, what it changes goes into `writes`, and its answer into `new_answers`, which may have at
        most `most_new`. Touches nothing else."""
        answer = session.answers.get(number)
        if answer is not None:
            return answer
        if number <= session.acknowledged:
            return _ALREADY_ANSWERED
        if len(new_answers) >= most_new:
            return _TOO_MANY_UNANSWERED
        self.on_progress()
        try:
            new_answers[number] = answer = self._execute(op, arguments, writes)
        except NoCapacity:
            return _TOO_MANY_UNANSWERED
        return answer

    def _execute(self, op: int, arguments: Arguments, writes: WriteSet) -> bytes:
        try:
            if op == _SET:  # most commands by far, so it takes the shortest way to the same result
                check_set(arguments)
                writes.set_all(arguments[:1], arguments[1:])
                return encode_revision(writes.revision)
            checked = check_arguments(op, arguments, self._store.level)
            return encode_result(_OK, *EFFECTS[op](writes, *checked))
        except CodecError as error:
            return encode_result(ResultCode.BAD_COMMAND, str(error))
        except Refused as refusal:
            return encode_result(refusal.code, refusal.value)
        except NoCapacity:
            raise
        except MemoryError:
            raise  # a problem of this node: on others the same entry succeeds
        except Exception as error:
            # It would be raised on every node, and again after every restart. So it becomes the command's answer.
            return encode_result(ResultCode.BAD_COMMAND, str(failed_command(error)))


def _ignore_progress() -> None:
    pass


def _answer_sets(
    session: Session, first: int, commands: Sequence[Command], writes: WriteSet, new_answers: Answers
) -> Sequence[bytes] | None:
    """Return the results of a batch of correct sets that come for the first time, as nearly all batches are: they are
    worked out together. None: it is another batch."""
    count = len(commands)
    columns = columns_of_sets(commands) if session.expects(first, count) else None
    if columns is None:
        return None
    try:
        answers = encode_revisions(writes.revision + 1, count)
        writes.set_all(*columns)
    except MemoryError:
        raise  # see _execute
    except Exception:
        return None  # each command is executed alone, and the one that causes it fails alone
    new_answers.update(zip(range(first, first + count), answers, strict=True))
    return answers


def _is_to_close(session: Session, number: int, arguments: Arguments) -> bool:
    """Whether a CLOSE_SESSION is correct, and comes for the first time."""
    return not arguments and number > session.acknowledged and number not in session.answers
