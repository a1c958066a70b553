"""The exceptions of replicated objects."""

from zraft.errors import ZraftError
from zraft.protocol.rejections import Reason, with_reason


class ResultLost(ZraftError):
    """A command *was committed*, or a job *is done*, but its result is not available. Do not retry it."""


class ReplicaFailed(ZraftError):
    """This replica has stopped. Fix the cause that the message names, and open the object again."""

    def __str__(self) -> str:
        return super().__str__().replace("\n", "\\n")  # it can quote names from the store


class Diverged(ReplicaFailed):
    """Two replicas computed different results or states from the same commands, so the object has stopped."""


class VersionMismatch(ReplicaFailed):
    """The object needs a version of the class that this process does not have."""


def not_replicable(text: str) -> TypeError:
    """Return the error for a value that cannot be stored, which `zraft.testing` tells from a method's own errors."""
    return with_reason(TypeError(text), Reason.NOT_REPLICABLE)
