"""Planted mistakes that the simulator must find. Each breaks a rule of docs/SAFETY.md.

They are patched in from outside while a `with` block runs. No production code knows of them.
"""

from zraft.sim.mutants import consensus, histories, membership, recipes, snapshots, transactions, watches
from zraft.sim.mutants.mutant import MUTANTS, OPTIONAL, planted

__all__ = [
    "MUTANTS", "OPTIONAL", "consensus", "histories",
    "membership", "planted", "recipes", "snapshots", "transactions", "watches",
]  # fmt: skip
