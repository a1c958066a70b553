"""The exceptions that users of zraft can meet. All are `ZraftError`."""

from __future__ import annotations

# Control characters except tab and newline, and the characters that reverse the direction of text.
_UNSAFE = (*range(0x09), *range(0x0B, 0x20), *range(0x7F, 0xA0), *range(0x202A, 0x202F), *range(0x2066, 0x206A))
_ESCAPES = {code: ascii(chr(code))[1:-1] for code in _UNSAFE}


def escape_controls(text: str) -> str:
    """Replace the characters that a terminal would interpret with backslash escapes."""
    return text.translate(_ESCAPES)


class ZraftError(Exception):
    """Base of every error that zraft raises on purpose. `str()` of one is a single clear line."""

    def __str__(self) -> str:
        # Messages quote paths, names and text from the network, which a terminal must not interpret.
        return escape_controls(super().__str__())


class Unavailable(ZraftError):
    """No answer in time, and the request *surely was not applied*: it is safe to issue it again as a new one."""


class Closed(Unavailable):
    """The program itself closed the client, or the watch: what is asked of it afterwards is never answered."""


class OutcomeUnknown(ZraftError):
    """No answer in time, and the request *may have been applied*, now or later: read before you issue it again."""


class InvalidRequest(ZraftError):
    """The request itself is wrong: too large, malformed, refused by the node. It was not applied; a retry is no use."""


class Compacted(ZraftError):
    """A watch asked for changes that no node has to remember any more: read the keys, and watch from there.

    `since`: the earliest revision after which all changes are remembered now. `cluster`: the one that took the place of
    that which was watched; "": it is the same."""

    def __init__(self, since: int, cluster: str = "") -> None:
        what = f"changes up to revision {since} are forgotten"
        if cluster:
            what = f"the cluster that was watched is gone, and cluster {cluster} is in its place"
        super().__init__(f"{what}: read the keys anew, and watch from there")
        self.since = since
        self.cluster = cluster

    def __reduce__(self) -> tuple[type[Compacted], tuple[int, str]]:
        return type(self), (self.since, self.cluster)


class RevisionCompacted(Compacted):
    """The keys cannot be read any more as they were at that revision. `since`: the oldest revision that can be read."""

    def __init__(self, since: int) -> None:
        ZraftError.__init__(self, f"revisions before {since} are forgotten: ask for revision {since} or a later one")
        self.since = since
        self.cluster = ""

    def __reduce__(self) -> tuple[type[RevisionCompacted], tuple[int]]:  # type: ignore[override]
        return type(self), (self.since,)


class FutureRevision(Compacted, InvalidRequest):
    """The store has not reached that revision, or this is another store than the one that had. `since`: the newest."""

    def __init__(self, since: int) -> None:
        ZraftError.__init__(self, f"there is no such revision yet: the newest is {since}")
        self.since = since
        self.cluster = ""

    def __reduce__(self) -> tuple[type[FutureRevision], tuple[int]]:  # type: ignore[override]
        return type(self), (self.since,)


class KeyNotFound(InvalidRequest):
    """A put should leave the value or the lease of a key as it is, but the key is absent."""


class LockLost(ZraftError):
    """The lock that a write depended on is somebody else's by now, or nobody's. Nothing was written."""


class LeaseNotFound(InvalidRequest):
    """There is no such lease: it has expired, was revoked or never existed."""


class LeaseExists(InvalidRequest):
    """A lease with the id of the new one exists already."""


class PermissionDenied(InvalidRequest):
    """The client's credentials do not permit the request. It was not applied."""


class Unsupported(InvalidRequest):
    """A node runs an older version of zraft, which cannot do this. The message names the node: upgrade it."""


class ConfigError(ZraftError):
    """A configuration file that cannot be used. The message names the file, the key and what was expected."""


class StorageError(ZraftError):
    """The data directory cannot be used. The message says what, where, and what to do. The node stops."""


class ImpossibleState(ZraftError):
    """An invariant does not hold: a bug or damaged memory. The message carries the numbers.

    Raised through `impossible`, never through `assert`, so that it also holds under ``python -O``.
    """


def impossible(what: str, **numbers: object) -> ImpossibleState:
    """Build the error for a state that must not exist: ``raise impossible("gap in the log", first=7, last=3)``."""
    shown = ", ".join(f"{name}={value!r}" for name, value in numbers.items())
    return ImpossibleState(f"impossible: {what} ({shown})")


class NodeMustStop(ZraftError):
    """Going on could give a wrong answer. The node stops with this reason; an operator repairs it."""


# Aliases: the names in 0.1.0 and 0.2.0.
Forgotten = Compacted
RevisionForgotten = RevisionCompacted
KeyUnknown = KeyNotFound
LeaseUnknown = LeaseNotFound
RevisionUnknown = FutureRevision
