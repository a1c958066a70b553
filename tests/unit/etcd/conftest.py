"""A gateway whose cluster is a state machine in this process."""

import asyncio
from contextlib import contextmanager
from threading import Thread

import pytest

for package in ("aiohttp", "grpclib", "google.protobuf", "ngh2", "prometheus_client"):
    pytest.importorskip(package)

from tests.unit.etcd.memory_client import MemoryClient  # noqa: E402
from zraft.etcd.gateway import Gateway  # noqa: E402


@contextmanager
def serving(**options):
    """Run a gateway on a free loopback port."""
    gateway = Gateway(MemoryClient(), "127.0.0.1", 0, **options)
    loop = asyncio.new_event_loop()
    thread = Thread(target=loop.run_forever)
    thread.start()
    asyncio.run_coroutine_threadsafe(gateway.__aenter__(), loop).result(10)
    try:
        yield gateway
    finally:  # after a failed test, the thread would keep pytest from exiting
        asyncio.run_coroutine_threadsafe(gateway.__aexit__(), loop).result(10)
        loop.call_soon_threadsafe(loop.stop)
        thread.join(10)
        loop.close()


@pytest.fixture(scope="session")
def gateway():
    """A gateway shared by all tests."""
    with serving(gateways={"n2": "http://gateway.test:80"}, origins=["https://allowed.test"]) as gateway:
        yield gateway


@pytest.fixture
def new_gateway():
    """A gateway with an empty store."""
    with serving() as gateway:
        yield gateway
