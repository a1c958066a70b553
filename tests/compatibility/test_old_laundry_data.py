"""The jobs, rate limits, objects and frameworks' tasks that 0.17.0 stored keep their meaning (laundry_data.py)."""

import json

import pytest

from tests.compatibility import laundry, opened_archive
from tests.compatibility.archives import extract
from tests.compatibility.laundry_data import ARCHIVES, run_site
from tests.compatibility.released import CURRENT_CODE
from zraft.recipes import Queue, Replicated

expected, opened = opened_archive.expected, opened_archive.opened


@pytest.fixture(scope="module", params=ARCHIVES)
def folder(tmp_path_factory, request):
    """The directory that contains the extracted archive. Tests only read it."""
    return extract(ARCHIVES[request.param], tmp_path_factory.mktemp("laundry"))


def test_keys_leases_and_deposits_are_unchanged(opened, expected):
    assert opened.found == expected["contents"]


def test_every_job_keeps_its_state_and_times(opened, expected):
    jobs = laundry.describe(opened.client, expected["ids"])
    assert jobs == expected["jobs"]
    assert {name: job[0] for name, job in jobs.items()} == laundry.STATES
    assert Queue(opened.client, laundry.QUEUE).result(expected["ids"]["done too"]) == b"DONE TOO"


def test_only_unfinished_jobs_keep_their_unique_key(opened, expected):
    queue = Queue(opened.client, laundry.QUEUE)
    kept = [name for name, job in expected["ids"].items() if queue.put(name, unique=name) == job]
    assert kept == ["retried", "put off", "claimed", "waiting"]


def test_rate_limits_with_one_name_keep_their_own_counts(opened):
    assert [limit.remaining() for limit in laundry.limits(opened.client)] == [7, 3]


def test_a_frozendict_stays_one(opened):
    with Replicated(opened.client, "prices", laundry.Prices) as prices:
        history = prices.call.history()
    assert [(type(each), each["shirt"]) for each in history] == [(frozendict, 3), (frozendict, 4)]


@opened_archive.only_the_directory
def test_the_tasks_of_each_framework_run_and_keep_their_results(opened, folder):
    results = json.loads(run_site(CURRENT_CODE, opened.cluster, "finish", folder))
    assert results == [f"{done} {item}" for done in ("washed", "dried", "folded") for item in ("shirt", "sock")]
