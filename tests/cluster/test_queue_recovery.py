"""Queues and mirrors on a real cluster, through an outage and with failing jobs."""

import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from zraft import Closed
from zraft.local.cluster import eventually
from zraft.recipes import Mirror, Queue


def test_waits_retries_and_delays_survive_an_outage(make_cluster):
    cluster = make_cluster(1)
    largest = bytes(1024 * 1024)
    with ThreadPoolExecutor() as pool, cluster.client(timeout=20) as client, cluster.client(timeout=1) as impatient:
        queue = Queue(client, "jobs", retry_delay=2)
        queue.put(largest)
        assert queue.take().give_back()
        queue.put("delayed", delay=2)
        with Mirror(client, "config/") as config:
            cluster.kill_node("n1")
            workers = [pool.submit(Queue(impatient, "jobs").take) for _ in range(2)]
            reader = pool.submit(config.wait_for, config.revision + 1)
            time.sleep(2.5)
            assert not any(waiter.done() for waiter in (*workers, reader))
            cluster.restart_node("n1")
            items = {worker.result(60).value: worker.result() for worker in workers}
            assert items.keys() == {largest, b"delayed"} and items[largest].attempts >= 2
            assert reader.result(60)


def test_threads_on_several_clients_acknowledge_each_job_once(cluster):
    """Every job fails twice. The delayed items make the workers rely on their watches instead of scanning."""
    acknowledged = []

    def work(client):
        queue = Queue(client, "busy", ttl=60, retry_delay=0)
        while True:
            item = queue.take()
            if item.attempts < 3:
                assert item.give_back()
            elif item.done():
                acknowledged.append((int(item.value), item.attempts))

    with ThreadPoolExecutor(24) as pool, ExitStack() as stack:
        clients = [stack.enter_context(cluster.client(timeout=30)) for _ in range(3)]
        stack.callback(clients[0].delete_prefix, "busy/")
        producer = Queue(clients[0], "busy")
        for _ in range(20):
            producer.put("not due", delay=600)
        workers = [pool.submit(work, client) for client in clients * 8]
        for number in range(60):
            producer.put(str(number))
        eventually("all jobs are acknowledged", lambda: len(acknowledged) >= 60, 50)
    assert sorted(acknowledged) == [(number, 3) for number in range(60)]
    assert {type(worker.exception()) for worker in workers} == {Closed}


PRODUCER = """
import sys, zraft
from zraft.recipes import Queue

with zraft.Client(timeout=0.5) as client:
    queue = Queue(client, "orders")
    print("ready", flush=True)
    for line in sys.stdin:
        while True:
            try:
                print(queue.put(line, once=line, within=600), flush=True)
                break
            except zraft.Unavailable, zraft.OutcomeUnknown:
                pass
"""


@pytest.mark.timeout(300)
def test_twenty_processes_add_one_job_for_a_key_through_the_loss_of_the_leader(make_cluster):
    cluster = make_cluster(3)
    with ExitStack() as stack, cluster.client(timeout=60) as client:
        producers = []
        for _ in range(20):
            pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True, "bufsize": 1}
            process = subprocess.Popen([sys.executable, "-c", PRODUCER], env=cluster.environment, **pipes)
            producers.append(stack.enter_context(process))
            stack.callback(process.kill)
        assert {each.stdout.readline() for each in producers} == {"ready\n"}
        ids = []
        for key, kill_after in (("before", None), ("first", 0), ("midway", 9)):
            leader = cluster.leader()
            for number, producer in enumerate(producers):
                print(key, file=producer.stdin)
                if number == kill_after:
                    leader.kill()
            (job_id,) = {each.stdout.readline().strip() for each in producers}
            ids.append(job_id)
            if kill_after is not None:
                leader.start()
        assert sorted(entry.key.decode() for entry in client.range("orders/items/")) == [
            f"orders/items/{each}" for each in ids
        ]
