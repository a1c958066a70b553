"""The queues, verified objects, safety stops and set-aside data of 0.5.0 keep their meaning (see bank_data.py)."""

import json
import shutil
from pathlib import Path

import pytest

from tests.compatibility import bank, opened_archive
from tests.compatibility.archives import extract
from tests.compatibility.bank_data import ARCHIVES, COUNTS, QUEUES, SECONDS, list_items, wait_for_safety_stop
from tests.compatibility.opened_archive import only_the_directory
from tests.compatibility.released import CURRENT_CODE, Cluster
from tests.unit.cli.programs import run_cli
from zraft import Client
from zraft.local.cluster import eventually
from zraft.recipes import Queue

expected, opened = opened_archive.expected, opened_archive.opened


@pytest.fixture(scope="module", params=ARCHIVES)
def folder(tmp_path_factory, request):
    """The directory that contains the extracted archive. Tests only read it."""
    return extract(ARCHIVES[request.param], tmp_path_factory.mktemp("bank"))


def succeed(*arguments: object) -> str:
    """Run zraft-cli, which must succeed, and return its stdout."""
    result = run_cli(*arguments)
    assert result.exit_code == 0, result.stderr
    return result.stdout


@pytest.mark.sample
def test_keys_and_leases_are_unchanged(opened, expected):
    assert opened.found == expected["contents"]


@pytest.mark.sample
@pytest.mark.parametrize("name", QUEUES)
def test_queue_items_keep_their_states_and_attempts(opened, expected, name):
    cluster, client, _ = opened
    assert bank.counts(client, name) == COUNTS
    assert list_items(cluster, name) == expected["items"][name]
    queue = Queue(client, name)
    assert drain(queue) == [(b"waiting retry", 2), (b"waiting", 1)]

    client.delete_prefix(f"{name}/claims/")  # as if the leases had expired, which the other queue may share
    assert sorted(drain(queue)) == [(b"claimed", 2), (b"delayed", 1), (b"delayed retry", 2)]

    succeed("-e", cluster.endpoints[0], "queues", "requeue", "--all", name)
    assert drain(queue) == [(b"dead", 1)]
    assert not any(bank.counts(client, name).values())


def drain(queue: Queue) -> list[tuple[bytes, int]]:
    """Finish all available items, and return their values and attempts."""
    taken = []
    while item := queue.take(timeout=0):
        with item:
            taken.append((item.value, item.attempts))
    return taken


def test_a_checksum_refuses_changed_code_and_admits_a_refactoring(opened):
    assert bank.balance(opened.client, "closed", bank.InvertedAccount) == "Diverged"
    assert bank.balance(opened.client, "closed", bank.RefactoredAccount) == 100


@only_the_directory
def test_a_mark_refuses_changed_code_and_the_same_code_opens_the_tail(opened, expected):
    assert bank.balance(opened.client, "busy", bank.InvertedAccount) == "Diverged"
    assert bank.balance(opened.client, "busy") == 100 * expected["busy_deposits"]


@only_the_directory
def test_the_vote_of_one_release_admits_the_other(opened):
    """The vote decides only on the version of Python that wrote it. Others cannot compare the code ids."""
    assert bank.balance(opened.client, "voted", bank.RefactoredAccount) == 200


def test_a_recovered_object_continues(opened):
    with bank.open_account(opened.client, "recovered", bank.AccountWithFee) as account:
        assert account.call.deposit(100) == "198 EUR"


@pytest.mark.sample(2)
def test_a_safety_stop_keeps_the_only_copy_until_the_member_is_replaced(folder, tmp_path):
    with Cluster(CURRENT_CODE, 3, shutil.copytree(folder / "safety-stop", tmp_path / "cluster")) as cluster:
        cluster.start()
        wait_for_safety_stop(cluster)
        node = cluster.nodes["n3"]
        node.kill()
        assert salvaged_value(cluster.folder / "n3", tmp_path) == "only on n3"
        node.start()
        wait_for_safety_stop(cluster)
        with cluster.client(SECONDS) as client:
            client.replace_member("n3", node.peer, node.endpoint)  # the stored addresses are outdated
        assert value_on_n3(cluster) == b"after the rollback"


@pytest.mark.sample(2)
def test_a_node_that_was_set_aside_can_be_added_and_keeps_its_old_data(folder, tmp_path):
    with Cluster(CURRENT_CODE, 3, shutil.copytree(folder / "set-aside", tmp_path / "cluster")) as cluster:
        cluster.start()
        node = cluster.nodes["n3"]
        eventually("n3 waits", lambda: cluster.statuses().get("n3", {}).get("role") == "joining", SECONDS)
        with cluster.client(SECONDS) as client:
            client.add_member("n3", node.peer, node.endpoint)
        assert value_on_n3(cluster) == b"after the removal"
    assert salvaged_value(cluster.folder / "n3/set-aside-1", tmp_path) == "first"


def value_on_n3(cluster: Cluster) -> bytes | None:
    assert len(cluster.wait_converged(SECONDS)) == 3
    with Client(cluster.nodes["n3"].endpoint, 15.0, "") as client:
        return client.get("key", stale=True)


def salvaged_value(directory: Path, work: Path) -> str:
    succeed("salvage", directory, work / "salvaged")
    return json.loads(succeed("export", "--backup", work / "salvaged"))["value"]
