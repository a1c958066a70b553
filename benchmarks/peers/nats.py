"""NATS JetStream: a work queue with three replicas, which sync every write."""

import asyncio
import json

from job_load import QUEUE, put_jobs

from peers import Peer, eventually, free_ports, need, need_module


class Nats(Peer):
    """The stream, its subject and its consumer are all named `QUEUE`. Workers connect to the consumer's leader."""

    name = "nats"

    def __init__(self) -> None:
        super().__init__()
        self._server = need("nats-server", "nats-server")
        need_module("nats")

    def launch(self) -> None:
        addresses = [f"127.0.0.1:{port}" for port in free_ports(6)]
        self._clients = dict(zip(("s1", "s2", "s3"), addresses[:3], strict=True))
        peers = addresses[3:]
        for (name, client), peer in zip(self._clients.items(), peers, strict=True):
            settings = {
                "server_name": name,
                "listen": client,
                "jetstream": {"store_dir": str(self.directory / name), "sync_interval": "always"},
                # The first server introduces the others, so that no two of them connect to each other at once.
                "cluster": {"name": "benchmark", "listen": peer, "routes": [f"nats://{peers[0]}"]},
            }
            path = self.directory / f"{name}.conf"
            path.write_text(json.dumps(settings, indent=2))
            self.spawn([self._server, "--config", path], name)
            self._wait_until_ready(name)
        self.leader = eventually("NATS has a queue", lambda: asyncio.run(self._create_queue()))

    def fill(self) -> None:
        """There are no keys to write; see `top_up`."""

    async def top_up(self, backlog: int) -> None:
        """Add jobs until the queue has `backlog`."""
        import nats

        async with await nats.connect(self.leader) as connection:
            jetstream = connection.jetstream(timeout=60)
            stream = await jetstream.stream_info(QUEUE)
            await put_jobs(lambda job: jetstream.publish(QUEUE, job), backlog - stream.state.messages)

    def _wait_until_ready(self, name: str) -> None:
        """Servers that connect to each other at the same moment may close both routes as duplicates."""
        eventually(f"{name} is ready", lambda: "Server is ready" in (self.directory / f"{name}.log").read_text())

    async def _create_queue(self) -> str | None:
        """Return the address of the consumer's leader, or None if the cluster is not ready."""
        import nats

        async with await nats.connect(self._clients["s1"]) as connection:
            jetstream = connection.jetstream(timeout=2)
            try:
                await jetstream.add_stream(name=QUEUE, subjects=[QUEUE], num_replicas=3, retention="workqueue")
                consumer = await jetstream.add_consumer(QUEUE, durable_name=QUEUE, ack_policy="explicit")
            except nats.errors.Error:
                return None
            return self._clients.get(consumer.cluster.leader)
