"""Deliberate bugs in what feature level 2 has: transactions and leases."""

from __future__ import annotations

from typing import Any

from zraft.raft.leader import Leader
from zraft.sim.mutants.mutant import instead_of, mutant
from zraft.statemachine import machine
from zraft.statemachine import txn_executor as transaction
from zraft.statemachine.command_handlers import EFFECTS
from zraft.statemachine.command_schema import Op
from zraft.statemachine.history import ChangeBatch, History
from zraft.statemachine.machine import StateMachine
from zraft.statemachine.write_set import WriteSet


@mutant("comparison-sees-own-writes", "all-or-nothing", needs=("accounts",))
@instead_of(transaction._Execution, "run")
def _comparison_sees_own_writes(original: Any, self: Any, nested: Any) -> Any:
    """Compares keys that the transaction itself has changed."""
    holds = all(self._writes.holds(comparison, self._capacity) for comparison in nested.comparisons)
    return holds, [self._run_one(operation) for operation in (nested.then if holds else nested.otherwise)]


@mutant("range-keeps-a-key", "all-or-nothing", needs=("accounts",))
@instead_of(transaction._Execution, "_delete")
def _range_keeps_a_key(original: Any, self: Any, start: bytes, end: bytes | None, previous: bool) -> Any:
    """Deletes all keys of a range but the last."""
    return original(self, start, max(self._writes.keys(start, end), default=end), previous)


@mutant("splits-a-transaction", "every-change-once", needs=("watchers", "accounts"))
@instead_of(History, "since")
def _splits_a_transaction(original: Any, self: History, *arguments: Any) -> ChangeBatch:
    """Ends an answer in the middle of a transaction."""
    news = original(self, *arguments)
    revisions = [change[2] for change in news.changes]
    return ChangeBatch(news.changes[:-1], news.revision) if len(set(revisions)) < len(revisions) else news


@mutant("ignores-the-level", "level-before-command", needs=("accounts",))
@instead_of(machine, "check_arguments")
def _ignores_the_level(original: Any, op: Any, arguments: Any, level: int) -> Any:
    """Executes a command of a feature level that the cluster does not have."""
    return original(op, arguments)


@mutant("renewal-without-effect", "leases-last", needs=("lease_holders",))
def _renewal_without_effect(patch: Any) -> None:
    """Answers a renewal, but lets the lease end when it would have."""

    def renew(writes: WriteSet, leases: tuple[int, ...]) -> tuple[Any, ...]:
        found = [writes.find_lease(lease) for lease in leases]
        return [0 if lease is None else lease.ttl_ms for lease in found], writes.revision

    patch(machine, "EFFECTS", {**EFFECTS, Op.RENEW: renew})


@mutant("lease-waits-for-a-write", "leases-last", needs=("lease_holders",))
def _lease_waits_for_a_write(patch: Any) -> None:
    """Ends a lease only when somebody writes something."""
    patch(StateMachine, "next_lease_ends_ms", None)


@mutant("lease-from-the-last-tick", "leases-last", needs=("lease_holders",))
@instead_of(Leader, "append")
def _lease_from_the_last_tick(original: Any, self: Leader, kind: Any, datas: Any, since_tick_ms: int = 0) -> Any:
    """Counts a lease from the leader's last tick, not from when the command came."""
    return original(self, kind, datas)
