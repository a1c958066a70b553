"""A gateway whose cluster is a state machine in this process."""

import asyncio
from contextlib import contextmanager
from threading import Thread

import pytest

from tests.leaks import check_tasks, no_leaks  # noqa: F401
from tests.patience import PATIENT_SECONDS
from tests.unit.etcd.memory_client import MemoryClient
from zraft.etcd.gateway import Gateway


@pytest.fixture(autouse=True)
def no_term_polls(monkeypatch):
    """Their requests would disturb the tests that count or intercept requests."""
    monkeypatch.setattr("zraft.etcd.terms.POLL_SECONDS", 3600)


@contextmanager
def serving(**options):
    """Run a gateway on a free loopback port. It must leave no task behind when it stops."""
    gateway = Gateway(MemoryClient(), "127.0.0.1", 0, **options)
    loop = asyncio.new_event_loop()
    thread = Thread(target=loop.run_forever)

    def run(coroutine):
        return asyncio.run_coroutine_threadsafe(coroutine, loop).result(PATIENT_SECONDS)

    thread.start()
    try:
        run(gateway.__aenter__())
        try:
            yield gateway
        finally:
            run(gateway.__aexit__())
        run(check_tasks())
    finally:  # after a failed test, the thread would keep pytest from exiting
        run(loop.shutdown_default_executor())
        loop.call_soon_threadsafe(loop.stop)
        thread.join(PATIENT_SECONDS)
        loop.close()


@pytest.fixture
def gateway():
    """A gateway with an empty store."""
    with serving(gateways={"n2": "http://gateway.test:80"}, origins=["https://allowed.test"]) as gateway:
        yield gateway
