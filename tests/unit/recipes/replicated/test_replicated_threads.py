"""The threads of a blocking replica: how many there are, and closing it from awkward places."""

import signal
import subprocess
import sys
import threading
from contextlib import ExitStack

import pytest

from tests.unit.eventually import eventually
from tests.unit.recipes.journal import Journal
from zraft.recipes import Replicated, command, query
from zraft.recipes.replicated import api
from zraft.recipes.replicated.machine.records import Checksum

pytestmark = pytest.mark.slow


def threads():
    return sum(thread.name == "zraft-replicated" for thread in threading.enumerate())


def test_an_idle_object_has_one_thread(client):
    before = threads()
    with ExitStack() as stack:
        for number in range(5):
            journal = stack.enter_context(Replicated(client, f"j{number}", Journal, checkpoint_every=1))
            journal.call.add("a")
        eventually(lambda: threads() <= before + 5)
    assert threads() <= before


def test_a_replay_sees_the_same_thread_local_state_as_a_live_entry(client):
    local = threading.local()

    class Observing(Journal):
        @command
        def observe(self):
            self.items.append(getattr(local, "name", None))

    local.name = "the opening thread"
    with Replicated(client, "j", Observing) as first:
        first.call.observe()
        with Replicated(client, "j", Observing) as second:
            assert first.stale.read() == second.stale.read() == [None]


def test_a_signal_handler_can_close_the_replica_during_a_query(client, monkeypatch):
    class Interrupted(Journal):
        @query
        def wait_for_a_signal(self):
            writer.call.add("a")  # which the replica now waits to apply
            signal.raise_signal(signal.SIGUSR1)
            return "finished"

    with Replicated(client, "j", Journal) as writer, Replicated(client, "j", Interrupted) as journal:
        handler = signal.signal(signal.SIGUSR1, lambda *_: journal.close())
        try:
            with monkeypatch.context() as patch:
                patch.setattr(journal._running(), "store_checksum", None)  # it would read the state in mid-query
                assert journal.stale.wait_for_a_signal() == "finished"
        finally:
            signal.signal(signal.SIGUSR1, handler)


def test_a_stale_query_waits_for_a_short_reload(client, monkeypatch):
    monkeypatch.setattr(api, "RELOAD_SECONDS", 60)
    with Replicated(client, "j", Journal) as journal:
        log_reader, is_reloading = journal._running().reader, threading.Event()
        load = log_reader.load

        async def slow_load(**options):
            is_reloading.set()
            eventually(lambda: log_reader.changed._waiters)
            await load(**options)

        log_reader.load = slow_load
        log_reader._handle = lambda _: delattr(log_reader, "_handle") or 1 / 0
        client.set("j/live/other", "")
        assert is_reloading.wait(60) and journal.stale.read() == []


def test_a_command_works_while_no_thread_can_be_started(client, monkeypatch):
    def refuse(_):
        raise RuntimeError("can't create new thread at interpreter shutdown")

    with Replicated(client, "j", Journal, checkpoint_every=1) as journal:
        monkeypatch.setattr(threading.Thread, "start", refuse)
        assert journal.call.add("a") == 1
        journal.checkpoint()


def test_a_program_that_ends_without_closing_leaves_a_checksum(client, node):
    program = (
        "import sys, zraft; from tests.unit.recipes.journal import Journal;"
        "journal = zraft.recipes.Replicated(zraft.Client(sys.argv[1], 30), 'j', Journal); journal.call.add('a')"
    )
    subprocess.run([sys.executable, "-c", "import zraft.recipes;" + program, node.endpoint], check=True, timeout=60)
    assert Checksum.decode(client.get("j/live/checksum")).position == 1
