"""A class whose price its code id cannot see, and helpers for the tests of the object "j" that runs it."""

import asyncio
from dataclasses import dataclass

import zraft
from tests.unit.recipes.replicated.scene import (
    opened,
    raising,
)
from zraft.recipes import command, query
from zraft.recipes.replicated.machine.records import Checksum
from zraft.recipes.replicated.store import loading
from zraft.recipes.replicated.store.transfer import Dump, Loader, locate


def shop(price=10, has_snapshot=False, on_snapshot=lambda: None):
    @dataclass
    class Shop:
        bill: int = 0

        @command
        def buy(self):
            self.bill += price

        @command
        def visit(self):
            pass

        @query
        def total(self):
            return self.bill

        if has_snapshot:

            def snapshot(self):
                on_snapshot()
                return self.bill

            restore = classmethod(lambda cls, data: cls(data))

    return Shop


class Refactored(shop()):
    @command
    def visit(self):
        self.bill += 0


def replica_of(node, cls, is_read_only=False):
    replica = opened(node, cls)
    client = replica._new_engine.args[0]

    async def txn(conditions, operations=(), *arguments, **options):
        if "Put(" in repr(operations):
            raise zraft.PermissionDenied("read-only")
        return await node.client.txn(conditions, operations, *arguments, **options)

    if is_read_only:
        client.txn, client.cas = txn, lambda *_: raising(zraft.PermissionDenied("read-only"))()
    return replica


async def total(node, cls, is_read_only=False):
    async with replica_of(node, cls, is_read_only) as replica:
        return await replica.call.total()


async def marked(node):
    return Checksum.decode(await node.client.get("j/live/mark")).position


async def saved(node):
    return Dump.of(await loading.load(node.client, await locate(node.client, b"j")))


async def load(node, dump):
    """Replicas learn of it only when it is complete."""
    node.holds_watches = True
    await Loader(node.client, b"j").load(dump, True, lambda done, total: None)
    node.holds_watches = False


def stop_marking(replica):
    checksums = replica._running()._checksums
    checksums.attachments, checksums.store_overdue = list, lambda: asyncio.sleep(0)
