"""Enqueueing, results and system checks of the Django backend."""

import pickle
from asyncio import to_thread
from datetime import timedelta

import pytest
from django.core.management import CommandError, call_command
from django.tasks.exceptions import InvalidTask, TaskResultDoesNotExist
from django.utils import timezone

from tests.unit.integrations.django.project import tasks_setting

pytestmark = pytest.mark.slow
TASKS = "tests.unit.integrations.django.tasks"


@pytest.mark.parametrize("use_tz", [True, False])
def test_a_result_follows_its_task_until_it_expires(site, use_tz):
    site.change(USE_TZ=use_tz)
    before = timezone.now()
    result = site.tasks.echo.using(priority=7).enqueue(("ä", 1), size=2)
    assert site.backend.get_result(result.id) == result and len(result.id) < 64
    assert (result.status, result.attempts, result.started_at) == ("READY", 0, None)
    site.work()
    result = site.tasks.echo.get_result(result.id)
    assert (result.status, result.return_value, result.worker_ids) == ("SUCCESSFUL", ["ä", 1], ["worker"])
    assert (result.args, result.kwargs, result.task.priority) == ([["ä", 1]], {"size": 2}, 7)
    assert before <= result.enqueued_at <= result.started_at <= result.finished_at <= timezone.now()
    assert site.signals == ["enqueued READY", "started RUNNING", "finished SUCCESSFUL"]
    site.advance(2 * 86400)
    assert not site.client.range("django/")
    with pytest.raises(TaskResultDoesNotExist):
        result.refresh()


def test_a_task_is_stored_once(site):
    site.tasks.echo.enqueue(argument="needle")
    for _ in range(2):
        assert sum(entry.value.count(b"needle") for entry in site.client.range("django/")) == 1
        site.work()


async def test_async_calls_and_tasks(site):
    result = await site.tasks.echo_later.aenqueue(5)
    assert site.signals == ["enqueued READY"]
    await to_thread(site.work)
    await result.arefresh()
    assert result.return_value == 5


def test_higher_priorities_run_first(site):
    priorities = [-100, -10, -1, 0, 1, 2, 5, 10, 50, 100]
    for priority in priorities:
        site.tasks.echo.using(priority=priority).enqueue(priority)
    site.work()
    assert site.calls == priorities[::-1]


def test_a_deferred_task_waits(site):
    run_after = timezone.now() + timedelta(hours=1)
    result = site.tasks.echo.using(run_after=run_after).enqueue("later")
    site.tasks.echo.using(run_after=run_after - timedelta(days=1)).enqueue("overdue")
    assert site.backend.get_result(result.id).task.run_after == run_after
    for seconds, calls in (3500, ["overdue"]), (101, ["overdue", "later"]):
        site.advance(seconds)
        site.work()
        assert site.calls == calls


def test_a_unique_key_lasts_until_the_task_ends(site):
    unique = site.tasks.echo.using(unique="7")
    first = unique.enqueue("first")
    duplicate = unique.enqueue("second")
    assert (duplicate.id, duplicate.args, site.signals) == (first.id, ["first"], ["enqueued READY"])
    assert site.tasks.echo_later.using(unique="7").enqueue(1).id != first.id
    site.work()
    assert unique.enqueue("third").id != first.id


def test_a_key_of_once_outlasts_the_task_and_its_result(site):
    once = site.tasks.echo.using(once="7", within=timedelta(days=10))
    first = once.enqueue()
    assert site.tasks.echo_later.using(once="7", within=60).enqueue(1).id != first.id, "each function has its own keys"
    site.work()
    assert once.enqueue().status == "SUCCESSFUL"
    site.advance(2 * 86400)
    assert once.enqueue().id == first.id
    site.advance(10 * 86400)
    assert once.enqueue().id != first.id


def test_the_options_survive_using_and_pickling(site):
    task = site.tasks.flaky.using(unique="7").using(priority=1)
    assert (task.max_attempts, task.unique, task.priority) == (3, "7", 1) and pickle.loads(pickle.dumps(task)) == task


@pytest.mark.parametrize(
    "options",
    [
        {"max_attempts": 0},
        {"max_attempts": "3"},
        {"unique": ""},
        {"unique": 7},
        {"once": "7"},
        {"within": 5},
        {"unique": "7", "once": "7", "within": 5},
        {"queue_name": "default/dead"},
        {"queue_name": "x" * 33},
    ],
)
def test_bad_options_are_rejected(site, options):
    site.change(TASKS=tasks_setting(queues=[]))
    with pytest.raises(InvalidTask):
        site.tasks.echo.using(**options)


def test_arguments_that_leave_no_room_for_a_result_are_rejected(site):
    with pytest.raises(InvalidTask, match="bytes"):
        site.tasks.echo.enqueue("x" * 1_000_000)
    assert site.queue.size() == 0


def test_an_unknown_id_has_no_result(site):
    job_id = site.tasks.echo.enqueue().id.removeprefix("default:")
    for result_id in ("", 7, "default:", "default:0", job_id, f"mail:{job_id}", f"other:{job_id}", "x" * 9999):
        with pytest.raises(TaskResultDoesNotExist):
            site.backend.get_result(result_id)


@pytest.mark.parametrize(
    ("options", "ids"),
    [
        ({"schedule": {f"{TASKS}.echo": "0 2 * * *"}}, []),
        ({"endpoint": "tcp://127.0.0.1:1"}, ["zraft.E002"]),
        ({"schedule": [f"{TASKS}.echo"]}, ["zraft.E003"]),
        ({"schedule": {f"{TASKS}.echo": "0 25 * * *"}}, ["zraft.E003"]),
        ({"schedule": {f"{TASKS}.{name}": "0 2 * * *" for name in ("missing", "plain", "alone")}}, ["zraft.E003"] * 3),
    ],
)
def test_checks_find_bad_settings_without_a_request(site, options, ids):
    site.change(TASKS=tasks_setting(**options))
    assert [error.id for error in site.backend.check()] == ids and not site.node.items


def test_a_check_finds_the_missing_app(site):
    site.change(INSTALLED_APPS=[])
    assert [error.id for error in site.backend.check()] == ["zraft.E001"]


@pytest.mark.parametrize(
    ("setting", "argument", "named"),
    [
        (tasks_setting(), "--backend=other", "other"),
        (tasks_setting(), "--queue-name=mail,typo", "typo"),
        (tasks_setting(), "--concurrency=0", "concurrency"),
        (tasks_setting(queues=[]), "--batch", "--queue-name"),
        (tasks_setting("testing.DummyBackend"), "--batch", "--backend"),
    ],
)
def test_the_command_explains_a_bad_argument(site, setting, argument, named):
    site.change(TASKS=setting)
    with pytest.raises(CommandError, match=named):
        call_command("zraft_worker", argument)
