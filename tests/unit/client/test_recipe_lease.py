"""A lease is renewed for as long as the program may rely on it, and its end is never silent."""

import asyncio
import gc
import subprocess
import sys
import threading
import weakref

import pytest

import zraft
from tests.patience import PATIENT_SECONDS
from zraft.client.recipe_lease import RecipeLease
from zraft.local.cluster import eventually
from zraft.protocol.kinds import RequestKind


def renewals(node):
    return sum(kind == RequestKind.COMMAND for _, kind, _ in list(node.items))


def test_a_dropped_client_renews_its_lease_and_stops_once_that_is_lost(node, client):
    lost, dropped = threading.Event(), zraft.Client(node.endpoint)
    lease = dropped.namespace("a/").lease(2, on_lost=lost.set).id
    (thread,) = dropped._thread._threads
    del dropped
    gc.collect()
    node.wait_for(RequestKind.COMMAND, renewals(node) + 1)
    client.revoke_lease(lease)
    assert lost.wait(PATIENT_SECONDS)
    thread.join(PATIENT_SECONDS)
    assert not thread.is_alive()


def test_a_dropped_async_client_renews_its_lease_and_stops_once_that_is_lost(node, client):
    async def main():
        lost, dropped = asyncio.Event(), zraft.AsyncClient(node.endpoint)
        lease = (await dropped.lease(2, on_lost=lost.set)).id
        sockets = dropped._runner._sockets
        del dropped
        gc.collect()
        await asyncio.to_thread(node.wait_for, RequestKind.COMMAND, renewals(node) + 1)
        client.revoke_lease(lease)
        await asyncio.wait_for(lost.wait(), PATIENT_SECONDS)
        await asyncio.to_thread(eventually, "the sockets are closed", lambda: not sockets.dealers)

    asyncio.run(main())


def test_the_lease_of_a_dropped_job_does_not_keep_a_dropped_client_running(node):
    dropped = zraft.Client(node.endpoint)
    RecipeLease(dropped.lease(3600)).abandon_when_dropped()
    (thread,) = dropped._thread._threads
    del dropped
    gc.collect()
    thread.join(PATIENT_SECONDS)
    assert not thread.is_alive()


def test_a_lease_does_not_keep_a_dropped_async_client_beyond_its_event_loop(node):
    async def main():
        dropped = zraft.AsyncClient(node.endpoint)
        await dropped.lease(3600)
        return weakref.ref(dropped._runner), dropped._runner._sockets

    runner, sockets = asyncio.run(main())
    gc.collect()
    assert runner() is None and not sockets.dealers


def test_closing_the_client_loses_the_leases_that_are_still_held(client):
    reports = []
    held = client.lease(60, on_lost=lambda: reports.append("held"))
    client.lease(60, on_lost=lambda: reports.append("revoked")).revoke()
    client.close()
    assert held.lost_reason == "its client was closed"
    eventually("on_lost is called", lambda: reports == ["held"])


@pytest.mark.parametrize("is_in_another_loop", [False, True])
def test_closing_the_async_client_loses_the_leases_that_are_still_held(node, is_in_another_loop):
    async def main():
        lost, client = asyncio.Event(), zraft.AsyncClient(node.endpoint)
        held = await client.lease(60, on_lost=lost.set)
        await (asyncio.to_thread(asyncio.run, client.close()) if is_in_another_loop else client.close())
        await asyncio.wait_for(lost.wait(), PATIENT_SECONDS)
        assert held.lost_reason == "its client was closed"

    asyncio.run(main())


def test_a_loss_is_reported_even_if_no_thread_can_be_started(client, monkeypatch):
    def refuse(thread):
        raise RuntimeError("can't create new thread at interpreter shutdown")

    lost = threading.Event()
    client.lease(60, on_lost=lost.set)
    monkeypatch.setattr(threading.Thread, "start", refuse)
    client.close()
    assert lost.wait(PATIENT_SECONDS)


@pytest.mark.slow
def test_a_script_that_holds_a_lease_ends_without_a_report(node):
    program = f"import zraft; zraft.Client({node.endpoint!r}, 30).lease(60, on_lost=lambda: print('lost'))"
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=PATIENT_SECONDS)
    assert (done.returncode, done.stdout, done.stderr) == (0, "", "")
