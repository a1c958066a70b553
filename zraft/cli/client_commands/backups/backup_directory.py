"""A directory of timestamped backups, of which the newest are kept."""

import os
from collections.abc import Iterator
from contextlib import suppress
from datetime import datetime, timedelta
from pathlib import Path
from typing import NamedTuple

from zraft.cli.shared.program import ExitStatus, Failure
from zraft.errors import StorageError
from zraft.node.offline.backup_file import read_header
from zraft.node.offline.backup_stamp import stamp_in
from zraft.node.offline.state import members_in
from zraft.storage.sync import sync_directory


class StoredBackup(NamedTuple):
    """A file that `backup` wrote into a directory. Backups of one cluster sort by age, whatever the clock showed."""

    log_index: int
    time: datetime
    path: Path
    cluster_id: int


class Rotation(NamedTuple):
    deleted: list[str]
    warnings: list[str]


def unused_path(directory: Path, time: datetime) -> Path:
    """Return the path for a backup taken at `time`, which is in UTC. Later seconds avoid names that are in use."""
    while os.path.lexists(path := directory / f"zraft-{time:%Y%m%dT%H%M%SZ}.backup"):
        time += timedelta(seconds=1)
    return path


def rotate(new_file: Path, keep: int) -> Rotation:
    """Delete the files beside `new_file` that are older than the `keep` newest backups of the same cluster.

    A new cluster, perhaps empty by accident, has another id, so it never displaces the backups of its predecessor.
    """
    stored = sorted(_stored_in(new_file.parent, "zraft-*.backup"))
    new = next((each for each in stored if each.path == new_file), None)
    if new is None:
        raise Failure(f"{new_file} cannot be read back, so no older backup was deleted", ExitStatus.FAILED)
    older = [each for each in stored if _precedes(each, new)]
    obsolete = older[: max(0, len(older) - (keep - 1))]
    # A killed `backup` leaves its temporary file behind. One that is this old no longer belongs to a running command.
    oldest_kept = [*older, new][len(obsolete)]
    parts = _stored_in(new_file.parent, "zraft-*.backup.*.part")
    obsolete += [each for each in parts if _precedes(each, oldest_kept)]

    warnings = []
    if unrelated := [each.path.name for each in stored if each != new and not _precedes(each, new)]:
        warnings.append(
            f"{new_file.parent}: backups of another cluster or of a later state are not rotated: "
            f"{len(unrelated)}, including {max(unrelated)}"
        )
    if later := [each.path.name for each in older if each.time > new.time]:
        warnings.append(f"{max(later)} is older than this backup, but has a later time: check this machine's clock")
    for each in obsolete:
        try:
            each.path.unlink(missing_ok=True)
            sync_directory(new_file.parent)
        except OSError as error:
            text = f"{new_file} was written, but {each.path} cannot be deleted: {error.strerror}"
            raise Failure(text, ExitStatus.FAILED) from error
    return Rotation([str(each.path) for each in obsolete], warnings)


def _precedes(backup: StoredBackup, new: StoredBackup) -> bool:
    """The order is strict, so that two concurrent commands cannot delete each other's backup."""
    return backup.cluster_id == new.cluster_id and backup < new


def _stored_in(directory: Path, pattern: str) -> Iterator[StoredBackup]:
    """Yield the files that still have the name recorded in them. Copies, renamed files and links belong to the user."""
    for path in directory.glob(pattern):
        with suppress(OSError, StorageError):
            if path.is_symlink() or not path.is_file():
                continue
            header = read_header(path)
            stamp = stamp_in(header)
            name = path.name.rsplit(".", 2)[0] if path.suffix == ".part" else path.name
            if stamp is not None and stamp.name == name:
                yield StoredBackup(header.index, stamp.time, path, members_in(header).cluster_id)
