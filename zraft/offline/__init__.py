"""Offline disaster recovery: creates a new cluster from a backup or from one surviving node.

Both procedures write a new data directory, with a snapshot that lists the new members and an empty log. Existing data
is kept. An incomplete directory contains the marker file `restore.unfinished`, and a node refuses to start on it.
"""

from zraft.offline.backups import entries_in, members_in_backup, read_backup, restore
from zraft.offline.data_directory import INDEX_JUMP, MARK_NAME, Restored, State
from zraft.offline.new_cluster import Survivor, force_new_cluster, settle, stopped_node

__all__ = [
    "INDEX_JUMP",
    "MARK_NAME",
    "Restored",
    "State",
    "Survivor",
    "entries_in",
    "force_new_cluster",
    "members_in_backup",
    "read_backup",
    "restore",
    "settle",
    "stopped_node",
]
