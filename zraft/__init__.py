"""zraft: a key-value store replicated by Raft.

What users import. The names are loaded when they are first used, so that a part of zraft that needs no ZeroMQ
(``import zraft.raft``) does not load it.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

from zraft.errors import (
    Closed,
    Compacted,
    ConfigError,
    Forgotten,
    FutureRevision,
    InvalidRequest,
    KeyNotFound,
    KeyUnknown,
    LeaseExists,
    LeaseNotFound,
    LeaseUnknown,
    LockLost,
    OutcomeUnknown,
    PermissionDenied,
    RevisionCompacted,
    RevisionForgotten,
    RevisionUnknown,
    Unavailable,
    Unsupported,
    ZraftError,
)

__version__ = "0.3.0.dev0"

if TYPE_CHECKING:
    from zraft.client.aio import AsyncClient, AsyncLease, AsyncTransaction, AsyncWatch
    from zraft.client.leases import LeaseState
    from zraft.client.requests import SavedSnapshot
    from zraft.client.sync import Client, Lease, Transaction, Watch
    from zraft.client.values import Change, ChangeBatch, Entries, KeyValue

__all__ = [
    "AsyncClient",
    "AsyncLease",
    "AsyncTransaction",
    "AsyncWatch",
    "Change",
    "ChangeBatch",
    "Client",
    "Closed",
    "ConfigError",
    "Entries",
    "Compacted",
    "InvalidRequest",
    "KeyNotFound",
    "KeyValue",
    "Lease",
    "LeaseExists",
    "LeaseState",
    "LeaseNotFound",
    "LockLost",
    "OutcomeUnknown",
    "RevisionCompacted",
    "FutureRevision",
    "SavedSnapshot",
    "Transaction",
    "Unavailable",
    "Unsupported",
    "Watch",
    "ZraftError",
    "PermissionDenied",
    "__version__",
    # Aliases
    "Forgotten",
    "RevisionForgotten",
    "KeyUnknown",
    "LeaseUnknown",
    "RevisionUnknown",
]

_LAZY = {
    "AsyncClient": "zraft.client.aio",
    "AsyncLease": "zraft.client.aio",
    "AsyncTransaction": "zraft.client.aio",
    "AsyncWatch": "zraft.client.aio",
    "Change": "zraft.client.values",
    "ChangeBatch": "zraft.client.values",
    "Client": "zraft.client.sync",
    "Entries": "zraft.client.values",
    "KeyValue": "zraft.client.values",
    "Lease": "zraft.client.sync",
    "LeaseState": "zraft.client.leases",
    "SavedSnapshot": "zraft.client.requests",
    "Transaction": "zraft.client.sync",
    "Watch": "zraft.client.sync",
}


def __getattr__(name: str) -> Any:
    if name in ("recipes", "txn"):
        return import_module(f"zraft.{name}")
    if name not in _LAZY:
        raise AttributeError(f"module 'zraft' has no attribute {name!r}")
    value = getattr(import_module(_LAZY[name]), name)
    globals()[name] = value
    return value


def __dir__() -> list[str]:
    return sorted(set(globals()) | set(__all__))
