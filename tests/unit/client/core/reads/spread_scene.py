"""A simulated cluster whose clients read and watch one key, which a writer keeps changing."""

from tests.simulation.slow_scene import SlowScene
from tests.simulation.timed_clients import TimedClient
from tests.unit.actors.simulated import actor
from zraft.client import requests
from zraft.client.watch import WatchReader, select
from zraft.protocol.kinds import RequestKind
from zraft.protocol.spreading import SPREAD_KINDS
from zraft.protocol.wire.clients import ResponseStatus

GET = requests.get_value(b"k")


class SpreadScene(SlowScene):
    """`written` has the time of each acknowledged revision, and `value` is the latest acknowledged value."""

    def __init__(self, seed=0, **options):
        super().__init__(seed, **options)
        self.clients, self.written, self.value = [], {}, 0
        self.start = self.call(requests.set_key("k", "0"))
        self.run_for(600)  # until the leader has sent its notices

    @property
    def followers(self):
        return [machine for machine in self.machines.values() if machine is not self.pick("leader")]

    def new_client(self, forced=True, nodes=None):
        backends = {self.cluster.shared.endpoint_of[node]: [node] for node in nodes or self.machines}
        client = TimedClient(self.cluster, f"t{len(self.clients)}", backends)
        self.clients.append(client)
        if forced:
            client._core.force_spreading()
        return client

    def write_every(self, pause_ms):
        client = self.new_client(forced=False)

        def write():
            client._core.submit(requests.set_key("k", str(self.value + 1)), client.now + 60, on_done)
            client._run()

        def on_done(revision, error):
            assert error is None
            self.written[revision], self.value = client.now, self.value + 1
            client.later(pause_ms, write)

        write()

    def reader(self, pause_ms=20, **options):
        """Return a client that keeps reading. Each read must see the writes that were acknowledged before it."""
        client = self.new_client(**options)

        def read():
            client.started[read] = client.now
            client._core.submit(GET, client.now + 60, lambda *outcome, least=self.value: on_done(least, *outcome))
            client._run()

        def on_done(least, value, error):
            assert error is None and int(value) >= least
            client.durations.append(client.now - client.started.pop(read))
            client.later(pause_ms, read)

        read()
        return client

    def watcher(self, **options):
        """Return a client that watches. It has the `revisions` of its events, and their delays as `durations`."""
        client = self.new_client(**options)
        client.revisions = []

        def on_news():
            while (change := client.watch_reader.next()) is not None:
                client.revisions.append(change.revision)
                client.durations.append(client.now - self.written.get(change.revision, client.now))

        client.watch_reader = WatchReader(select(b"k", False), self.start, on_news)
        client._core.streams.add(client.watch_reader.subscription)
        client._run()
        return client

    def home_of(self, client):
        link = client._core._spread.home.link
        return link and self.machines[self.cluster.shared.node_at[link.endpoint]]

    def has_all_events(self, client):
        """Return whether the watcher has each change once and in order, except perhaps those of the last 0.2 s."""
        due = [revision for revision, at in self.written.items() if at < client.now - 0.2]
        return client.revisions[: len(due)] == due and sorted(set(client.revisions)) == client.revisions


def spread_reads(machine):
    """Return how many reads a node has served as a home."""
    return sum(actor(machine, "frontend").pending.times[RequestKind.READ_ANY, ResponseStatus.OK].counts)


def spread_watches(machine):
    """Return how many watches a node holds as a home."""
    pending = actor(machine, "frontend").pending.by_token.values()
    return sum(request.kind.is_watch and request.kind in SPREAD_KINDS for request in pending)
