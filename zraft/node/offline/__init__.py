"""Offline disaster recovery: creates a new cluster from a backup or from one surviving node.

Both procedures write a snapshot that lists the new members, and an empty log. Existing data is kept. An incomplete
restore leaves the marker file `restore.unfinished`, and a node does not start on it. An incomplete recovery is
completed or undone by `settle`.
"""

from zraft.node.offline.backups import entries_in, leases_in, members_in_backup, read_backup, restore
from zraft.node.offline.data_directory import MARK_NAME
from zraft.node.offline.new_cluster import NoData, Survivor, force_new_cluster, stopped_node
from zraft.node.offline.replacement import is_option_used, record_option_used, settle
from zraft.node.offline.state import Restored, State
from zraft.protocol.limits import INDEX_JUMP

__all__ = [
    "INDEX_JUMP",
    "MARK_NAME",
    "NoData",
    "Restored",
    "State",
    "Survivor",
    "entries_in",
    "force_new_cluster",
    "is_option_used",
    "leases_in",
    "members_in_backup",
    "read_backup",
    "record_option_used",
    "restore",
    "settle",
    "stopped_node",
]
