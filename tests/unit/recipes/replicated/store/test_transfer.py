"""Keys that were copied or overwritten, and dumps that are loaded."""

import asyncio
import logging
from contextlib import suppress

import pytest

import zraft
from tests.sampling import sampled
from tests.unit.recipes.journal import Journal
from tests.unit.recipes.replicated.scene import (
    Inflating,
    Upgraded,
    before_writes_to,
    crash,
    create_basic,
    keys,
    loaded,
    logged,
    opened,
    raising,
    seconds_to_fail,
)
from tests.unit.recipes.virtual_node import in_virtual_time
from zraft.errors import StorageError
from zraft.recipes import AsyncReplicated, Diverged, ReplicaFailed, command
from zraft.recipes.replicated.machine.basic_values import pack
from zraft.recipes.replicated.machine.records import CommandEntry
from zraft.recipes.replicated.store import loading
from zraft.recipes.replicated.store.transfer import Dump, Loader, _moved, locate
from zraft.txn import put

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("replayed_log")]


async def fill(node, count, checkpoint_every=1000):
    async with opened(node, checkpoint_every=checkpoint_every, chunk_bytes=16) as journal:
        for number in range(count):
            await journal.call.add(number)


async def dumped(node, name=b"j"):
    found = await loading.load(node.client, await locate(node.client, name), accept_diverged=True)
    return Dump.decode(Dump.of(found).encode())


async def load(node, dump, name=b"j", replace=False):
    await Loader(node.client, name).load(dump, replace, lambda done, total: None)


# ---- plain copies of the keys --------------------------------------------------------------------------------------


@pytest.mark.parametrize(("count", "checkpoint_every"), sampled([(1, 1000), (3, 1000), (4, 2), (5, 2)], every=3))
@pytest.mark.parametrize("order", ["at once", "ascending", "descending"])
@pytest.mark.parametrize("has_checksum", [True, False])
@in_virtual_time
async def test_copied_keys_are_refused(node, count, checkpoint_every, order, has_checksum):
    await fill(node, count, checkpoint_every)
    puts = [put(*each) for each in await node.client.range("j/") if has_checksum or b"checksum" not in each.key]
    await node.client.delete_prefix("j/")
    for group in [puts] if order == "at once" else [[each] for each in puts[:: 1 if order == "ascending" else -1]]:
        await node.client.txn([], group)
    with pytest.raises(ReplicaFailed, match="imported"):
        await loaded(node)


@pytest.mark.parametrize("part", ["j/", "j/live/log/", "j/live/diverged", "j/live/checksum", "j/live/manifest"])
@in_virtual_time
async def test_running_replicas_stop_before_they_apply_overwritten_keys(node, part):
    await fill(node, 1)
    old = await node.client.range(part)
    async with opened(node) as journal:
        await journal.call.add("b")
        if part == "j/live/manifest":
            await journal.checkpoint()
        head = [put("j/live/head")] if part == "j/live/log/" else []
        await node.client.txn([], [*(put(*each) for each in old), *head])
        await asyncio.sleep(0.1)
        assert type(journal.error) is ReplicaFailed
        assert journal._running().reader.replica.state.items == [0, "b"]
    if head or part == "j/":
        await seconds_to_fail(node, ReplicaFailed, loaded(node))


@pytest.mark.parametrize("copied", ["backwards", "all but the log", "the log first", "two entries"])
@in_virtual_time
async def test_a_partial_copy_is_refused(node, copied):
    await fill(node, 2)
    found = await node.client.range("j/")
    log = [put(*each) for each in found if b"/log/" in each.key]
    rest = [put(*each) for each in found if b"/log/" not in each.key and b"checksum" not in each.key]
    checksum, head = put("j/live/checksum", await node.client.get("j/live/checksum")), put("j/live/head")
    groups = {
        "backwards": [[each] for each in rest[::-1]],
        "all but the log": [[*rest, checksum]],
        "the log first": [log[:1], log[1:], rest],
        "two entries": [rest, [*log, head], [head]],
    }
    await node.client.delete_prefix("j/")
    for group in groups[copied]:
        await node.client.txn([], group)
    with pytest.raises(ReplicaFailed, match="imported"):
        await loaded(node)


# ---- dumps ---------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("count", "checkpoint_every"), sampled([(0, 5), (3, 5), (8, 5), (5, 5), (150, 140)], [(0, 5), (8, 5)])
)
@in_virtual_time
async def test_a_loaded_object_continues_and_can_be_dumped_again(node, count, checkpoint_every):
    await fill(node, count, checkpoint_every)
    items, source = list(range(count)), b"j"
    for name in (b"copy", b"second/copy"):
        await load(node, await dumped(node, source), name)
        async with (
            AsyncReplicated(node.client, name, Inflating) as first,
            AsyncReplicated(node.client, name, Inflating) as second,
        ):
            for each in (first, second) * 3:
                items.append("more")
                assert await each.call.add("more") == len(items)
            assert await first.call.read() == items
        source = name


@in_virtual_time
async def test_a_loaded_object_keeps_a_pending_upgrade_and_a_skipped_call(node):
    class Failing(Inflating):
        @command
        def fail(self):
            self.items.append("partial")
            raise RecursionError

    class Next(Failing, Upgraded):
        version = 2

    await (await opened(node, Failing).start()).call.add("a")
    async with opened(node, Next, previous=Failing) as journal:
        await journal.checkpoint()
        undo = before_writes_to(node, "live/manifest", raising(zraft.Unavailable("down")))
        with pytest.raises(RecursionError):
            await journal.call.fail()
        with suppress(zraft.OutcomeUnknown):
            await journal.upgrade()
        await journal.call.add("b")
        dump = await dumped(node)
    undo()
    await load(node, dump, b"copy")
    async with AsyncReplicated(node.client, "copy", Next, previous=Failing) as copy:
        assert (await copy.call.add("c"), copy.stale.read()) == (4, ["a", "migrated", "b", "c"])


@in_virtual_time
async def test_a_loaded_object_is_still_guarded(node):
    class Edited(Journal):
        @command
        def add(self, item):
            return super().add("edited")

    await fill(node, 7, 5)
    await load(node, await dumped(node), b"copy")
    await seconds_to_fail(node, Diverged, AsyncReplicated(node.client, "copy", Edited).start())
    await node.client.set("j/live/diverged", "1")
    await load(node, await dumped(node), b"diverged")
    await seconds_to_fail(node, Diverged, AsyncReplicated(node.client, "diverged", Inflating).start())


@pytest.mark.parametrize("position", [-1, 0, 5, 127, 128, 255, 256, 70_000, 2**33])
@pytest.mark.parametrize("offset", [1, 200, 2**33])
@pytest.mark.parametrize("is_extended", [False, True])
def test_a_moved_entry_keeps_its_size(position, offset, is_extended):
    entry = CommandEntry(position, b"h", [b"c"], 0, is_extended, [] if is_extended else ())
    once = _moved(entry.encode(), offset)
    twice = _moved(once, 1)
    assert len(twice) == len(once) == len(entry.encode())
    assert CommandEntry.decode(twice) == entry._replace(position=max(-1, position - offset - 1))


@in_virtual_time
async def test_a_load_replaces_nothing_unless_told_to(node):
    await fill(node, 1)
    await node.client.set("users/ids", "mine")
    dump, revision = await dumped(node), node.store.machine.revision
    for name, replace in ((b"j", False), (b"users", False), (b"users", True)):
        await seconds_to_fail(node, zraft.InvalidRequest, load(node, dump, name, replace))
    assert node.store.machine.revision == revision


@pytest.mark.parametrize("transactions", sampled(range(1, 14), [7]))
@in_virtual_time
async def test_an_interrupted_load_cannot_be_opened_and_can_be_repeated(node, transactions):
    async def fail():
        attempts.append(None)
        if len(attempts) > transactions:
            raise zraft.Unavailable("down")

    await fill(node, 9, 5)
    dump, attempts = await dumped(node), []
    await fill(node, 20)
    undo = before_writes_to(node, "j/claim", fail)
    await seconds_to_fail(node, zraft.Unavailable, load(node, dump, replace=True))
    undo()
    await seconds_to_fail(node, zraft.Unavailable, loaded(node))
    await load(node, dump)
    assert (await loaded(node), len(await keys(node, "j/live/log/"))) == (list(range(9)), 4)


@in_virtual_time
async def test_of_two_loads_only_the_later_one_completes(node):
    await fill(node, 3)
    early = await dumped(node)
    await fill(node, 1)
    loads = [load(node, dump, b"copy") for dump in (early, await dumped(node))]
    assert [type(each) for each in await asyncio.gather(*loads, return_exceptions=True)] == [
        zraft.Unavailable,
        type(None),
    ]
    async with AsyncReplicated(node.client, "copy", Inflating) as copy:
        assert copy.stale.read() == [0, 1, 2, 0]


@in_virtual_time
async def test_running_replicas_reload_a_replaced_object_and_say_so(node, caplog):
    async def follow():
        return [position async for position in journal.changes()]

    await fill(node, 1)
    dump = await dumped(node)
    async with opened(node) as journal:
        await journal.call.add("lost")
        positions = asyncio.Task(follow())
        await asyncio.sleep(0.2)
        await load(node, dump, replace=True)
        assert (await journal.call.read(), await journal.call.add("b")) == ([0], 2)
        await asyncio.sleep(0.1)
    assert (await positions, len(logged(caplog, logging.WARNING))) == ([2, 1, 2], 2)


def test_a_damaged_dump_is_refused():
    data = Dump(b"", b"state", [], b"", {}, False).encode()
    for damaged in (
        b"",
        data[:13],
        data[:-1],
        data + b"\n",
        data.replace(b"\n", b"\r\n"),
        data.replace(b"\x01", b"\x02"),
    ):
        with pytest.raises(StorageError):
            Dump.decode(damaged)


# ---- a restored cluster --------------------------------------------------------------------------------------------


@pytest.mark.parametrize("later", [0, 2, 3])
@in_virtual_time
async def test_a_replica_that_has_yet_to_learn_of_a_restore_neither_reads_nor_writes(node, later):
    await fill(node, 1)
    backup = node.backup()
    async with opened(node) as journal:
        for item in "ab":
            await journal.call.add(item)
        await asyncio.sleep(0.5)
        node.holds_watches_below = node.restore(backup)
        await fill(node, later)
        await seconds_to_fail(node, zraft.Unavailable, journal.call.read())
        await seconds_to_fail(node, zraft.Unavailable, journal.call.add("c"))
        await crash(journal)
    assert await loaded(node) == [0, *range(later)]


@in_virtual_time
async def test_a_restore_during_a_checkpoint_trims_nothing(node):
    await fill(node, 2)
    backup = node.backup()
    async with opened(node) as journal:

        async def restore():
            undo()
            node.holds_watches_below = node.restore(backup)

        undo = before_writes_to(node, "Delete(start=b'j/live/log", restore)
        with suppress(zraft.ZraftError):
            await journal.checkpoint()
        assert node.holds_watches_below
        await crash(journal)
    assert await loaded(node) == [0, 1]


@pytest.mark.parametrize(("part", "item"), [("j/claim", "a"), ("j/live/schema", {1})])
@in_virtual_time
async def test_a_state_from_before_a_restore_is_not_published(node, part, item):
    class Converting(Journal):
        @command
        def store(self):
            self.items.append(item)

    await create_basic(node, Converting, checkpoint_every=1)
    backup = node.backup()
    async with opened(node, Converting) as journal:

        async def restore():
            undo()
            node.holds_watches_below = node.restore(backup)
            await node.client.txn([], [put("j/live/log/new", other), put("j/live/head")])

        other = CommandEntry(-1, b"", [pack(["add", ["restored"], {}])]).encode()
        undo = before_writes_to(node, part, restore)
        with suppress(zraft.ZraftError):
            await journal.call.store()
        await asyncio.sleep(0.5)
        await crash(journal)
    assert (await opened(node, Converting).start()).stale.read() == ["restored"]
