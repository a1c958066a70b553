"""Queues and mirrors across a restart of the whole cluster."""

import time
from concurrent.futures import ThreadPoolExecutor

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
