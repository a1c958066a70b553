"""Fail-stop handling of disk errors."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from zraft.errors import StorageError
from zraft.storage.errors import DiskFull, SyncFailed, is_full


class DiskErrorGuard:
    """Turns every `OSError` in a ``with guard(...)`` block into a `StorageError`.

    After a failed or interrupted operation the on-disk state is unknown, so the store rejects all further calls.
    `stop_reason` is empty until that happens. `what` names the store in error messages.
    """

    def __init__(self, what: str) -> None:
        self.stop_reason = ""
        self._what = what

    def check(self) -> None:
        """Raise `SyncFailed` if the store has failed or was closed."""
        if self.stop_reason:
            raise SyncFailed(f"{self._what} is no longer usable: {self.stop_reason}")

    @contextmanager
    def __call__(self, doing: str, path: str, if_full: str = "") -> Iterator[None]:
        """Convert an `OSError` in the block with `failure`."""
        try:
            yield
        except StorageError:
            raise
        except OSError as error:
            raise self.failure(error, doing, path, if_full) from error
        except BaseException:
            self.stop_reason = f"interrupted while {doing} {path}"
            raise

    def failure(self, error: OSError, doing: str, path: str, if_full: str = "") -> StorageError:
        """Convert `error` into `SyncFailed` and disable the store.

        If the operation can be retried after a full disk, pass `if_full`, a phrase that describes the outcome. A full
        disk then yields `DiskFull`, and the store stays usable.
        """
        if if_full and is_full(error):
            return DiskFull(f"{path}: no space ({error}): {if_full}: free some space")
        self.stop_reason = f"{doing} {path} failed: {error}"
        return SyncFailed(
            f"{self.stop_reason}: stopping, because the on-disk state is unknown: check the disk and restart the node"
        )
