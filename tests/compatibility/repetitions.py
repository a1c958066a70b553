"""Leaves the repetitions for older releases to --long, so that a new release does not lengthen --all."""

from collections import defaultdict
from collections.abc import Iterable

import pytest

from tests.compatibility.released import NUMBERED, RELEASES, releases_since

RECENT = 2
"""The number of numbered releases for which --all runs every test. One without a number goes with its predecessor."""


def age(item: pytest.Item) -> int | None:
    """Return how many numbered releases have followed the oldest release in a test's parameters, if they name one."""
    for version in RELEASES:
        if version in item.name:
            return len(NUMBERED.keys() & releases_since(version)[1:])
    return None


def mark_older_releases(items: Iterable[pytest.Item]) -> None:
    """Mark the cases for older releases as repetitions. A test that concerns only those keeps its newest."""
    cases = defaultdict(list)
    for item in items:
        if (found := age(item)) is not None and not item.get_closest_marker("every_release"):
            cases[item.nodeid.partition("[")[0]].append((found, item))
    for of_one_test in cases.values():
        oldest_kept = max(RECENT - 1, min(found for found, _ in of_one_test))
        for found, item in of_one_test:
            is_usual = item.get_closest_marker("essential") and not item.get_closest_marker("thorough")
            if found > oldest_kept and not is_usual:
                item.add_marker("repetition")
