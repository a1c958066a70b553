"""A reload, a restore, a full store or other code meets a replica at an awkward moment."""

import asyncio
import errno
import logging

import pytest

import zraft
from tests.unit.recipes.journal import Journal
from tests.unit.recipes.replicated.scene import FULL, before_writes_to, entries, logged, opened, raising
from tests.unit.recipes.virtual_node import in_virtual_time
from zraft.recipes import Diverged, VersionMismatch, command
from zraft.recipes.replicated.runtime import checkpoints
from zraft.recipes.replicated.runtime.checksums import QUIET_SECONDS
from zraft.recipes.replicated.runtime.failures import WITNESS_SECONDS
from zraft.recipes.replicated.store import loading

pytestmark = pytest.mark.slow


def failing_on(items):
    """Return a class whose `add` fails for what `items` holds at the time. All such classes have the same code id."""

    class Fragile(Journal):
        @command
        def add(self, item):
            if item in items:
                raise OSError(errno.EOVERFLOW, "too large")
            return super().add(item)

    return Fragile


class Refactored(Journal):
    @command
    def add(self, item):
        self.items += [item]
        return len(self.items)


@in_virtual_time
async def test_a_query_does_not_read_a_replica_whose_reload_has_stalled_earlier(node):
    failing = []
    async with opened(node, failing_on(failing)) as reader, opened(node, failing_on([])) as writer:
        undo_blocking = before_writes_to(node, "j/claim", raising(zraft.Unavailable("down")))
        await writer.call.add("a")
        log_reader = reader._running().reader
        catch_up = log_reader.catch_up

        async def catch_up_and_fail():
            log_reader.catch_up, head = catch_up, await catch_up()
            failing.extend("ab")
            await writer.call.add("b")
            await asyncio.sleep(0.2)
            assert reader.stale.read() == []
            undo_blocking()
            return head

        log_reader.catch_up = catch_up_and_fail
        assert await reader.call.read() == ["a", "b"]


@in_virtual_time
async def test_checkpoints_continue_after_a_restore_to_before_the_position_that_one_was_waiting_for(node, monkeypatch):
    async with opened(node, Journal, checkpoint_every=3) as journal:
        backup = node.backup()

        async def read_and_restore(*arguments):
            monkeypatch.undo()
            status = await loading.read_status(*arguments)
            node.restore(backup)
            return status._replace(position=1000)  # as if other processes had appended these entries

        monkeypatch.setattr(checkpoints, "read_status", read_and_restore)
        for item in "abc":
            await journal.call.add(item)
        await asyncio.sleep(2)
        assert await journal.call.add("new") == 1
        await journal.checkpoint()


@pytest.mark.parametrize("seconds_to_fail", [0, 5], ids=["before the reload", "after the reload"])
@in_virtual_time
async def test_a_restore_discards_the_error_of_a_checkpoint(node, seconds_to_fail):
    async with opened(node, Journal, checkpoint_every=3) as journal:
        backup = node.backup()

        async def restore_and_fail():
            undo()
            node.restore(backup)
            await asyncio.sleep(seconds_to_fail)
            raise zraft.OutcomeUnknown("the session was lost")

        for item in "ab":
            await journal.call.add(item)
        undo = before_writes_to(node, "j/claim", restore_and_fail)
        await journal.call.add("c")
        await asyncio.sleep(10)
        assert (await journal.call.read(), journal.error) == ([], None)


@in_virtual_time
async def test_a_witness_does_not_skip_an_acknowledged_command_while_checkpoints_fail(node):
    async with opened(node, failing_on([])) as caller, opened(node, failing_on(["a"])):
        await caller.call.add(1)
        caller._running().checkpointer._step = raising(zraft.QuotaExceeded("full"))
        await caller.call.add("a")
        await asyncio.sleep(2 * WITNESS_SECONDS)
        assert not any(entry.skips for entry in await entries(node))
        assert await caller.call.read() == [1, "a"]


@in_virtual_time
async def test_a_failure_is_recorded_in_a_full_store(node):
    async with opened(node, failing_on(["bad"])) as journal:
        await journal.call.add("a")
        call = asyncio.Task(journal.call.add("bad"))
        await asyncio.sleep(0.1)
        node.store.machine.set_quota(FULL)
        with pytest.raises(OSError, match="too large"):
            await call
        assert await journal.call.read() == ["a"]


@in_virtual_time
async def test_a_canary_that_has_served_other_commands_fails_alone(node):
    class Canary(Journal):
        @command
        def drop(self, number):
            self.items.clear()

    async with opened(node, Journal) as journal, opened(node, Canary) as canary:
        await journal.call.add("a"), await canary.call.add("b")
        await asyncio.sleep(2 * QUIET_SECONDS)
        await journal.call.drop(1)
        await asyncio.sleep(2 * QUIET_SECONDS)
        assert (type(canary.error), journal.error, await journal.call.add("c")) == (Diverged, None, 2)


@pytest.mark.parametrize("is_busy", [True, False])
@in_virtual_time
async def test_a_refactored_reader_opens_beside_a_busy_writer(node, caplog, is_busy):
    async def write():
        while is_busy:
            await asyncio.sleep(QUIET_SECONDS / 2)
            await journal.call.add("a")

    async with opened(node, Journal) as journal:
        before_writes_to(node, "live/request", raising(zraft.PermissionDenied("read-only")))
        before_writes_to(node, "live/checksum", raising(zraft.Unavailable("down")))
        await journal.call.add("a")
        writer = asyncio.Task(write())
        if is_busy:
            async with opened(node, Refactored) as reader:
                is_busy = False
                await writer
                assert (await reader.call.read(), len(logged(caplog, logging.WARNING))) == (journal.stale.read(), 0)
        else:
            with pytest.raises(VersionMismatch):
                await opened(node, Refactored).start()


@in_virtual_time
async def test_a_method_that_is_not_marked_does_not_upgrade_a_new_object(node):
    class Second(Journal):
        version = 2

        def helper(self):
            pass

    async with opened(node, Second, previous=Journal) as journal:
        with pytest.raises(AttributeError, match="helper"):
            await journal.call(Second.helper)
        assert journal.version == 1
