"""An empty cluster replaces an earlier one at the same addresses, while the old clients keep running."""

import shutil
import threading
import time

import pytest

from zraft import Closed, Compacted, OutcomeUnknown, Unavailable

NOTICE_SECONDS = 20.0
"""How long a watch may take to detect the replacement on a busy machine."""


class Writer(threading.Thread):
    """Sets each key once. `acknowledged` lists (key, cluster number at the request, cluster number at the response)."""

    def __init__(self, trial, client, name):
        super().__init__(name=name)
        self.trial = trial
        self.client = client
        self.acknowledged = []
        self.failed = 0

    def run(self):
        number = 0
        while not self.trial.over:
            number += 1
            key, began = b"%s/%d" % (self.name.encode(), number), self.trial.number
            try:
                self.client.set(key, "")
            except OutcomeUnknown, Unavailable:
                self.failed += 1
            else:
                self.acknowledged.append((key, began, self.trial.number))


class Watcher(threading.Thread):
    """Collects changed keys in `received`, and sets `is_compacted` when the watch detects that its cluster is gone."""

    def __init__(self, client):
        super().__init__()
        self.watch = client.watch(b"", prefix=True)
        self.received = []
        self.has_received = threading.Event()
        self.is_compacted = threading.Event()

    def run(self):
        try:
            for change in self.watch:
                self.received.append(change.key)
                self.has_received.set()
        except Compacted:
            self.is_compacted.set()
        except Closed:
            return  # the test is over


class Trial:
    """A sequence of clusters. `number` identifies the current one, and is 0 during a replacement."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.number = 1
        self.over = False
        self.writers = []
        self.seen = set()

    def replace_cluster(self, number):
        self.number = 0
        for node in self.cluster.nodes.values():
            node.kill()
        for name in self.cluster.nodes:
            shutil.rmtree(self.cluster.folder / name)
        self.cluster.start()
        self.number = number

    def check(self, reader):
        """Check that this cluster has all writes that it acknowledged, and that no write was made twice."""
        wanted = {
            key
            for writer in self.writers
            for key, began, ended in list(writer.acknowledged)
            if began == ended == self.number
        }
        found = {entry.key: entry.version for entry in reader.range(b"", timeout=20)}
        assert len(wanted) > len(self.writers) and wanted <= found.keys()
        assert set(found.values()) == {1}
        assert not found.keys() & self.seen
        self.seen |= found.keys()


@pytest.mark.parametrize("times", [2, pytest.param(20, marks=[pytest.mark.long, pytest.mark.timeout(900)])])
def test_clients_and_watches_handle_a_replaced_cluster(make_cluster, times):
    cluster = make_cluster()
    trial = Trial(cluster)
    clients = [cluster.client(timeout=20.0)]
    writers, watchers = trial.writers, [Watcher(clients[0])]
    writers.append(Writer(trial, clients[0], "client 1"))
    watchers[0].start()
    writers[0].start()
    try:
        for number in range(1, times + 2):
            if number > 1:
                trial.replace_cluster(number)
                assert watchers[-1].is_compacted.wait(NOTICE_SECONDS), "the watch missed the replacement"
                clients.append(cluster.client(timeout=20.0))
                writers.append(Writer(trial, clients[-1], f"client {number}"))
                writers[-1].start()
                watchers.append(Watcher(clients[number % len(clients)]))  # on this client or an earlier one
                watchers[-1].start()
            assert watchers[-1].has_received.wait(NOTICE_SECONDS)
            time.sleep(0.5)
            trial.check(clients[0])
        failed = sum(writer.failed for writer in writers)
        assert failed <= times * len(writers), "only calls in flight may fail"
    finally:
        trial.over = True
        for writer in writers:
            writer.join()
        for client in clients:
            client.close()
