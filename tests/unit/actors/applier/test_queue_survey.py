"""The applier measures all queues in slices, and reports only waits that it has seen."""

from itertools import count
from random import Random

import pytest

from tests.unit.fake_bus import FakeContext, run_batch
from tests.unit.statemachine.claim_driver import LEASE, batch, take, with_items
from zraft.actors.applier import queue_survey
from zraft.actors.applier.actor import Applier
from zraft.actors.applier.queue_survey import MAX_ROWS, PAUSE_MS, REUSE_MS, QueueSurvey
from zraft.actors.applier.snapshot_policy import SnapshotPolicy
from zraft.messages import QueueReport, QueueRow, SnapshotRead, SurveyQueues
from zraft.protocol.codec import Op
from zraft.protocol.key_layout import stamp
from zraft.recipes.queue.layout import Layout
from zraft.statemachine.key_order import KeyOrder

UNIX_MS = 1_767_000_000_123


def record_of(name, queue=b"q"):
    return Layout(queue).record_key(name)


class Leader:
    def __init__(self):
        self.user = with_items()
        self.context = FakeContext("applier")
        self.surveys = QueueSurvey(self.context, self.user.machine.contents)
        self.waiters = {}
        self.numbers = count()
        self.slices = 0

    @property
    def unix_ns(self):
        return (UNIX_MS + self.context.now_ms()) * 1_000_000

    def set(self, keys, value=b""):
        for start in range(0, len(keys), 256):
            batch(self.user, *((Op.SET, key, value) for key in keys[start : start + 256]))

    def put(self, jobs=1, queue=b"q", age_ms=1, claim=None, suffix=b"", priority=0):
        due_ns = self.unix_ns - age_ms * 1_000_000
        names = [b"%s-%08x%s" % (stamp(due_ns, priority), next(self.numbers), suffix) for _ in range(jobs)]
        self.set([queue + b"/items/" + name for name in names], b"payload")
        if claim is not None:
            self.set([queue + b"/claims/" + name for name in names], claim)
        return names

    def fail(self, name, attempts=2, queue=b"q"):
        """Write the record of a job, on a worker whose clock is decades behind."""
        self.set([record_of(name, queue)], b"%s %d 0000000001 failure ValueError" % (name, attempts))

    def delete(self, *keys):
        batch(self.user, *((Op.DELETE, key) for key in keys))

    def survey(self, after_ms=0, between_slices=lambda: None):
        self.context.clock.now_ms += after_ms
        self.surveys.begin(SurveyQueues(self.unix_ns), self.waiters.items)
        self.slices = 0
        while self.surveys.next_ms is not None:
            self.context.clock.now_ms = max(self.context.now_ms(), self.surveys.next_ms)
            self.surveys.run_slice()
            self.slices += 1
            between_slices()
        [(to, report)] = self.context.taken()
        assert to == "monitor"
        return report

    def row(self, after_ms=0):
        [row] = self.survey(after_ms).rows
        return row


@pytest.fixture
def leader():
    return Leader()


def test_a_queue_has_its_four_counts_its_oldest_due_job_and_its_clients(leader):
    leader.put(3, age_ms=90_001, claim=b"worker")
    leader.put(1_301, age_ms=80_001, claim=b"delayed")
    leader.put(1, age_ms=7_013, suffix=b"+002")
    leader.put(6)
    leader.put(2, age_ms=-60_000, claim=b"delayed")
    leader.put(14, queue=b"q/dead", suffix=b"+000")
    leader.set([b"q/.errors/00000001-0000000000000001"])
    leader.waiters |= {b"q": 5, b"q/dead": 1}
    assert leader.row() == QueueRow(b"q", 7, 1_303, 3, 14, 5, 7_013, 0)


def test_queues_are_found_among_other_keys_and_without_any(leader):
    leader.set([b"%s/items/%d" % (name, number) for name in (b"a", b"m") for number in range(1_500)])
    leader.set([b"file/items/0000000000000001-00000001.txt"])
    for queue in (b"", b"b", b"b/c", b"b0", b"n/items/x", b"only/dead", b"\xff\n"):
        leader.put(2, queue)
    leader.waiters[b"empty"] = 3
    counts = {row.name: (row.waiting, row.dead, row.clients) for row in leader.survey().rows}
    with_jobs = dict.fromkeys((b"", b"b", b"b/c", b"b0", b"n/items/x", b"\xff\n"), (2, 0, 0))
    assert counts == {**with_jobs, b"only": (0, 2, 0), b"empty": (0, 0, 3)}


def test_a_key_that_no_queue_wrote_has_no_age(leader):
    leader.set([b"q/items/-x", b"q/items/0"])
    leader.put(age_ms=313)
    assert leader.row().oldest_due_ms == 313


def test_the_claims_of_deleted_jobs_do_not_make_a_count_negative(leader):
    names = leader.put(2, claim=b"worker") + leader.put(3, claim=b"delayed")
    leader.delete(*(b"q/items/" + name for name in names[1:]))
    assert leader.row() == QueueRow(b"q", claimed=1)


def test_a_job_that_is_not_due_is_neither_old_nor_late(leader):
    leader.put(age_ms=-600_000)
    leader.row()
    assert leader.row(15_013) == QueueRow(b"q", waiting=1)


@pytest.mark.slow
def test_the_wait_of_a_queue_without_workers_grows(leader):
    leader.put(5)
    waits = []
    for _ in range(400):
        waits.append(leader.row(15_013).wait_ms)
        leader.put()
    assert waits == [15_013 * number for number in range(400)]
    assert len(leader.surveys._witnesses[b"q"]) < 50


def test_a_queue_is_late_even_if_its_newest_jobs_are_canceled(leader):
    leader.put()
    for number in range(3):
        [name] = leader.put()
        assert leader.row(15_013).wait_ms == 15_013 * number
        leader.delete(b"q/items/" + name)


def test_a_queue_that_moves_but_falls_behind_shows_most_of_its_wait(leader):
    names = []
    for _ in range(100):
        names += leader.put(3)
        leader.delete(b"q/items/" + names.pop(0))
        row = leader.row(15_013)
        assert 0.8 * row.oldest_due_ms - 2 * 15_013 <= row.wait_ms <= row.oldest_due_ms
    assert row.wait_ms > 600_000


def test_a_job_that_was_claimed_between_two_surveys_has_not_waited(leader):
    [name] = leader.put(age_ms=3_600_000)
    for _ in range(3):
        row = leader.row(15_013)
        assert (row.oldest_due_ms > 3_600_000, row.wait_ms) == (True, 0)
        assert take(leader.user) == b"payload"
        leader.delete(b"q/claims/" + name)


def test_a_job_has_not_waited_while_it_had_a_claim(leader):
    [name] = leader.put()
    leader.row()
    leader.set([b"q/claims/" + name], b"%d" % LEASE)  # as 0.2.0 does, which leaves the job unchanged
    assert leader.row(15_013).wait_ms == 0
    leader.delete(b"q/claims/" + name)
    assert [leader.row(15_013).wait_ms for _ in range(2)] == [0, 15_013]


def test_a_job_has_been_failing_since_a_survey_first_saw_that(leader):
    first, second = leader.put(2, age_ms=3_600_000)
    leader.row()
    leader.fail(first)
    assert leader.row(15_013)[-2:] == (1, 0)
    leader.fail(first, 3)
    leader.fail(second)
    assert leader.row(15_013)[-2:] == (2, 15_013)
    leader.delete(b"q/items/" + first, record_of(first))
    assert leader.row(7_001)[-2:] == (1, 7_001)
    leader.delete(b"q/items/" + second)
    assert leader.survey().rows == () and leader.surveys._failing == {}


def test_jobs_that_recover_do_not_add_up(leader):
    names = leader.put(40)
    for number, name in enumerate(names):
        leader.fail(name)
        assert leader.row(15_013).failing_ms == 15_013 * min(number, 2)
        if number >= 2:
            leader.delete(b"q/items/" + names[number - 2], record_of(names[number - 2]))


def test_a_job_that_was_requeued_between_two_surveys_starts_again(leader):
    [name] = leader.put()
    leader.fail(name)
    leader.row()
    leader.delete(record_of(name))
    leader.fail(name, 1)
    assert leader.row(86_400_000)[-2:] == (1, 0)


def test_small_queues_in_trouble_are_named_among_many_large_ones(leader):
    leader.put(1, b"stuck")
    leader.survey()
    leader.put(1, b"failing/dead")
    leader.fail(*leader.put(1, b"retrying", claim=b"delayed"), queue=b"retrying")
    for number in range(MAX_ROWS + 37):
        leader.put(3, b"busy%d" % number, age_ms=3_600_000)
    report = leader.survey(15_013)
    assert (len(report.rows), report.queues) == (MAX_ROWS, MAX_ROWS + 40)
    assert {b"stuck", b"failing", b"retrying"} <= {row.name for row in report.rows}
    assert [others.waiting for others in report.others] == [3 * 40]


@pytest.mark.slow
def test_the_row_of_the_other_queues_shows_their_trouble(leader):
    for number in range(MAX_ROWS + 2):
        leader.fail(*leader.put(1, b"q%d" % number), queue=b"q%d" % number)
        leader.put(3, b"q%d/dead" % number)
    leader.survey()
    [others] = leader.survey(400_013).others
    assert (others.waiting, others.dead, others.failing) == (2, 6, 2) and 400_000 < others.failing_ms < 401_000
    assert 400_000 < others.wait_ms < 401_000 and 400_000 < others.oldest_due_ms < 401_000


@pytest.mark.slow
def test_the_cost_does_not_depend_on_the_backlog(leader):
    leader.put(20_011)
    assert (leader.row().waiting, leader.slices) == (20_011, 1)


@pytest.mark.slow
def test_a_long_survey_pauses_and_survives_changes(leader, monkeypatch):
    monkeypatch.setattr(queue_survey, "SLICE_UNITS", 1)
    names = leader.put(1_301, age_ms=9_001, claim=b"delayed") + leader.put(97)
    for name in names[:300]:
        leader.fail(name)
    leader.put(7, b"untouched")
    random = Random(5)

    def change():
        if leader.surveys.next_ms is None:
            return
        leader.surveys.run_slice()  # too early
        leader.surveys.begin(SurveyQueues(0), leader.waiters.items)  # already running
        for name in random.sample(names, 20):
            leader.delete(b"q/items/" + name, b"q/claims/" + name, record_of(name))

    began_ms = leader.context.now_ms()
    report = leader.survey(between_slices=change)
    assert leader.slices > 20 and report.reuse_ms == leader.slices * REUSE_MS
    assert leader.context.now_ms() - began_ms == (leader.slices - 1) * PAUSE_MS
    assert all(min(row[1:]) >= 0 for row in report.rows) and report.rows[-1].waiting == 7


def test_the_key_index_counts_any_range():
    random = Random(7)
    order = KeyOrder()
    assert order.count_between(b"", b"z") == 0
    order.update(b"%05d" % number for number in range(100, 9_000, 2))
    for _ in range(300):
        start, end = sorted(b"%05d" % random.randrange(10_000) for _ in range(2))
        assert order.count_between(start, end) == len(list(order.irange(start, end, (True, False))))


def test_the_applier_runs_a_survey_only_after_it_has_loaded_its_snapshot():
    context = FakeContext("applier")
    applier = Applier(context, SnapshotPolicy())
    applier.on_start()
    context.taken()
    run_batch(applier, ("monitor", SurveyQueues(1)))
    assert (context.taken(), applier.wakeup_ms) == ([], None)
    run_batch(applier, ("snapshot_writer", SnapshotRead("", 0, 0, b"", 0)))
    assert context.taken() == [("monitor", QueueReport((), (), 0, REUSE_MS))]


def test_an_idle_applier_wakes_up_for_the_next_slice(leader, monkeypatch):
    monkeypatch.setattr(queue_survey, "SLICE_UNITS", 1)
    leader.put()
    applier = Applier(leader.context, SnapshotPolicy())
    applier.use_machine(leader.user.machine)
    run_batch(applier, ("monitor", SurveyQueues(leader.unix_ns)))
    assert applier.wakeup_ms == leader.context.now_ms() + PAUSE_MS


@pytest.mark.parametrize("oldest", [0, 1, 5, 9])
def test_the_age_is_that_of_the_oldest_waiting_job_of_any_priority(oldest):
    leader = Leader()
    leader.put(priority=9, age_ms=-60_000)  # its producer's clock is ahead
    assert leader.row().oldest_due_ms == 0
    for priority in (0, 1, 5, 9):
        leader.put(priority=priority, age_ms=90_000, claim=b"")
        leader.put(2, priority=priority, age_ms=7_000 if priority == oldest else 1_000)
    assert leader.row().oldest_due_ms == 7_000


def test_a_job_that_urgent_ones_keep_overtaking_is_seen_waiting():
    leader = Leader()
    leader.put()
    for seconds in range(0, 50, 10):
        [urgent] = leader.put(priority=9)
        assert leader.row().wait_ms == 1000 * seconds
        leader.delete(b"q/items/" + urgent)
        leader.context.clock.now_ms += 10_000
