"""The backends for an application's tests."""

import pytest
from django.tasks import task

from tests.unit.integrations.django.project import tasks_setting

pytestmark = pytest.mark.slow


@pytest.fixture(params=["DummyBackend", "ImmediateBackend"])
def either(site, request):
    site.change(TASKS=tasks_setting(f"testing.{request.param}"))
    yield site
    assert not site.node.items


def test_a_task_can_be_declared_with_the_options(either):
    assert task(max_attempts=2, unique="7")(either.tasks.plain).max_attempts == 2


def test_once_drops_duplicates_until_it_ends_or_is_cleared(either, monkeypatch):
    once = either.tasks.echo.using(once="7", within=3600)
    first = once.enqueue()
    assert once.enqueue().id == first.id != once.using(once="8").enqueue().id
    either.backend.clear()
    second = once.enqueue()
    monkeypatch.setattr("time.time", lambda: second.enqueued_at.timestamp() + 3601)
    assert len({first.id, second.id, once.enqueue().id}) == 3


def test_unique_drops_duplicates_until_the_task_has_run(either):
    results = [either.tasks.alone.enqueue() for _ in range(2)]
    assert len(either.backend.results) == (2 if results[0].is_finished else 1)


@pytest.mark.parametrize(("failures", "status"), [(2, "SUCCESSFUL"), (3, "FAILED")])
def test_the_immediate_backend_retries_as_a_worker_does(site, failures, status):
    site.change(TASKS=tasks_setting("testing.ImmediateBackend"))
    result = site.tasks.flaky.enqueue(failures)
    result.refresh()
    assert (result.status, site.calls, len(result.errors)) == (status, [1, 2, 3], failures)
    assert site.signals == ["enqueued READY", *["started RUNNING"] * 3, f"finished {status}"]
