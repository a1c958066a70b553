"""A gateway whose cluster is a state machine in this process."""

import asyncio
from contextlib import contextmanager
from threading import Thread

import pytest

for package in ("aiohttp", "grpclib", "google.protobuf"):
    pytest.importorskip(package)

from tests.unit.etcd.memory_client import MemoryClient  # noqa: E402
from zraft.etcd.gateway import Gateway  # noqa: E402


@contextmanager
def serving(**options):
    """A gateway on a port of loopback."""
    gateway = Gateway(MemoryClient(), "127.0.0.1", 0, **options)
    loop = asyncio.new_event_loop()
    thread = Thread(target=loop.run_forever)
    thread.start()
    asyncio.run_coroutine_threadsafe(gateway.__aenter__(), loop).result(10)
    yield gateway
    asyncio.run_coroutine_threadsafe(gateway.__aexit__(), loop).result(10)
    loop.call_soon_threadsafe(loop.stop)
    thread.join(10)
    loop.close()


@pytest.fixture(scope="session")
def gateway():
    """One for all tests."""
    with serving(gateways={"n2": "http://gateway.test:80"}, origins=["https://allowed.test"]) as gateway:
        yield gateway


@pytest.fixture
def new_gateway():
    """One whose cluster has not been written to."""
    with serving() as gateway:
        yield gateway
