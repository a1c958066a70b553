"""The `repr` of clients and recipes.

Debuggers and error reporters call it at any time, even on an object whose `__init__` has failed. So it uses only
attributes that the constructor sets, and looks them up in `vars`, which runs no property of a subclass. Caches use it
as a key, so it never changes afterwards, and includes the address.
"""

from __future__ import annotations


def format_repr(instance: object, class_name: str, *details: str) -> str:
    return f"<{' '.join([class_name, *filter(None, details)])} at {id(instance):#x}>"


def named_repr(instance: object, name: object) -> str:
    """Return a text such as ``<Lock 'locks/a' at 0x7f...>``. The name is None if it has not been set yet."""
    return format_repr(instance, type(instance).__name__, quoted(name))


def quoted(name: object) -> str:
    """Return a key or name with its control characters escaped, and "" for anything else."""
    if isinstance(name, bytes):
        name = name.decode(errors="replace")
    return repr(name) if isinstance(name, str) else ""
