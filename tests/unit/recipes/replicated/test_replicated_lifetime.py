"""An object goes through random commands, checkpoints, upgrades, mistaken deploys, crashes and rollbacks.

Every replica that serves has the state of a plain Python model. A mistake is refused, and changes nothing. Most
replicas keep the log busy, so that deploys and crashes meet commands that no checksum covers yet. Processes exit in
every way, also while the state cannot be encoded.

Faults of the cluster are covered by `zraft-sim --scenario replicated`, in which programs call one `AsyncReplicated`
object. Every result must match a serial replay of the committed commands and respect real-time order, and after the
faults, all replicas must make progress. The long tests use real processes, under faults and with a large state:

    bin/test --long tests/cluster/test_replicated_under_faults.py tests/cluster/test_replicated_size.py
"""

import asyncio
from collections import Counter
from contextlib import AsyncExitStack, suppress
from copy import deepcopy
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from decimal import Decimal
from random import Random

import pytest

from tests.sampling import repetitions, sampled
from tests.unit.client.fake_node import Store
from tests.unit.recipes import virtual_node
from tests.unit.recipes.replicated.application import edited
from tests.unit.recipes.replicated.scene import busy, crash, raising
from zraft import Closed
from zraft.recipes import AsyncReplicated, ReplicaFailed, VersionMismatch
from zraft.recipes.replicated.store import loading
from zraft.recipes.replicated.store.transfer import Dump, Loader, locate

pytestmark = pytest.mark.slow

HEADER = """
import enum
from dataclasses import dataclass, field
from datetime import datetime, timezone
from decimal import Decimal
from zraft.recipes import command, query
import fees

PRICES = {{"visit": 1}}

class Kind(enum.Enum):
    CASH = 1
    CARD = 2

@dataclass(frozen=True)
class {payment}:
    amount: Decimal
    kind: Kind
    points: int = 3

    def reward(self):
        return self.points * self.kind.value

@dataclass
class V1:
    {fields}
    {hooks}

    @command
    def deposit(self, amount):
        {deposit}

    @command
    def pay(self, amount: Decimal, is_cash):
        self.payments.append({payment}(amount, Kind.CASH if is_cash else Kind.CARD))
        self.balance += self.payments[-1].reward()
        return self.payments[-1].amount

    @command
    def spoil(self):
        self.days.append(range(3))

    @command
    def repair(self):
        self.days.pop()

    @command
    def ping(self):
        pass

    @command
    def visit(self, when):
        self.balance += PRICES["visit"] + fees.from_environment
        self.days = sorted({{*self.days, datetime.fromtimestamp(when, timezone.utc).day}})

    @command
    def append(self, name, value):
        getattr(self, name).append(value)
    {command}

    @query
    def state(self) -> list[{payment}]:
        return vars(self) | {{"payments": [(each.amount, each.kind.name) for each in self.payments]}}
"""
FIELDS = [
    "balance: int = 0",
    "days: list = field(default_factory=list)",
    "payments: list = field(default_factory=list)",
]
HOOKS = """
    def snapshot(self):
        return self.balance, self.days, self.payments

    @classmethod
    def restore(cls, data):
        return cls(balance=data[0], days=data[1], payments=data[2])
"""
STEPS = {
    "command": "@command\n    def noop{version}(self): pass",
    "field": "list{version}: list = field(default_factory=list)",
    # Written as for the first upgrade, so it forgets the fields of later versions if they inherit it.
    "migration": "@classmethod\n    def migrate(cls, old):\n"
    "        return cls(**{{name: getattr(old, name) for name in {names}}} | {{'balance': 2 * old.balance}})",
}
FEES = "def net(amount):\n    return amount - 0\n"
EDITS = {
    "constant": ('"visit": 1', '"visit": 2'),
    "helper": ("amount - 0", "amount - 5"),
    "nested method": ("points * self", "points + self"),
    "default": ("points: int = 3", "points: int = 4"),
    "enum": ("CARD = 2", "CARD = 5"),
}
MISTAKES = [
    *EDITS,
    "environment",
    "edited",
    "new command",
    "new field",
    "no previous",
    "rollback",
    "clock in migration",
]


async def exit_with_hook(replica):
    """End without `close`, but with what `atexit` runs for a blocking replica."""
    await replica._running().store_state()
    await crash(replica)


async def exit_without_client(replica):
    """End after closing only the client, so that the hook can record nothing."""
    replica._running()._client.txn = lambda *_, **__: raising(Closed("the client is closed"))()
    await exit_with_hook(replica)


EXITS = [AsyncReplicated.close, exit_with_hook, exit_without_client, crash]
"""An unclosed asyncio replica and a worker of a process pool run no hook, so they end like `crash`."""


@dataclass(frozen=True)
class Release:
    """The source of the application. `steps` has what each version after the first adds."""

    has_hooks: bool
    steps: tuple = ()
    is_refactored: bool = False
    mistake: str = ""

    @property
    def version(self):
        return 1 + len(self.steps)


def sources_of(release):
    fields = FIELDS[:: -1 if release.is_refactored else 1] + ["extra: int = 0"] * (release.mistake == "new field")
    fee = 2 if release.mistake == "edited" else 1
    net = f"-{fee} + fees.net(amount)" if release.is_refactored else f"fees.net(amount) - {fee}"
    source = HEADER.format(
        payment="Transfer" if release.is_refactored else "Payment",
        fields="\n    ".join(fields),
        hooks=HOOKS if release.has_hooks else "",
        deposit=f"self.balance += {net}",
        command="\n    @command\n    def reset(self): self.balance = 0" * (release.mistake == "new command"),
    )
    names = ["balance", "days", "payments"]
    for version, step in enumerate(release.steps, 2):
        body = STEPS[step].format(version=version, names=names)
        source += f"\n@dataclass\nclass V{version}(V{version - 1}):\n    version = {version}\n    {body}\n"
        names += [f"list{version}"] * (step == "field")
    if release.mistake == "clock in migration":
        source += (
            f"\n@dataclass\nclass V{release.version + 1}(V{release.version}):\n    version = {release.version + 1}"
        )
        source += "\n    since: int = field(default_factory=__import__('time').perf_counter_ns)\n"
    sources = {"fees": FEES, "application": source}
    return edited(sources, *EDITS[release.mistake]) if release.mistake in EDITS else sources


class Lifetime:
    """Runs the steps. `expected` is the model: a dictionary that each step updates by hand."""

    def __init__(self, node, seed, deploy):
        self.node, self.rng, self.counts, self.deploy = node, Random(seed), Counter(), deploy
        self.traffic, self.has_crashed = AsyncExitStack(), False
        self.release = Release(has_hooks=seed % 3 == 0)
        self.expected = {"balance": 0, "days": [], "payments": []}
        self.replicas = []
        self.checkpoint_every = self.rng.choice([3, 10, 1000])
        self.saved = None

    async def start(self, release, version=None, previous=None):
        classes = vars(self.deploy(**sources_of(release)))
        classes["fees"].from_environment = int(release.mistake == "environment")
        options = {"previous": classes.get(f"V{previous}"), "checkpoint_every": self.checkpoint_every}
        return await AsyncReplicated(
            self.node.client, "j", classes[f"V{version or release.version}"], **options
        ).start()

    async def run(self, steps):
        self.replicas = [await self.start(self.release)]
        weights = {self.call: 12, self.bad_call: 1, self.checkpoint: 1, self.restart: 2, self.refactor: 1}
        weights |= {self.upgrade: 1, self.abandon_upgrade: 1, self.mistake: 6, self.dump_or_load: 1}
        weights |= {self.crash_during_deploy: 1, self.deploy_over_unencodable_state: 1}
        for _ in range(steps):
            [step] = self.rng.choices(list(weights), list(weights.values()))
            self.counts[step.__name__] += 1
            async with self.traffic:
                await self.keep_busy(self.replicas)
                await step()
            await asyncio.sleep(self.rng.choice([0, 0, 0.3]))
            for replica in self.replicas:
                assert await replica.call.state() == self.expected
        for replica in self.replicas:
            await replica.close()

    async def keep_busy(self, replicas):
        for replica in replicas:
            if self.rng.random() < 0.8:
                await self.traffic.enter_async_context(busy(replica.call.ping, 0.06))

    async def call(self, replica=None):
        call, number = (replica or self.rng.choice(self.replicas)).call, self.rng.randrange(1, 10**9)
        name = self.rng.choice(["balance", "balance", *self.expected])
        if name == "balance":
            await call.deposit(number)
            self.expected[name] += number - 1
        elif name == "days":
            await call.visit(number)
            self.expected["balance"] += 1
            self.expected[name] = sorted({*self.expected[name], datetime.fromtimestamp(number, UTC).day})
        elif name == "payments":
            assert await call.pay(Decimal(number) / 100, number % 2) == Decimal(number) / 100
            self.expected["balance"] += 3 if number % 2 else 6
            self.expected[name].append((Decimal(number) / 100, "CASH" if number % 2 else "CARD"))
        else:
            await call.append(name, number)
            self.expected[name].append(number)

    async def bad_call(self):
        with pytest.raises((OSError, OverflowError, ValueError)) as raised:
            await self.rng.choice(self.replicas).call.visit(1_800_000_000 * 10**9)
        self.expected["balance"] += raised.type is not OSError  # the error depends on the C library and its time_t

    async def checkpoint(self):
        await self.rng.choice(self.replicas).checkpoint()

    async def stop_all(self):
        for replica in self.replicas:
            [leave] = self.rng.choices(EXITS, [2, 1, 1, 3])
            self.counts[leave.__name__] += 1
            self.has_crashed |= leave is not AsyncReplicated.close
            await leave(replica)
        self.replicas = []

    async def restart(self):
        """Start the same code, after a crash at the worst time. A mistake may come in between."""
        await self.call()
        await self.stop_all()
        if self.rng.random() < 0.5:
            await self.mistake()
        self.replicas = [await self.start(self.release) for _ in range(self.rng.randint(1, 2))]
        self.has_crashed = False

    async def deploy_over_unencodable_state(self):
        """No checksum can confirm an edit, however the replicas exit. Unchanged code opens, and reports the state."""
        await self.replicas[0].call.spoil()
        await self.replicas[0].call.deposit(100)
        self.expected["balance"] += 99
        await self.traffic.aclose()
        if self.rng.random() < 0.7:
            await self.stop_all()
        with pytest.raises(ReplicaFailed):
            await self.start(replace(self.release, mistake=self.rng.choice(["edited", "helper", "constant"])))
        await self.stop_all()
        self.replicas = [await self.start(self.release)]
        self.has_crashed = False
        assert "unsupported type range" in str(self.replicas[0].error)
        await self.replicas[0].call.repair()
        await self.replicas[0].checkpoint()

    async def roll_out(self, release, **versions):
        """Start the new processes beside the old ones, use both, and stop the old ones."""
        old, self.replicas = (
            self.replicas,
            [await self.start(release, **versions) for _ in range(self.rng.randint(1, 2))],
        )
        await self.keep_busy(self.replicas)
        for replica in [*old, *self.replicas]:
            await self.call(replica)
        for replica in old:
            await (crash(replica) if self.rng.random() < 0.3 else replica.close())
        await self.call()
        await asyncio.sleep(0.5)  # so that a later crash leaves only this release in the unverified entries

    async def crash_during_deploy(self):
        releases = [self.release, replace(self.release, is_refactored=not self.release.is_refactored)]
        self.replicas.append(await self.start(releases[1]))
        for replica in self.replicas:
            await self.call(replica)
        for replica in self.replicas:
            await crash(replica)
        self.rng.shuffle(releases)
        try:
            self.release, self.replicas = releases[0], [await self.start(releases[0])]
        except VersionMismatch:
            self.counts["voted"] += 1
            self.release, self.replicas = releases[1], [await self.start(releases[1])]

    async def refactor(self):
        self.release = replace(self.release, is_refactored=not self.release.is_refactored)
        await self.roll_out(self.release)

    def next_release(self):
        return replace(self.release, steps=(*self.release.steps, self.rng.choice(list(STEPS))))

    async def upgrade(self):
        self.release = release = self.next_release()
        await self.roll_out(release, previous=release.version - 1)
        await self.rng.choice(self.replicas).upgrade()
        if release.steps[-1] == "field":
            self.expected[f"list{release.version}"] = []
        elif release.steps[-1] == "migration":
            self.expected["balance"] *= 2

    async def abandon_upgrade(self):
        await self.roll_out(self.next_release(), previous=self.release.version)
        await self.roll_out(self.release)

    async def mistake(self):
        mistake, version = self.rng.choice(MISTAKES), self.release.version
        release, versions = replace(self.release, mistake=mistake), {}
        if mistake == "environment" and self.has_crashed:
            return  # the exception to the rule: no replica is left, and the code id is the same
        for _ in range(3 * bool(self.replicas)):
            await self.call()
        if mistake == "no previous":
            release = self.next_release()
        elif mistake == "rollback":
            versions = {"version": max(1, version - 1)}
        elif mistake == "clock in migration":
            versions = {"version": version + 1, "previous": version}
        try:
            canary = await self.start(release, **versions)
        except ReplicaFailed:
            self.counts[f"refused: {mistake}"] += 1
            return
        assert mistake != "no previous" and (mistake != "rollback" or version == 1)
        state = await canary.call.state()
        assert {name: state[name] for name in self.expected} == self.expected
        if mistake in ("new command", "clock in migration"):
            with pytest.raises((ReplicaFailed, TypeError)):
                await (canary.call.reset() if mistake == "new command" else canary.upgrade())
        elif self.replicas:  # it had nothing to disagree on, and now watches the others
            for _ in range(3):
                await self.call()
            await asyncio.sleep(0.5)
            with suppress(ReplicaFailed):
                assert (await canary.call.state())["balance"] == self.expected["balance"]
        await canary.close()

    async def dump_or_load(self):
        client = self.node.client
        if self.saved and self.saved[0] == self.release:
            await Loader(client, b"j").load(self.saved[1], True, lambda done, total: None)
            self.expected = deepcopy(self.saved[2])
        else:
            dump = Dump.of(await loading.load(client, await locate(client, b"j")))
            self.saved = self.release, dump, deepcopy(self.expected)


def live(seed, steps, monkeypatch, deploy):
    monkeypatch.setattr(virtual_node, "MAX_SECONDS", 20 * steps)
    monkeypatch.setattr(virtual_node, "MAX_FRAMES", 1000 * steps)
    node = virtual_node.VirtualNode(Store())
    lifetime = Lifetime(node, seed, deploy)
    node.run(lambda: lifetime.run(steps))
    return lifetime.counts


@pytest.mark.sample(2)
@pytest.mark.parametrize("seed", [*sampled(range(5), [0]), *repetitions(range(5, 30))])
def test_the_state_equals_the_model_or_the_mistake_is_refused(seed, monkeypatch, deploy):
    counts = live(seed, 60, monkeypatch, deploy)
    assert counts["call"] and counts["mistake"]


@pytest.mark.long
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("first", [100, 130])  # split to fit the timeout
def test_many_lifetimes_meet_every_refusal(first, monkeypatch, deploy):
    counts = sum((live(seed, 100, monkeypatch, deploy) for seed in range(first, first + 30)), Counter())
    refusable = set(MISTAKES) - {"new command", "clock in migration"}
    assert counts["deploy_over_unencodable_state"] and all(counts[leave.__name__] for leave in EXITS), counts
    assert counts["voted"] and all(counts[f"refused: {mistake}"] for mistake in refusable), counts
