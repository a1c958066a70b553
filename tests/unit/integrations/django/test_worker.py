"""Attempts, failures and interruptions of Django's tasks."""

import json
from contextlib import contextmanager

import pytest
from click.testing import CliRunner
from django.tasks.exceptions import TaskResultDoesNotExist
from django.tasks.signals import task_finished

import zraft
from tests.patience import PATIENT_SECONDS
from zraft.cli.main import cli
from zraft.integrations.django import worker
from zraft.local.cluster import eventually
from zraft.recipes import Item, Queue

pytestmark = pytest.mark.slow


def finish(site, result):
    """Work until the task has finished, and skip the delays."""
    for _ in range(30):
        site.work()
        result.refresh()
        if result.is_finished:
            return result
        site.advance(70)
    raise AssertionError("the task is retried without end")


@contextmanager
def doomed_worker(site):
    """Hold a job during the block, and then let its claim expire."""
    with zraft.Client([site.node.endpoint], timeout=PATIENT_SECONDS) as client:
        queue = Queue(client, "django/default.default", ttl=3600)
        while not (job := queue.take(timeout=0)) and queue.size():  # a job that keeps crashing is delayed
            site.advance(70)
        yield job
        site.advance(3601)


def classes(result):
    return [error.exception_class for error in result.errors]


def test_an_exception_is_final_by_default(site):
    site.calls.append(lambda: 1 / 0)
    result = finish(site, site.tasks.hook.enqueue())
    assert (result.status, result.attempts, classes(result)) == ("FAILED", 1, [ZeroDivisionError])
    assert "in hook" in result.errors[0].traceback and result.started_at <= result.finished_at
    assert site.signals == ["enqueued READY", "started RUNNING", "finished FAILED"] and site.queue.counts().dead == 1


def test_a_failed_task_keeps_its_last_error_when_its_history_expires(site):
    result = finish(site, site.tasks.flaky.enqueue(9))
    site.advance(2 * 86400)
    result.refresh()
    assert (result.status, classes(result), site.histories()) == ("FAILED", [zraft.JobFailed], [])
    assert "ValueError: no luck in attempt 3" in result.errors[0].traceback and result.finished_at


def test_a_retry_waits_and_leaves_no_history(site):
    result = site.tasks.flaky.enqueue(2)
    site.work()
    result.refresh()
    assert (result.status, classes(result), result.finished_at, site.calls) == ("READY", [ValueError], None, [1])
    finish(site, result)
    assert (result.return_value, result.attempts, classes(result)) == (result.id, 3, [ValueError] * 2)
    assert result.started_at < result.last_attempted_at and not site.histories()
    assert site.signals == ["enqueued READY", *["started RUNNING"] * 3, "finished SUCCESSFUL"]


def test_a_task_can_have_more_attempts_than_its_queue(site):
    result = finish(site, site.tasks.flaky.using(max_attempts=12).enqueue(99))
    assert (result.status, site.calls, len(result.errors)) == ("FAILED", list(range(1, 13)), 10)


def test_a_requeued_task_gets_all_its_attempts_again(site):
    result = finish(site, site.tasks.flaky.enqueue(5))
    assert result.status == "FAILED"
    environment = {"ZRAFT_ENDPOINTS": site.node.endpoint}
    assert (
        CliRunner().invoke(cli, ["queues", "requeue", "django/default.default", "--all"], env=environment).exit_code
        == 0
    )
    assert (finish(site, result).status, result.attempts, classes(result)) == ("SUCCESSFUL", 6, [ValueError] * 5)


@pytest.mark.parametrize(
    ("how", "error", "attempts"), [("large", ValueError, 1), ("object", TypeError, 3), ("exit", SystemExit, 3)]
)
def test_a_task_without_a_usable_result_fails(site, how, error, attempts):
    result = finish(site, site.tasks.misbehave.enqueue(how))
    assert (result.status, classes(result)) == ("FAILED", [error] * attempts)


def test_a_slow_task_shows_its_start_and_its_worker(site):
    def look():
        eventually("the start is stored", site.histories, PATIENT_SECONDS)
        running = site.backend.get_result(result.id)
        return running.status, running.worker_ids, running.started_at.isoformat()

    site.calls.append(look)
    result = site.tasks.hook.enqueue()
    assert finish(site, result).return_value == ["RUNNING", ["worker"], result.started_at.isoformat()]
    assert not site.histories()


def test_a_quick_task_stores_no_history(site, monkeypatch):
    monkeypatch.setattr(worker, "SLOW_SECONDS", PATIENT_SECONDS)
    site.tasks.echo.enqueue()
    site.work()
    assert site.calls and not any(b".history" in body for _, _, body in site.node.items)


def test_a_killed_task_stops_running_and_uses_none_of_its_attempts(site):
    result = site.tasks.flaky.enqueue(2)
    with doomed_worker(site):
        result.refresh()
        assert result.status == "RUNNING" and result.started_at
    result.refresh()
    assert result.status == "READY"
    assert (finish(site, result).status, site.calls) == ("SUCCESSFUL", [2, 3, 4])
    assert classes(result) == [zraft.JobFailed, ValueError, ValueError]


def test_a_task_fails_after_five_kills(site):
    result = site.tasks.flaky.using(max_attempts=20).enqueue(0)
    for _ in range(5):
        with doomed_worker(site) as job:
            assert job
    assert site.queue.take(timeout=0) is None  # the next worker makes the dead letter
    result.refresh()
    assert (result.status, result.attempts, classes(result)) == ("FAILED", 5, [zraft.JobFailed])
    assert result.finished_at


def test_a_task_waits_for_the_deploy_that_has_its_code(site, monkeypatch):
    result = site.tasks.flaky.enqueue(2)
    with monkeypatch.context() as patch:
        patch.delattr(site.tasks, "flaky")
        for _ in range(worker.MAX_FAILED_IMPORTS - 1):
            site.work()
            site.advance(70)
    assert (finish(site, result).status, site.calls) == ("SUCCESSFUL", [1, 2, 3])


def test_a_function_that_is_no_task_is_never_called(site):
    site.tasks.echo.enqueue()
    with site.queue.take() as job:
        site.queue.put(json.dumps(json.loads(job.value) | {"path": f"{site.tasks.__name__}.plain", "args": []}))
    for _ in range(worker.MAX_FAILED_IMPORTS):
        site.work()
        site.advance(70)
    assert not site.calls and site.queue.counts().dead == 1


def test_a_failing_receiver_does_not_repeat_a_task(site):
    def receiver(**_):
        raise KeyError

    task_finished.connect(receiver)
    try:
        assert (finish(site, site.tasks.echo.enqueue(1)).status, site.calls) == ("SUCCESSFUL", [1])
    finally:
        task_finished.disconnect(receiver)


def test_a_failure_is_recorded_through_an_outage(site, monkeypatch):
    reject, errors = Item.reject, [zraft.Unavailable("no leader"), zraft.OutcomeUnknown("no response")]

    def reject_late(job, error):
        if errors:
            raise errors.pop()
        return reject(job, error)

    monkeypatch.setattr(Item, "reject", reject_late)
    result = finish(site, site.tasks.flaky.using(max_attempts=1).enqueue(1))
    assert (result.status, site.calls, errors) == ("FAILED", [1], [])


def test_a_full_quota_drains(site):
    large = site.tasks.hook.enqueue()
    site.calls.append(lambda: "x" * 100_000)
    failing = site.tasks.flaky.enqueue(99)
    site.node.store.machine.set_quota(1)
    assert finish(site, failing).status == "FAILED" and "no luck" in failing.errors[0].traceback
    with pytest.raises(TaskResultDoesNotExist, match="quota"):
        large.refresh()
