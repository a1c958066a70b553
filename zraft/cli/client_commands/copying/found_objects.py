"""Finds replicated objects among the keys of `export` and `import`, which cannot copy them."""

from zraft.cli.shared.output import printable
from zraft.protocol.key_layout import MANIFEST
lazy from zraft.recipes.replicated.store.layout import object_name


class FoundObjects:
    """Collects the names of objects from their keys, and describes them for a message."""

    def __init__(self) -> None:
        self.names: list[bytes] = []

    def look_at(self, key: bytes, value: bytes) -> None:
        if key.endswith(MANIFEST) and (name := object_name(key, value)) is not None:
            self.names.append(name)

    def __str__(self) -> str:
        others = f" and {len(self.names) - 1} more" if len(self.names) > 1 else ""
        return f"the replicated object '{printable(self.names[0])}'{others}"
