"""The real values of the time limits that fixtures extend for the other client and recipe tests."""

import inspect
import logging
import subprocess
import threading
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

import zraft
from tests.patience import PATIENT_SECONDS, takes
from tests.unit.client.fake_node import FakeNode
from zraft.client.io.log_relay import LogRelay
from zraft.recipes import Lock, Mirror, mirror
from zraft.recipes.queue.isolation import process

pytestmark = pytest.mark.slow


@pytest.fixture
def node(store):
    """Unlike the usual one, it does not include `patient_clients`."""
    with FakeNode(store) as node:
        yield node


@pytest.fixture
def client(node):
    with zraft.Client([node.endpoint], timeout=PATIENT_SECONDS) as client:
        client.set("k", "v")  # opens the session
        yield client


def silence(node):
    node.intercept = lambda item: FakeNode.DROP


@pytest.mark.parametrize("kind", [zraft.Client, zraft.AsyncClient])
def test_the_default_timeout(kind):
    assert inspect.signature(kind).parameters["timeout"].default == 5


def test_close_waits_for_the_session_to_end(node, client):
    silence(node)
    with takes(0.2):
        client.close()


def test_the_end_of_a_block_waits_for_its_lease_to_be_revoked(node, client):
    lease = client.lease(10 * PATIENT_SECONDS)
    silence(node)
    with takes(1), lease:
        pass


def test_a_timeout_of_zero_leaves_time_for_a_request(node, client, monkeypatch):
    monkeypatch.setattr("zraft.client.leases.REVOKE_SECONDS", 0.01)  # or the cleanup could take the second
    silence(node)
    with takes(1.9), pytest.raises((zraft.Unavailable, zraft.OutcomeUnknown)):
        Lock(client, "lock").acquire(timeout=0)


def test_a_call_waits_for_a_late_background_thread(client):
    resumed = threading.Event()
    client._thread.act(lambda core: resumed.wait(PATIENT_SECONDS))
    with takes(1), pytest.raises(zraft.Unavailable, match="thread"):
        client.get("k", timeout=0.01)
    resumed.set()


def test_the_background_thread_waits_for_a_log_handler():
    relay = LogRelay(start=Mock())  # so nothing handles the record
    with takes(0.1):
        assert relay.take(logging.makeLogRecord({}))


def test_the_first_use_of_a_mirror_after_a_fork_waits_for_current_values(node, client, monkeypatch):
    with Mirror(client, "k") as values:
        silence(node)
        monkeypatch.setattr(mirror, "os", SimpleNamespace(getpid=lambda: -1))
        with takes(1):
            assert values["k"] == b"v"
        client.close()  # ends the requests of both updaters


def test_a_child_process_gets_time_to_exit():
    wait = Mock(side_effect=subprocess.TimeoutExpired("child", 2))
    process.Child._wait(Mock(_process=Mock(wait=wait)))
    wait.assert_called_once_with(2)
