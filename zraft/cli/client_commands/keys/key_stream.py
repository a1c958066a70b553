"""Streams the keys under a prefix at one revision, for `range` and `export`.

A slow reader of the output can hold the stream up until other writes have compacted its revision. What is printed
cannot be taken back, so the stream cannot start again, as `Client.range` does. It continues at the current revision
instead, which gives the same entries if the rest of the range is unchanged: if it has as many keys as are still due,
and none of them is newer than the stream's revision. Otherwise the stream fails.
"""

from collections.abc import Iterator

from zraft.cli.shared import output
from zraft.cli.shared.program import ExitStatus, Failure
from zraft.errors import FutureRevision, RevisionCompacted
lazy from zraft.client.sync import Client
lazy from zraft.client.values import KeyValue
lazy from zraft.protocol.codec import prefix_end
lazy from zraft.txn import between

_COMPACTED = "its revision was compacted, and the remaining keys have changed"


def stream_entries(
    client: Client, prefix: bytes, revision: int | None, stale: bool, keys_only: bool = False
) -> Iterator[KeyValue]:
    """Return an iterator that holds one page in memory. It raises Failure if it cannot reach the end."""
    counted = client.range(prefix, limit=0, revision=revision or 0, stale=stale)
    if not counted.total:
        output.reject_pattern(prefix)
    return _entries(client, prefix, counted.revision if revision is None else revision, counted.total, stale, keys_only)


def _entries(
    client: Client, prefix: bytes, revision: int, due: int, stale: bool, keys_only: bool
) -> Iterator[KeyValue]:
    start, end, read_at = prefix, prefix_end(prefix), revision
    while due:
        try:
            for entry in client.scan(between(start, end), keys_only=keys_only, revision=read_at, stale=stale):
                if entry.mod_revision > revision:
                    raise _incomplete(_COMPACTED, stale)
                yield entry
                start, due = entry.key + b"\0", due - 1
            return
        except RevisionCompacted as error:
            rest = client.range(between(start, end), limit=0, stale=stale)
            if rest.total != due or rest.revision <= read_at:
                raise _incomplete(_COMPACTED, stale) from error
            read_at = rest.revision
        except FutureRevision as error:
            raise _incomplete("it had to continue on a node that has not reached its revision", stale) from error


def _incomplete(why: str, stale: bool) -> Failure:
    advice = f"Use `zraft-cli backup{' --stale' * stale} FILE`, then `zraft-cli export --backup FILE`"
    return Failure(f"the output is incomplete: {why}. {advice}", ExitStatus.FAILED)
