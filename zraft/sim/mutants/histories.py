"""Deliberate bugs in bootstrap, restore and recovery. The `histories` scenario detects them."""

from __future__ import annotations

from typing import Any

from zraft.diagnosis import survivors
from zraft.node.offline import backups
from zraft.raft import bootstrap
from zraft.sim.mutants.mutant import mutant


@mutant("epoch-from-the-backup", "new-history-new-numbers", scenario="histories")
def _epoch_from_the_backup(patch: Any) -> None:
    patch(bootstrap, "choose_epoch", lambda unix_us, used, cluster_id, warn: used + bootstrap.FALLBACK_GAP)


@mutant("restore-repeats-store-ids", "restores-do-not-mix", scenario="histories")
def _restore_repeats_store_ids(patch: Any) -> None:
    patch(backups, "new_store_id", lambda rng: 1)


@mutant("founds-beside-a-cluster", "no-second-founding", scenario="histories")
def _founds_beside_a_cluster(patch: Any) -> None:
    patch(bootstrap, "could_bootstrap", lambda node, message, meant_for: False)


@mutant("recover-the-longest-log", "recovery-keeps-the-newest-log", scenario="histories")
def _recover_the_longest_log(patch: Any) -> None:
    patch(survivors, "last_term", lambda report: 0)
