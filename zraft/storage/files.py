"""The names of the files in a data directory, for the code that moves a node's data.

A repair and a recovery move the *store*: `meta`, the snapshots and the log segments. A restore and `set-aside` also
move the node's other files. Anything else, such as `lost+found`, stays in place. The names are a stored format.
"""

import re

META_NAME = "meta"
SPARE_NAME = "spare"
MARKER_NAME = "repair"
COPY_NAME = "damaged"

DATA_SUFFIXES = (".snapshot", ".wal")
"""Snapshots come first, because files are moved in this order, and a log is usable only with its snapshot."""

_NUMBERED_OR_UNFINISHED = re.compile(r"[0-9]{16}\..+|.+\.unfinished(\..+)?")


def is_store_file(name: str) -> bool:
    """Return whether `name` is `meta`, a snapshot or a log segment."""
    return name == META_NAME or name.endswith(DATA_SUFFIXES)


def is_node_file(name: str) -> bool:
    """Return whether a node wrote this file or subdirectory as part of its data. The lock file does not count."""
    return name in (META_NAME, SPARE_NAME, MARKER_NAME, COPY_NAME) or bool(_NUMBERED_OR_UNFINISHED.fullmatch(name))
