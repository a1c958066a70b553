"""Classes and helpers for the tests of the replicated object "j" on a `VirtualNode`."""

import asyncio
from contextlib import asynccontextmanager, suppress

import pytest

import zraft
from tests.unit.recipes.journal import Journal
from zraft.recipes import AsyncReplicated, command
from zraft.recipes.replicated.machine.records import CommandEntry, Manifest

FULL = 1
"""A quota below any usage: freed space is gone at once, as if another client had taken it."""


class Inflating(Journal):
    @command
    def inflate(self, size):
        self.items.append(bytes(size))

    @command
    def add_unsupported(self):
        self.items.append(range(3))

    @command
    def ignore(self, padding):
        pass


class Upgraded(Inflating):
    version = 2

    @classmethod
    def migrate(cls, old):
        return cls([*old.items, "migrated"])


def opened(node, cls=Inflating, **options):
    replica = AsyncReplicated(node.client, "j", cls, **options)
    node.exits.push_async_callback(replica.close)
    return replica


async def create_basic(node, cls, **options):
    """Store an unused object in the basic format, as 0.15.0 and earlier releases created it."""
    await (await opened(node, cls, **options).start()).close()
    manifest = (await published(node))._replace(is_extended=False, keeps_references=False)
    await node.client.set("j/live/manifest", manifest.encode())


def about(seconds):
    return pytest.approx(seconds, abs=0.06)


async def keys(node, prefix):
    return [each.key for each in await node.client.range(prefix, keys_only=True)]


async def published(node):
    return Manifest.decode(await node.client.get("j/live/manifest"))


async def entries(node):
    found = sorted(await node.client.range("j/live/log/"), key=lambda each: each.mod_revision)
    return [CommandEntry.decode(each.value) for each in found]


async def loaded(node):
    async with opened(node) as late:
        return late.stale.read()


async def seconds_until(node, condition):
    start = node.now
    while not condition():
        await asyncio.sleep(0.01)
    return node.now - start


async def seconds_to_fail(node, error, awaitable):
    start = node.now
    with pytest.raises(zraft.ZraftError) as raised:
        await awaitable
    assert type(raised.value) is error
    return node.now - start


def before_writes_to(node, part, action):
    """Await `action()` before each transaction that writes a key with this part. Return a function to undo it."""
    send = node.client.txn

    async def txn(conditions, operations=(), *arguments, **options):
        if conditions and part in repr(operations):
            await action()
        return await send(conditions, operations, *arguments, **options)

    node.client.txn = txn
    return lambda: setattr(node.client, "txn", send)


def count_range_results(node):
    """Return a list that receives the number of keys in each range read."""
    read, counts = node.client.range, []

    async def counting(*arguments, **options):
        counts.append(len(found := await read(*arguments, **options)))
        return found

    node.client.range = counting
    return counts


def raising(error):
    async def action():
        raise error

    return action


def logged(caplog, level):
    return [each for each in caplog.records if each.levelno == level and "replicated" in each.name]


async def crash(replica):
    """Stop a replica as a killed process would, without a checksum or a checkpoint."""
    await replica._running().reader.stop(zraft.Closed("killed"))


def store_no_checksums(replica):
    """Leave only those that travel with commands, and the one at closing."""
    checksums = replica._running()._checksums
    checksums.store_if_quiet = checksums.store_overdue = lambda: asyncio.sleep(0)


def delay_checkpoints(replica, seconds):
    checkpointer = replica._running().checkpointer
    write = checkpointer._write

    async def write_later(checkpoint):
        await asyncio.sleep(seconds)
        await write(checkpoint)

    checkpointer._write = write_later


def freeze(replica):
    """Pause a replica as SIGSTOP would. Return a function that wakes it."""
    engine, is_awake = replica._running(), asyncio.Event()

    def hold(owner, name):
        method = getattr(owner, name)

        async def held(*arguments):
            await is_awake.wait()
            return await method(*arguments)

        setattr(owner, name, held)

    def stash(changes):
        return handle(changes) if is_awake.is_set() else missed.append(changes)

    log_reader, missed = engine.reader, []
    handle, follow = log_reader._handle, log_reader.follow

    async def follow_later(watch, timeout):
        await is_awake.wait()
        with log_reader._updating(log_reader.phase):
            while missed:
                handle(missed.pop(0))
        return await follow(watch, timeout)

    # A `follow` that is already waiting gets one more batch.
    log_reader._handle, log_reader.follow = stash, follow_later
    hold(engine._checksums, "store_if_quiet")
    hold(engine._checksums, "store_overdue")
    hold(engine.checkpointer, "_step")
    return is_awake.set


@asynccontextmanager
async def busy(call, pause=0.02):
    """Repeat a command, so that the log never becomes quiet."""

    async def repeat():
        while True:
            with suppress(zraft.ZraftError):
                await call()
            await asyncio.sleep(pause)

    task = asyncio.Task(repeat())
    try:
        yield
    finally:
        task.cancel()
