"""Checks feature level 2 against a reference model, with random commands, batches, retries, snapshots and queries."""

from random import Random
from unittest import mock

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule

from tests.sampling import examples
from tests.unit.statemachine.driver import Driver, chunks_of, restored
from tests.unit.statemachine.naive_model import Model
from tests.unit.statemachine.random_commands import Draw
from tests.unit.statemachine.recount import assert_counters_match
from zraft.protocol.codec import Query, ResultCode, decode_result, encode_query, pack_batch
from zraft.statemachine import history

seeds = st.integers(0, 2**32 - 1)


class ModelComparison(RuleBasedStateMachine):
    """Hypothesis chooses the steps, but only seeds for their details, because drawing everything would be slow."""

    def __init__(self):
        super().__init__()
        self.patches = [
            mock.patch.object(history, "MAX_WATCH_BYTES", 5),
            mock.patch.object(history, "MAX_SCANNED_CHANGES", 7),
            mock.patch.object(history, "MAX_CHUNK_ROWS", 2),  # changes of one revision in several rows
        ]
        for patch in self.patches:
            patch.start()
        self.driver, self.model = Driver(level=2), Model()
        self.session = self.driver.open()
        self.model.pass_time(self.driver.time_ms)
        self.answers = []  # (command, result) by sequence number

    def draw(self, seed):
        return Draw(Random(seed), self.model.oldest, self.model.revision)

    def expect(self, command, answer):
        op, *arguments = command
        assert answer == self.model.execute(op.name.lower(), *arguments), command
        self.answers.append((command, answer))

    @rule(seed=seeds, count=st.integers(1, 12))
    def commands(self, seed, count):
        for offset in range(count):
            command = self.draw(seed + offset).command()
            number = len(self.answers) + 1
            self.model.pass_time(self.driver.time_ms)
            self.expect(command, self.driver.command(self.session, number, max(0, number - 5), *command))

    @rule(seed=seeds, size=st.integers(2, 12))
    def batch(self, seed, size):
        self.send([self.draw(seed + offset).command() for offset in range(size)])

    @rule(seed=seeds, size=st.integers(2, 12))
    def batch_of_sets(self, seed, size):
        self.send(self.draw(seed).sets(size))

    def send(self, batch):
        number = len(self.answers) + 1
        self.model.pass_time(self.driver.time_ms)
        code, answers = self.driver.raw(pack_batch(self.session, number, max(0, number - 5), batch))
        assert code == ResultCode.OK
        for command, answer in zip(batch, answers, strict=True):
            self.expect(command, decode_result(answer))

    @rule(back=st.integers(1, 4))
    def retry(self, back):
        if len(self.answers) >= back:
            command, answer = self.answers[-back]
            self.model.pass_time(self.driver.time_ms)
            assert self.driver.command(self.session, len(self.answers) + 1 - back, 0, *command) == answer

    @rule(step_ms=st.integers(-4_000, 4_000), is_idle=st.booleans())
    def pass_time(self, step_ms, is_idle):
        """Move the clock, possibly backward as after a leader change.

        With `is_idle` the leader appends an empty entry. Otherwise leases expire with the next command.
        """
        self.driver.time_ms = max(0, self.driver.time_ms + step_ms)
        if is_idle:
            self.driver.skip()
            self.model.pass_time(self.driver.time_ms)

    @rule()
    def restart(self):
        self.driver.machine = restored(chunks_of(self.driver.machine, 100))

    @rule(seed=seeds)
    def queries(self, seed):
        for offset in range(20):
            query, *arguments = self.draw(seed + offset).query()
            if query == Query.READ:
                revision, *read = arguments
                assert self.query(query, revision, 10_000, *read) == self.model.read_at(revision, *read), arguments
            elif query == Query.RANGE:
                assert self.query(query, *arguments, 10_000) == self.model.range(*arguments), arguments
            else:
                self.watch(*arguments)

    def watch(self, since, *wanted):
        """Page through the changes, checking that each response contains only whole revisions."""
        while True:
            answer = self.query(Query.CHANGES, since, *wanted)
            until = answer[2] if answer[0] == ResultCode.OK else 0
            assert answer == self.model.changes_since(since, until, *wanted), (since, wanted)
            if until in (0, since) or until >= self.model.revision:
                return
            since = until

    @invariant()
    def keys_and_leases_are_equal(self):
        model = self.model
        assert self.query(Query.READ, 0, 10_000, b"", None) == model.read_at(0, b"", None, None, 0, False, False, ())
        rows = [(lease, ttl, end - model.now) for lease, (ttl, end) in sorted(model.leases.items())]
        assert self.query(Query.LEASES, None, 10) == (0, tuple(rows), False, model.revision, ("",) * len(rows))
        for lease, ttl, left in rows:
            keys = tuple(key for key, entry in sorted(model.keys.items()) if entry[5] == lease)
            assert self.query(Query.LEASE, lease)[:6] == (0, ttl, left, keys, model.revision, "")

    @invariant()
    def counters_match_a_recount(self):
        assert_counters_match(self.driver.machine)

    def query(self, query, *arguments):
        return decode_result(self.driver.machine.query(encode_query(query, *arguments)))

    def teardown(self):
        for patch in self.patches:
            patch.stop()
        assert self.driver.replayed().state_hash == self.driver.machine.state_hash


TestModelComparison = ModelComparison.TestCase
TestModelComparison.settings = settings(max_examples=examples(60), stateful_step_count=30)
