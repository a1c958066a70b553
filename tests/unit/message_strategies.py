"""Hypothesis strategies for the messages of `zraft.messages`, made from their field types."""

from types import NoneType, UnionType
from typing import Any, Union, get_args, get_origin, get_type_hints

from hypothesis import strategies as st

from zraft.messages import Entry

NUMBERS = st.integers(0, (1 << 64) - 1)
TEXTS = st.text(st.characters(exclude_categories=("Cs",)), max_size=12)  # a single surrogate cannot be encoded

_SIMPLE = {
    int: NUMBERS,
    NoneType: st.none(),
    bool: st.booleans(),
    str: TEXTS,
    bytes: st.binary(max_size=12),
    Any: NUMBERS | TEXTS | st.none() | st.booleans(),
}
ENTRIES = st.builds(Entry, NUMBERS, NUMBERS, NUMBERS, st.binary(max_size=20))


def of_type(hint):
    """Return a strategy for the values of a field of this type."""
    if hint in _SIMPLE:
        return _SIMPLE[hint]
    if hint is Entry:
        return ENTRIES
    if hasattr(hint, "_fields"):
        return of_class(hint)
    parts = get_args(hint)
    if get_origin(hint) is dict:
        return st.dictionaries(of_type(parts[0]), of_type(parts[1]), max_size=3)
    if get_origin(hint) is tuple and parts[-1] is Ellipsis:
        return st.lists(of_type(parts[0]), max_size=3).map(tuple)
    if get_origin(hint) is tuple:
        return st.tuples(*map(of_type, parts))
    if get_origin(hint) in (UnionType, Union):
        return st.one_of(*map(of_type, get_args(hint)))
    raise NotImplementedError(f"no strategy for {hint}")


def of_class(cls):
    """Return a strategy for messages of one class."""
    hints = get_type_hints(cls)
    return st.builds(cls, *(of_type(hints[name]) for name in cls._fields))
