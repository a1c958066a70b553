"""The module in which 0.5.0 defined `Acquisition`. Imports still name it."""

from zraft.recipes.locks.acquisition import Acquisition

__all__ = ["Acquisition"]
