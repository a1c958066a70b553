"""Finds what an object still holds, by comparing it with a new one. New fields are covered without being listed."""

from collections import deque
from collections.abc import Mapping, Set
from enum import Enum
from fnmatch import fnmatch

CONTAINERS = (Mapping, Set, list, deque, bytearray)


def leftovers(used, new, kept):
    """Return the containers that are not empty again and the counters that are not 0 again, by attribute path.

    `kept` has the patterns of the paths that may differ, such as statistics.
    """
    seen = set()

    def compare(path, value, initial):
        if any(fnmatch(path, pattern) for pattern in kept):
            return
        if isinstance(initial, CONTAINERS) or type(initial) is int:
            if value and not initial:
                yield path, value
            elif isinstance(initial, Mapping):
                for key in initial:
                    yield from compare(f"{path}.{getattr(key, 'name', key)}", value[key], initial[key])
        elif _is_component(initial) and id(value) not in seen:
            seen.add(id(value))
            for name in getattr(initial, "__slots__", None) or vars(initial):
                yield from compare(f"{path}.{name}", getattr(value, name), getattr(initial, name))

    return dict(compare(type(used).__name__, used, new))


def _is_component(value):
    return type(value).__module__.startswith("zraft.") and not isinstance(value, (tuple, Enum))
