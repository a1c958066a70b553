"""A node survives without free descriptors, with little memory, and with clients that misbehave."""

import asyncio
import os
import re
import resource
import socket
import subprocess
import sys
from contextlib import AsyncExitStack, ExitStack
from pathlib import Path
from urllib.request import urlopen

import pytest
import zmq

from tests.cluster.limited_node import address_of, limited_node, prepare_node
from zraft import AsyncClient, Client
from zraft.protocol.codec import Query, encode_query
from zraft.protocol.kinds import RequestKind
from zraft.protocol.wire.clients import pack_requests
from zraft.recipes import AsyncMirror
from zraft.system.open_files import raise_limit

pytestmark = [
    pytest.mark.skipif(sys.platform != "linux", reason="requires Linux's resource limits and byte counters"),
    pytest.mark.unforked,  # a fork has less resident memory
]

MIB = 1024 * 1024


def peak_memory(node):
    (line,) = (line for line in Path(f"/proc/{node.pid}/status").read_text().splitlines() if line.startswith("VmHWM"))
    return int(line.split()[1]) * 1024


def test_a_node_works_without_a_free_descriptor(tmp_path):
    with limited_node(tmp_path, "-n 256", has_auth=True, chaos=True) as node:
        limits = resource.prlimit(node.pid, resource.RLIMIT_NOFILE)
        resource.prlimit(node.pid, resource.RLIMIT_NOFILE, (100, limits[1]))  # poll() fails with a lower limit
        for _ in range(300):  # enough messages for every actor to return credit
            assert node.client.status()[0]["role"] == "leader"
        node.client.set("key", "meanwhile")
        resource.prlimit(node.pid, resource.RLIMIT_NOFILE, limits)


def test_a_node_names_the_file_limit_that_its_settings_need(tmp_path_factory):
    folder = tmp_path_factory.mktemp("refused")
    command, _ = prepare_node(folder, "-n 160", has_auth=True)
    refused = subprocess.run(command, cwd=folder, capture_output=True, text=True, timeout=15, check=False)
    needed = re.search(r"limit is 160, but a node needs (\d+)", refused.stderr)
    assert refused.returncode == 1 and needed
    with (
        limited_node(tmp_path_factory.mktemp("raised"), f"-n {needed[1]}", has_auth=True) as node,
        ExitStack() as stack,
    ):
        for _ in range(5):
            assert stack.enter_context(Client(**node.options)).get("key", timeout=5) == b"first"


@pytest.mark.essential
def test_a_running_node_opens_no_inproc_socket(tmp_path):
    def count_mailbox_descriptors():
        links = (os.path.realpath(path) for path in Path(f"/proc/{node.pid}/fd").iterdir())
        return sum("eventfd" in link for link in links)

    with limited_node(tmp_path, "-n 256", has_auth=True) as node:
        before = count_mailbox_descriptors()
        node.client.status()
        with urlopen(node.config["http"].replace("tcp", "http") + "/metrics") as response:
            assert b"zraft_" in response.read()
        assert count_mailbox_descriptors() == before


def test_encrypted_clients_do_not_share_an_io_thread_with_the_peers(tmp_path):
    def io_threads():
        """Return how often each has been woken."""
        tasks = [task for task in Path(f"/proc/{node.pid}/task").iterdir() if "ZMQbg/IO" in (task / "comm").read_text()]
        statuses = sorted((task / "status").read_text() for task in tasks)  # they start with the name
        return [int(status.partition("voluntary_ctxt_switches:")[2].split()[0]) for status in statuses]

    with limited_node(tmp_path, "-c 0", has_auth=True) as node:
        before = io_threads()
        for _ in range(100):
            node.client.get("key")
        peers, clients = (now - then for now, then in zip(io_threads(), before, strict=True))
        assert peers < 10 < clients


def test_a_client_with_heartbeats_cannot_abort_a_node(tmp_path):
    """libzmq aborts if a connection breaks while its input is paused at a high-water mark."""
    request = pack_requests([(1, RequestKind.READ, encode_query(Query.GET, b"key"))])
    with limited_node(tmp_path, "-c 0") as node:
        for _ in range(5):
            with zmq.Context() as context, context.socket(zmq.DEALER) as dealer:
                dealer.heartbeat_ivl, dealer.heartbeat_timeout, dealer.linger, dealer.sndtimeo = 1, 60_000, 0, 60_000
                dealer.connect(node.options["endpoints"])
                for _ in range(50_000):
                    dealer.send(request)
            assert node.client.get("key") == b"first"


async def watch(client, revision):
    async for change in await client.watch("large/", prefix=True, since=revision):
        return change.value


async def get(client, revision):
    return await client.get("large/value")


async def mirror(client, revision):
    async with AsyncMirror(client, "large/") as copy:
        return copy["large/value"]


@pytest.mark.exclusive
@pytest.mark.parametrize("read", [watch, get, mirror])
@pytest.mark.parametrize(
    "count", [pytest.param(300, marks=pytest.mark.thorough), pytest.param(1000, marks=pytest.mark.long)]
)
async def test_a_node_with_512_mib_sends_the_largest_value_to_many_clients(tmp_path, count, read):
    raise_limit()
    value = os.urandom(MIB * 3 // 2)

    async def check(client):
        assert await read(client, revision) == value

    with limited_node(tmp_path, f"-d {512 * 1024}", has_auth=True) as node:
        for number in range(node.client.status()[0]["quota_bytes"] // MIB - 3):
            node.client.set(f"data/{number}", bytes(MIB))
        async with AsyncExitStack() as stack:
            clients = [await stack.enter_async_context(AsyncClient(**node.options)) for _ in range(count)]
            for client in clients:
                revision = await client.revision()
            if read is not watch:
                node.client.set("large/value", value)
            readers = asyncio.gather(*map(check, clients))
            if read is watch:
                while (await clients[0].status())[0]["client_watches"] < count:
                    await asyncio.sleep(0.1)
                await clients[0].set("large/value", value)
            await readers
        assert peak_memory(node) < 400 * MIB


@pytest.mark.thorough
def test_a_node_with_512_mib_sends_the_largest_value_to_a_full_json_port(tmp_path):
    with limited_node(tmp_path, f"-d {512 * 1024}") as node, ExitStack() as stack:
        node.client.set("large", "x" * (MIB * 3 // 2))
        connections = [
            stack.enter_context(socket.create_connection(address_of(node.config["json"]))) for _ in range(250)
        ]
        for connection in connections:
            connection.sendall(b'{"op": "get", "key": "large"}\n')
        for connection in connections:
            with connection.makefile("rb") as lines:
                line = lines.readline()
            assert not line.endswith(b"\n") or b'"ok"' in line[:10], "a response, or disconnected as a slow reader"
        assert peak_memory(node) < 230 * MIB
