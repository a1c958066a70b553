"""What happens to a child process and its subprocesses after a job has failed, and what the log says."""

import logging
import os
import sys

import pytest

from tests.unit.recipes.queue import children
from tests.unit.recipes.queue.children import dead_letters, eventually, filled, is_running, working
from zraft.recipes.queue.delivery import Delivery
from zraft.recipes.queue.isolation import parent, process, replacement

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")]
jobs, store = children.jobs, children.store


@pytest.fixture(autouse=True)
def only_the_first_restart_is_affordable(monkeypatch):
    monkeypatch.setattr(replacement, "RESTART_SHARE", 1e-6)
    monkeypatch.setattr(process, "EXIT_SECONDS", 30)


def child_numbers(client, jobs, *values):
    """Run these jobs, and return the number of the child that ran each."""
    filled(client, *values).work(jobs, isolate=True, until_empty=True)
    return list(map(jobs.notes("loading").index, jobs.notes("started")))


@pytest.mark.parametrize("on_load", [None, "leaves_a_subprocess"])
def test_a_child_is_replaced_if_that_is_affordable_or_it_keeps_failing(client, jobs, on_load):
    jobs.on_load = on_load
    first, second = ["registers_an_exit_handler", "leaves_a_zombie", "raises"], ["raises", "healthy"] * 3
    assert child_numbers(client, jobs, *first, *second, *["raises"] * 3, "healthy") == [0] * 3 + [1] * 9 + [2]
    assert jobs.notes("exited") == [True]


def test_restarts_take_a_tenth_of_the_time_and_forced_ones_leave_no_debt(monkeypatch):
    monkeypatch.undo()
    monkeypatch.setattr(replacement, "monotonic", lambda: now)
    now, restarts = 0, []
    budget = replacement.Budget()
    for _ in range(100):
        budget.charge(2)
    for now in range(1, 70):
        budget.failed_in_a_row.add(str(now))
        if budget.allows_restart:
            budget.charge(2)
            restarts.append(now)
    assert restarts == [3, 6, 20, 40, 60]


@pytest.mark.parametrize("job", ["fails_with_an_orphan", "runs_out_of_memory"])
def test_some_failures_end_the_child_before_the_retry_whatever_that_costs(client, jobs, monkeypatch, job):
    def move(self, *arguments):
        eventually(lambda: not any(map(is_running, jobs.notes("subprocess") + jobs.notes("started"))))
        return original(self, *arguments)

    original = Delivery._move
    monkeypatch.setattr(Delivery, "_move", move)
    assert child_numbers(client, jobs, "raises", job, "healthy") == [0, 1, 2]


@pytest.mark.parametrize("first", ["leaves_a_subprocess", "leaves_a_session", "fails_after_done"])
def test_the_processes_of_successful_jobs_are_spared(client, jobs, first):
    with working(filled(client, first, "raises", "fails_with_an_orphan", "healthy"), jobs):
        eventually(lambda: jobs.notes("healthy"))
        assert list(map(is_running, jobs.notes("subprocess"))) == [True, True]


def test_a_child_is_replaced_again_once_the_processes_of_earlier_jobs_have_ended(client, jobs):
    queue = filled(client, "leaves_a_subprocess", "healthy")
    with working(queue, jobs):
        eventually(lambda: jobs.notes("healthy"))
        os.kill(*jobs.notes("subprocess"), 9)
        eventually(lambda: not is_running(*jobs.notes("subprocess")))
        queue.put("fails_with_an_orphan")
        eventually(lambda: len(jobs.notes("loading")) == 2)


def test_a_pool_that_has_ended_does_not_keep_the_child(client, jobs):
    assert child_numbers(client, jobs, "uses_a_pool", "raises", "healthy") == [0, 0, 1]


def test_a_child_stays_if_its_processes_cannot_be_listed(client, jobs, monkeypatch):
    monkeypatch.setattr(replacement, "_read", lambda path: b"")
    assert child_numbers(client, jobs, "raises", "healthy") == [0, 0]


@pytest.mark.sample(1)
@pytest.mark.parametrize(("job", "timeout"), [("raises", None), ("waits", 0.1)])
def test_a_replacement_that_cannot_load_is_retried_without_a_claim(client, jobs, caplog, monkeypatch, job, timeout):
    monkeypatch.setattr(parent, "FIRST_RETRY_SECONDS", 0.01)
    jobs.on_load = "raises_unless_first"
    queue = filled(client, job, "healthy")
    with working(queue, jobs, timeout=timeout):
        eventually(lambda: "no funds; trying again in 0.02 s" in caplog.text)
        assert queue.counts().waiting == 1
        jobs.note("go", True)
        eventually(lambda: not queue.size())


def test_a_stop_ends_the_pause_before_the_next_load(client, jobs, caplog, monkeypatch):
    monkeypatch.setattr(parent, "FIRST_RETRY_SECONDS", 1000)
    jobs.on_load = "raises_unless_first"
    with working(filled(client, "raises"), jobs, grace=1000):
        eventually(lambda: "trying again" in caplog.text)
    assert len(jobs.notes("loading")) == 2


@pytest.mark.parametrize("on_load", ["raises_unless_first", "waits_unless_first"])
def test_work_raises_if_no_replacement_loads_for_too_long(client, jobs, monkeypatch, on_load):
    monkeypatch.setattr(parent, "GIVE_UP_SECONDS", 0.5)
    jobs.on_load = on_load
    queue = filled(client, "raises", "healthy")
    with pytest.raises(RuntimeError, match="cannot load the handler"):
        queue.work(jobs, isolate=True)
    assert queue.take(0).attempts == 1


def errors(caplog):
    return [record.message for record in caplog.records if record.levelno >= logging.ERROR]


def test_only_a_clean_exit_after_done_logs_no_error(client, jobs, caplog):
    assert child_numbers(client, jobs, "recycles 0", "recycles 3", "exits_normally") == [0, 1, 2]
    assert [message[-8:] for message in errors(caplog)] == ["status 3", "status 0"]


@pytest.mark.parametrize(("job", "count"), [("recycles 0", 0), ("exits_normally", 1), ("recycles 3", 2)])
def test_the_same_holds_in_a_thread(client, jobs, caplog, job, count):
    with pytest.raises(SystemExit):
        filled(client, job).work(jobs)
    assert len(errors(caplog)) == count


def test_a_segmentation_fault_logs_the_stack(client, jobs, caplog):
    queue = filled(client, "segfaults")
    queue.work(jobs, isolate=True, until_empty=True)
    (message,) = errors(caplog)
    assert "in segfaults\n    ctypes.string_at(0)" in message and "runners.py" not in message
    assert dead_letters(queue) == {"segfaults": "the job's process was killed by SIGSEGV"}


def test_a_worker_logs_its_start_and_what_its_stop_waits_for(client, jobs, caplog):
    caplog.set_level(logging.INFO, "zraft.recipes.queue")
    queue = filled(client, "recycles 0", "waits")
    with working(queue, jobs, timeout=90, grace=60):
        eventually(lambda: len(jobs.notes("started")) == 2)
        queue.stop()
        eventually(lambda: "stopping" in caplog.text)
        jobs.note("go", True)
    assert [record.message for record in caplog.records if record.name == "zraft.recipes.queue"] == [
        "queue 'jobs': starting to work in child processes, with concurrency 1, timeout 90 s, grace 60 s",
        "replacing a child process, which exited with status 0",
        "queue 'jobs': stopping; waiting up to 60 s for 1 running job(s)",
        "queue 'jobs': work has stopped",
    ]
