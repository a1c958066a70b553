"""Loads the public names of a package on first use, and reports a lack of descriptors as every other call does."""

from types import LazyImportType
from typing import Any

from zraft.net.descriptors import shortage_as_unavailable


def guard_lazy_exports(namespace: dict[str, Any]) -> None:
    """Move the lazy imports in a package's `__all__` behind a `__getattr__`, which raises `Unavailable` for `EMFILE`.

    Python resolves a lazy name without any hook. Type checkers still see only the `lazy` statements, which is as well:
    with a visible `__getattr__`, they would accept any misspelled name.
    """
    package, names = namespace["__name__"], namespace["__all__"]
    deferred = {name: namespace.pop(name) for name in names if isinstance(namespace[name], LazyImportType)}

    def load(name: str) -> Any:
        if name not in deferred:
            raise AttributeError(f"module {package!r} has no attribute {name!r}")
        with shortage_as_unavailable(f"load {package}.{name}"):
            return namespace.setdefault(name, deferred[name].resolve())

    namespace.update(__getattr__=load, __dir__=lambda: sorted({*namespace, *names}))
