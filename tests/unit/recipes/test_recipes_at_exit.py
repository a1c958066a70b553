"""A destructor may close anything while the interpreter shuts down, when no other thread can run."""

import subprocess
import sys

import pytest

import zraft
from tests.patience import PATIENT_SECONDS
from tests.unit.client.fake_node import FakeNode, Store

PROGRAM = """
import os, sys, zraft
from zraft.recipes import Election, Lock, Mirror, Partitioner, Party, Queue, Semaphore

class Service:
    def __init__(self):
        client = zraft.Client(sys.argv[1], timeout=60)
        (lock := Lock(client, "lock")).acquire()
        (semaphore := Semaphore(client, "semaphore", 2)).acquire()
        (election := Election(client, "election")).campaign()
        (party := Party(client, "party")).join()
        (queue := Queue(client, "queue")).put("")
        queue.take().done()
        self.steps = [
            lock.release, semaphore.release, election.resign, party.leave, queue.stop, queue.close,
            Partitioner(client, "shards", 1).stop, Mirror(client, "settings/").close, client.watch("k").close,
            client.lease(10).__exit__, client.namespace("app/").close, client.close,
        ]

    def __del__(self, write=os.write, is_finalizing=sys.is_finalizing):
        for step in self.steps:
            step()
        write(1, b"closed at exit" if is_finalizing() else b"too early")
"""


@pytest.mark.slow
@pytest.mark.parametrize("owner", ["service", "sys.modules['service']"])
def test_a_destructor_closes_everything_quietly(owner):
    with FakeNode(Store()) as node:
        command = [sys.executable, "-c", f"{PROGRAM}\n{owner} = Service()", node.endpoint]
        done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENT_SECONDS)
    assert (done.returncode, done.stdout, done.stderr) == (0, "closed at exit", "")


@pytest.mark.slow
def test_an_object_that_a_destructor_closes_leaves_no_command_to_replay():
    program = """
import sys, zraft
from tests.unit.recipes.journal import Journal
from zraft.recipes import Replicated

class Service:
    def __del__(self):
        self.journal.close()

service = Service()
service.journal = Replicated(zraft.Client(sys.argv[1], timeout=60), "j", Journal)
service.journal.call.add("a")
"""
    with FakeNode(Store()) as node, zraft.Client([node.endpoint], timeout=PATIENT_SECONDS) as client:
        subprocess.run([sys.executable, "-c", program, node.endpoint], check=True, timeout=PATIENT_SECONDS)
        assert client.get("j/live/manifest") and client.range("j/live/log/") == []
