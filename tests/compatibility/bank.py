"""An application written against 0.5.0, with verified replicated objects and a queue. It uses only that API.

Tests load it into evaluator.py to run it with either version. Stored log entries identify the code of the accounts, so
never change those classes.
"""

from __future__ import annotations

import time
from dataclasses import asdict, dataclass

from zraft import Client
from zraft.recipes import Diverged, Item, Queue, Replicated, VersionMismatch, command, query

YEAR_SECONDS = 365 * 86400
"""The TTL of everything that must still exist when a test reads the stored data."""

NO_CHECKPOINTS = 10_000
"""A checkpoint would replace the entries that a starting replica must verify."""

CURRENCY = "EUR"

_held: list[Item | Replicated] = []  # unreferenced ones would be released


@dataclass
class Account:
    cents: int = 0

    @command
    def deposit(self, cents: int) -> str:
        self.cents += cents
        return f"{self.cents} {CURRENCY}"

    @query
    def balance(self) -> int:
        return self.cents


class RefactoredAccount(Account):
    """Other code with the same effect."""

    @command
    def deposit(self, cents: int) -> str:
        self.cents = cents + self.cents
        return f"{self.cents} {CURRENCY}"


class AccountWithFee(Account):
    """Other code that would change the effect of acknowledged commands."""

    @command
    def deposit(self, cents: int) -> str:
        self.cents += cents - 1
        return f"{self.cents} {CURRENCY}"


class InvertedAccount(Account):
    """Other code with the same results but another state, which only a checksum or a mark reveals."""

    @command
    def deposit(self, cents: int) -> str:
        self.cents -= cents
        return f"{-self.cents} {CURRENCY}"


def open_account(client: Client, name: str, cls: type[Account] = Account) -> Replicated[Account]:
    _held.append(account := Replicated(client, name, cls, checkpoint_every=NO_CHECKPOINTS))
    return account


def balance(client: Client, name: str, cls: type[Account] = Account, recover: bool = False) -> int | str:
    """Return the balance that a starting replica computes, or the name of the error with which it is refused."""
    try:
        with Replicated(client, name, cls, checkpoint_every=NO_CHECKPOINTS, recover=recover) as account:
            return account.call.balance()
    except (Diverged, VersionMismatch) as error:
        return type(error).__name__


def deposit(client: Client, name: str) -> None:
    """Closing the replica stores a checksum."""
    with open_account(client, name) as account:
        account.call.deposit(100)


def deposit_until_quiet(client: Client, name: str) -> None:
    """Wait for the checksum, and keep the replica open. From 0.17.0 on, closing it replaces the log by a checkpoint."""
    account = open_account(client, name)
    first = client.get(f"{name}/live/checksum")
    account.call.deposit(100)
    while client.get(f"{name}/live/checksum") == first:
        time.sleep(0.01)


def deposit_until_marked(client: Client, name: str) -> None:
    """Keep the log busy until a probe has been answered."""
    account = open_account(client, name)
    first = client.get(f"{name}/live/mark")
    while client.get(f"{name}/live/mark") == first:
        account.call.deposit(100)
        time.sleep(0.01)


def deposit_with_two_releases(client: Client, name: str) -> None:
    for account in [open_account(client, name, cls) for cls in (Account, RefactoredAccount)]:
        account.call.deposit(100)


def fill_queue(client: Client, name: str) -> None:
    """Leave items in each state. Their values say what has happened to them."""
    queue = Queue(client, name, ttl=YEAR_SECONDS, retry_delay=0, max_attempts=2)
    queue.put("dead")
    for _ in range(2):
        queue.take().give_back()
    queue.put("claimed")
    _held.append(queue.take())
    queue.put("delayed", delay=YEAR_SECONDS)
    queue.put("delayed retry")
    queue.take().give_back(delay=YEAR_SECONDS)
    queue.put("waiting retry")
    queue.take().give_back()
    queue.put("waiting")


def counts(client: Client, name: str) -> dict[str, int]:
    return asdict(Queue(client, name).counts())
