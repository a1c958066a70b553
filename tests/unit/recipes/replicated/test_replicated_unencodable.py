"""A state that cannot be encoded is reported early, and its checksums do not confirm changed code."""

import asyncio
import logging

import pytest

from tests.unit.recipes.replicated.priced_shop import saved
from tests.unit.recipes.replicated.scene import crash, logged, opened
from tests.unit.recipes.virtual_node import in_virtual_time
from zraft.recipes import AsyncReplicated, VersionMismatch
from zraft.testing import check

pytestmark = pytest.mark.slow

SOURCE = """
from dataclasses import dataclass, field
from zraft.recipes import command, query

@dataclass
class Account:
    cents: int = 0
    {declaration}

@dataclass
class Bank:
    account: Account = field(default_factory=Account)

    @command
    def deposit(self, amount):
        self.account.cents += amount - {fee}
        self.account.label = "used"

    @command
    def repair(self):
        vars(self.account).pop("label", None)

    @query
    def balance(self):
        return self.account.cents

@dataclass
class Next(Bank):
    version = 2
"""


@pytest.fixture
def release(deploy):
    return lambda fee=1, declaration="": deploy(bank=SOURCE.format(fee=fee, declaration=declaration))


@in_virtual_time
async def test_closing_names_the_attribute(node, release, caplog):
    async with opened(node, release().Bank) as bank:
        await bank.call.deposit(100)
    assert ["Account.label" in each.getMessage() for each in logged(caplog, logging.ERROR)] == [True]


@pytest.mark.parametrize("record", [AsyncReplicated.checkpoint, lambda bank: asyncio.sleep(0.2)])
@in_virtual_time
async def test_the_error_is_logged_once_and_lasts_until_a_repair(node, release, caplog, record):
    async with opened(node, release().Bank) as bank:
        for _ in range(2):
            await bank.call.deposit(100)
            await asyncio.sleep(0.2)
            assert "Account.label" in str(bank.error)
        await bank.call.repair()
        await record(bank)
        assert (bank.error, len(logged(caplog, logging.ERROR))) == (None, 1)


@pytest.mark.parametrize("leave", [AsyncReplicated.close, crash, lambda bank: asyncio.sleep(0)])
@in_virtual_time
async def test_only_the_code_of_the_last_command_opens(node, release, tmp_path, leave):
    earlier, last = release(fee=5).Bank, release(fee=1).Bank
    replicas = [await opened(node, cls).start() for cls in (earlier, last)]
    for replica in replicas:
        await replica.call.deposit(100)
    for replica in replicas:
        await leave(replica)
    (dump := tmp_path / "dump").write_bytes((await saved(node)).encode())
    check(last, [], dump=dump)
    with pytest.raises(AssertionError, match=r"Account\.label"):
        check(earlier, [], dump=dump)
    for _ in range(2):
        with pytest.raises(VersionMismatch, match=r"Account\.label"):
            await opened(node, earlier).start()
        async with opened(node, last) as bank:
            assert await bank.call.balance() == 198


@in_virtual_time
async def test_a_failed_checkpoint_does_not_make_its_caller_store_checksums_forever(node, release):
    async with opened(node, release().Bank) as bank:
        await bank.call.deposit(100)
        for _ in range(2):
            with pytest.raises(TypeError, match=r"Account\.label"):
                await bank.checkpoint()
        await asyncio.sleep(2)
        revision = await node.client.revision()
        await asyncio.sleep(2)
        assert await node.client.revision() == revision


@in_virtual_time
async def test_a_recovery_upgrades_to_the_version_that_declares_the_attribute(node, release):
    async with opened(node, release().Bank) as bank:
        await bank.call.deposit(100)
    fixed = release(declaration="label: str = ''")
    for options in ({"previous": fixed.Bank, "recover": True}, {}):
        async with opened(node, fixed.Next, **options) as bank:
            assert (await bank.call.balance(), bank.version, bank.error) == (99, 2, None)
