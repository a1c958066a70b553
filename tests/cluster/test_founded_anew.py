"""A new, empty cluster replaces an earlier one at the same addresses, while clients of the earlier one go on."""

import shutil
import threading
import time

import pytest

from zraft import Compacted, OutcomeUnknown, Unavailable

NOTICE_SECONDS = 20.0
"""How long a watch may take to notice it, on a busy machine."""


class Writer(threading.Thread):
    """Sets each key once. `acknowledged`: (key, number of the cluster at the call, number at the answer)."""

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
            except (OutcomeUnknown, Unavailable):
                self.failed += 1
            else:
                self.acknowledged.append((key, began, self.trial.number))


class Watcher(threading.Thread):
    """Watches one cluster. `told`: the keys of its changes. `is_forgotten`: set when it learns that the cluster is
    gone."""

    def __init__(self, client):
        super().__init__()
        self.watch = client.watch(b"", prefix=True)
        self.told = []
        self.is_told = threading.Event()
        self.is_forgotten = threading.Event()

    def run(self):
        try:
            for change in self.watch:
                self.told.append(change.key)
                self.is_told.set()
        except Compacted:
            self.is_forgotten.set()
        except Unavailable:
            return  # the test is over


class Trial:
    """The clusters that replace each other. `number`: of the present one; 0: there is none."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.number = 1
        self.over = False
        self.writers = []
        self.seen = set()

    def found_anew(self, number):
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
def test_clients_and_watches_of_earlier_clusters(make_cluster, times):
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
                trial.found_anew(number)
                assert watchers[-1].is_forgotten.wait(NOTICE_SECONDS), "it is silent"
                clients.append(cluster.client(timeout=20.0))
                writers.append(Writer(trial, clients[-1], f"client {number}"))
                writers[-1].start()
                watchers.append(Watcher(clients[number % len(clients)]))  # of this client, or of an earlier one
                watchers[-1].start()
            assert watchers[-1].is_told.wait(NOTICE_SECONDS)
            time.sleep(0.5)
            trial.check(clients[0])
        failed = sum(writer.failed for writer in writers)
        assert failed <= times * len(writers), "more than the calls that were under way"
    finally:
        trial.over = True
        for writer in writers:
            writer.join()
        for client in clients:
            client.close()
