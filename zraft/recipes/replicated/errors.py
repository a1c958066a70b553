"""The errors of replicated objects."""

from zraft.errors import (  # noqa: F401 - pickles from before 0.16.0 name this module
    Diverged,
    ReplicaFailed,
    ResultLost,
    VersionMismatch,
)
from zraft.protocol.rejections import Reason, with_reason


def not_replicable(text: str) -> TypeError:
    """Return the error for a value that cannot be stored, which `zraft.testing` tells from a method's own errors."""
    return with_reason(TypeError(text), Reason.NOT_REPLICABLE)
