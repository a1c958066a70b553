"""zraft-cli locks."""

import json
from concurrent.futures import ThreadPoolExecutor

import pytest

import zraft
from tests.unit.cli.programs import assert_error, run_cli
from tests.unit.client.fake_node import FakeNode, Store
from tests.unit.eventually import eventually
from zraft.client import processes
from zraft.recipes import Lock, Partitioner, Party, Semaphore


@pytest.fixture
def node(patient_clients):
    with FakeNode(Store()) as node:
        yield node


@pytest.fixture
def user(node):
    with zraft.Client([node.endpoint]) as client:
        yield client


def locks(node, *arguments):
    return run_cli("-e", node.endpoint, "locks", *arguments).stdout


def test_only_keys_of_the_form_name_slash_lease_are_contenders(node, user):
    user.grant_lease(60, 0x1F)
    for key in ("1f", "job/1f", "job/20"):
        user.set(key, "", lease=0x1F)
    assert [(row["name"], row["host"]) for row in json.loads(locks(node, "-o", "json"))] == [("job", None)]


def test_it_shows_the_process_of_a_holder_as_text(node, user, monkeypatch):
    monkeypatch.setattr(processes, "this_process", lambda: "web\x1b[2J:42")
    with Lock(user, "job"):
        (row,) = json.loads(locks(node, "-o", "json"))
        table = locks(node)
    assert (row["state"], row["host"], row["pid"]) == ("holds", "web\x1b[2J", 42)
    assert "[2J:42" in table and "\x1b" not in table


def test_all_holders_of_a_semaphore_are_shown_as_holders(node, user):
    with Semaphore(user, "pool", 2), Semaphore(user, "pool", 2), user.lease(60) as lease:
        user.set(f"pool/{lease.id:x}", "semaphore 2", lease=lease)
        assert [row["state"] for row in json.loads(locks(node, "-o", "json"))] == ["holds", "holds", "waits"]


def test_a_holder_with_a_higher_limit_is_shown_before_an_older_waiter(node, user):
    for limit in (1, 1, 3):
        lease = user.grant_lease(600)
        user.set(f"pool/{lease.id:x}", f"semaphore {limit}", lease=lease)
    rows = [(row["value"][-1], row["state"]) for row in json.loads(locks(node, "-o", "json"))]
    assert rows == [("1", "holds"), ("3", "holds"), ("1", "waits")]


def test_the_help_explains_why_members_of_a_party_are_shown_as_waiting(node, user):
    for _ in range(3):
        Party(user, "workers").join()
    assert [row["state"] for row in json.loads(locks(node, "-o", "json"))] == ["holds", "waits", "waits"]
    assert "party is listed like a lock: all its members but the first" in " ".join(locks(node, "--help").split())


def test_no_member_of_a_partitioner_is_shown_as_waiting(node, user):
    def rows():
        return sorted((row["name"], row["state"]) for row in json.loads(locks(node, "-o", "json")))

    partitioners = [Partitioner(user, "w", 1) for _ in range(3)]
    with ThreadPoolExecutor() as pool:
        runs = [pool.submit(each.run, lambda partition: partition.wait()) for each in partitioners]
        try:
            eventually(lambda: len(rows()) == 4)
            assert {state for name, state in rows() if name == "w/.partitions"} == {"holds"}
        finally:
            for each in partitioners:
                each.stop()
    assert [each.result() for each in runs] == [None] * 3


@pytest.mark.parametrize("options", [[], ["--stale"]])
def test_locks_are_listed_in_pages_without_reading_other_keys(node, user, monkeypatch, options):
    monkeypatch.setattr("zraft.cli.client_commands.coordination.locks._LOCKS_PER_CALL", 2)
    names = ["a", "a-b", "a/b", "a/b/c", "ab"]
    user.grant_lease(60, 0x1F)
    for name in [*names, "b"]:
        user.set(f"{name}/1f", "", lease=0x1F)
    monkeypatch.setattr(zraft.Client, "range", lambda *_, **__: pytest.fail("it has read a range of keys"))
    assert [row["name"] for row in json.loads(locks(node, "a", "-o", "json", *options))] == names


@pytest.mark.slow
def test_contenders_that_exceed_one_response_are_all_listed(node, user):
    leases = list(range(24, 0, -1))
    for lease in leases:
        user.grant_lease(60, lease)
        user.set(f"job/{lease:x}", "x" * 500_000, lease=lease)
    assert [row["lease"] for row in json.loads(locks(node, "-o", "json"))] == leases


@pytest.mark.parametrize("command", ["locks", "queues list", "objects list", "usage"])
def test_a_pattern_is_not_reported_as_an_empty_list(node, user, command):
    with Lock(user, "jobs/a"):
        assert_error(run_cli("-e", node.endpoint, *command.split(), "jobs/*"), 2, "zraft-cli: ... not a wildcard")


def test_partitions_are_in_numeric_order(node, user):
    names = ["w/.partitions", *(f"w/.partitions/{number}" for number in range(12)), "x/10", "x/2"]
    with user.lease(60) as lease:
        user.set_many({f"{name}/{lease.id:x}": "" for name in names}, lease=lease)
        assert [row["name"] for row in json.loads(locks(node, "-o", "json"))] == names
