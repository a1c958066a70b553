"""Random commands interleaved with starting, encoding, aborting and decoder snapshots."""

from random import Random
from unittest import mock

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from tests.sampling import examples
from tests.unit.statemachine.driver import Driver, chunks_of
from tests.unit.statemachine.random_commands import Draw
from zraft.protocol.codec import Op, encode_command, pack_batch
from zraft.statemachine import history, sessions, store
from zraft.statemachine.sessions import SESSION_TIMEOUT_MS
from zraft.statemachine.snapshot_decoder import StateDecoder

keys = st.binary(max_size=2) | st.sampled_from([b"a", b"b", b"c", b"d", b"e"])
values = st.sampled_from([b"", b"x", b"a longer value"])
batched = st.one_of(
    st.tuples(st.just(Op.SET), keys, values),
    st.tuples(st.just(Op.DELETE), keys),
    st.tuples(st.just(Op.CAS), keys, st.none() | values, values),
)


class Snapshots(RuleBasedStateMachine):
    """A machine that takes snapshots repeatedly, and restored copies that continue with the same log."""

    def __init__(self):
        super().__init__()
        # Small limits, so that a short run produces many chunks and session evictions.
        self.patches = [
            mock.patch.object(store, "MAX_CHUNK_ROWS", 3),
            mock.patch.object(sessions, "MAX_CHUNK_ROWS", 3),
            mock.patch.object(sessions, "MAX_SESSIONS", 4),
            mock.patch.object(history, "SAVED_WEIGHT", 4_000),
            mock.patch.object(history, "SAVED_REPLACED_BYTES", 200),
        ]
        for patch in self.patches:
            patch.start()
        self.driver = Driver()
        self.opened = [self.driver.open(), self.driver.open()]
        self.number = 0
        self.frozen = None
        self.copies = []

    def teardown(self):
        for patch in self.patches:
            patch.stop()

    def feed(self, data):
        """Apply a command, or an entry with a feature level, to the machine and all copies."""
        driver = self.driver
        index, time_ms = driver.machine.last_applied + 1, driver.time_ms
        driver.entries.append((time_ms, data))
        if isinstance(data, int):
            for machine in (driver.machine, *self.copies):
                machine.skip(index, time_ms, data)
        else:
            answers = {machine.apply(index, time_ms, data) for machine in (driver.machine, *self.copies)}
            assert len(answers) == 1

    @rule()
    def open_session(self):
        self.feed(encode_command(0, 0, 0, Op.OPEN_SESSION))
        self.opened.append(self.driver.machine.last_applied)

    @rule(which=st.integers(0, 5), arguments=st.tuples(keys, values))
    def set(self, which, arguments):
        self.command(which, Op.SET, 5, arguments)

    @rule(which=st.integers(0, 5), behind=st.integers(0, 20), key=keys)
    def delete(self, which, behind, key):
        self.command(which, Op.DELETE, behind, (key,))

    @rule(which=st.integers(0, 5), arguments=st.tuples(keys, st.none() | values, values))
    def cas(self, which, arguments):
        self.command(which, Op.CAS, 20, arguments)

    @rule(count=st.integers(1, 12), stem=keys)
    def set_many(self, count, stem):
        for number in range(count):
            self.command(0, Op.SET, 1, (stem + b"%d" % number, b"one of many"))

    @rule(count=st.integers(1, 12), stem=keys)
    def delete_many(self, count, stem):
        for number in range(count):
            self.command(0, Op.DELETE, 1, (stem + b"%d" % number,))

    @rule(which=st.integers(0, 5), behind=st.integers(0, 20), commands=st.lists(batched, min_size=1, max_size=12))
    def batch(self, which, behind, commands):
        first = self.number + 1
        self.number += len(commands)
        session = self.opened[-1 - which % len(self.opened)]
        self.feed(pack_batch(session, first, max(0, first - 1 - behind), commands))

    @rule(which=st.integers(0, 5))
    def close_session(self, which):
        self.command(which, Op.CLOSE_SESSION, 1, ())

    @rule(seed=st.integers(0, 2**32 - 1), count=st.integers(1, 6))
    def level_2_commands(self, seed, count):
        """Apply random level 2 commands, raising the feature level first if necessary."""
        if self.driver.machine.level < 2:
            self.feed(2)
        for offset in range(count):
            op, *arguments = Draw(Random(seed + offset), 0, self.driver.machine.revision).command()
            self.command(0, op, 2, arguments)

    @rule(back=st.integers(0, 4))
    def retry(self, back):
        self.feed(self.driver.entries[-1 - back % len(self.driver.entries)][1])

    @rule(step_ms=st.integers(-10, SESSION_TIMEOUT_MS // 2))
    def pass_time(self, step_ms):
        self.driver.time_ms = max(0, self.driver.time_ms + step_ms)
        self.feed(1)

    def command(self, which, op, behind, arguments):
        self.number += 1
        session = self.opened[-1 - which % len(self.opened)]
        self.feed(encode_command(session, self.number, max(0, self.number - 1 - behind), op, *arguments))

    @precondition(lambda self: self.frozen is None)
    @rule(max_bytes=st.sampled_from([1, 100, 200, 64 * 1024]))
    def freeze(self, max_bytes):
        self.max_bytes = max_bytes
        self.expected = chunks_of(self.driver.replayed(), max_bytes)
        for frozen in [copy.freeze() for copy in self.copies]:
            assert [frozen.next_chunk(max_bytes) for _ in self.expected] == self.expected
            assert frozen.next_chunk(max_bytes) is None
        self.frozen_at, self.frozen_hash = self.driver.machine.last_applied, self.driver.machine.state_hash
        self.decoder = StateDecoder()
        self.frozen = self.driver.machine.freeze()

    @precondition(lambda self: self.frozen is not None)
    @rule(count=st.integers(1, 3))
    def next_chunk(self, count):
        assert self.frozen is not None
        for _ in range(count):
            chunk = self.frozen.next_chunk(self.max_bytes)
            if chunk is None:
                assert not self.expected
                self.adopt(self.decoder.finish())
                self.frozen = None
                return
            assert chunk == self.expected.pop(0)
            self.decoder.feed(chunk)

    @precondition(lambda self: self.frozen is not None)
    @rule()
    def finish_freeze(self):
        while self.frozen is not None:
            self.next_chunk(1)

    @precondition(lambda self: self.frozen is not None)
    @rule()
    def release(self):
        self.frozen.release()
        self.frozen = None

    def adopt(self, machine):
        """Catch a restored machine up with the log and add it to the copies."""
        assert (machine.last_applied, machine.state_hash) == (self.frozen_at, self.frozen_hash)
        for index, (time_ms, data) in enumerate(self.driver.entries[self.frozen_at :], start=self.frozen_at + 1):
            if isinstance(data, int):
                machine.skip(index, time_ms, data)
            else:
                machine.apply(index, time_ms, data)
        self.copies = [*self.copies[-1:], machine]

    @invariant()
    def all_are_equal(self):
        machine = self.driver.machine
        for copy in self.copies:
            assert (copy.last_applied, copy.state_hash) == (machine.last_applied, machine.state_hash)
            assert (copy.key_count, copy.session_count) == (machine.key_count, machine.session_count)


TestSnapshots = Snapshots.TestCase
TestSnapshots.settings = settings(max_examples=examples(60), stateful_step_count=50)
