"""The module in which 0.5.0 defined `Holder`. Imports and pickles still name it."""

from zraft.recipes.locks.holders import Holder

__all__ = ["Holder"]
