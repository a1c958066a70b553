"""An index of the keys that a bulk revision changed, so that watches and reads of other keys need not scan them."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

BLOCK_KEYS = 512


class BulkIndex:
    """The smallest and largest key of each block of changes. Deletes run in key order, so these ranges are narrow.

    The index does not hold the other keys, so it can outlive them in a history that has no room for the revision.
    """

    def __init__(self, keys: Sequence[bytes]) -> None:
        blocks = (keys[at : at + BLOCK_KEYS] for at in range(0, len(keys), BLOCK_KEYS))
        self._bounds = [(min(block), max(block)) for block in blocks]
        self.size_bytes = sum(len(lowest) + len(highest) + 128 for lowest, highest in self._bounds)

    def may_overlap(self, start: bytes, end: bytes | None) -> bool:
        """Whether the revision may have changed a key in [start, end)."""
        return bool(self._blocks(start, end))

    def positions(self, keys: Sequence[bytes], start: bytes, end: bytes | None, offset: int = 0) -> Iterator[int]:
        """Yield the positions, from `offset` on, of those indexed `keys` that are in [start, end)."""
        for first in self._blocks(start, end):
            for at in range(max(first, offset), min(first + BLOCK_KEYS, len(keys))):
                if keys[at] >= start and (end is None or keys[at] < end):
                    yield at

    def _blocks(self, start: bytes, end: bytes | None) -> list[int]:
        """Return the first position of each block that overlaps [start, end)."""
        return [
            number * BLOCK_KEYS
            for number, (lowest, highest) in enumerate(self._bounds)
            if highest >= start and (end is None or lowest < end)
        ]
