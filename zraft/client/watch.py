"""Where a watch is: what both kinds of clients do with its answers.

A watch is a row of questions, each of which begins where the answer to the last one ended
(`zraft.actors.applier.watches` answers them). So it survives whatever happens to a connection or a leader, without a
gap and without telling anything twice.
"""

from __future__ import annotations

from collections import deque

from zraft.client import txn
from zraft.client.requests import READ, Data, Origin, Request, watch
from zraft.client.txn import Keys
from zraft.client.values import Change, ChangeBatch
from zraft.errors import Unsupported
from zraft.statemachine.query_schema import Details


class WatchPosition:
    """What is watched, and up to where it was answered. Raises `InvalidRequest` for a key that is too long.

    `details`: how changes are told; None: as nodes of all versions know it. `revision`: all changes up to this one were
    handed out."""

    def __init__(self, key: Data | Keys, prefix: bool, since: int, details: Details | None = None) -> None:
        self._keys = key if isinstance(key, Keys) else (txn.prefix if prefix else txn.key)(key)
        self._details = details
        self._asks_old_nodes = False
        self._changes: deque[Change] = deque()
        self._has_batch = False  # `next_batch` has not told of the last answer
        self._origin = Origin(None if since else 0)  # revision 0 is the same in every cluster
        self._asked_from = self.revision = since

    def question(self, at_once: bool = False) -> Request:
        """What to ask next. `at_once`: a question that is answered even if there is no change yet."""
        details = None if self._asks_old_nodes else self._details
        question = watch(self._asked_from, self._keys.start, self._keys.end, self._origin, details)
        return question._replace(kind=READ) if at_once else question

    def take(self, batch: ChangeBatch) -> None:
        changes = deque((*self._changes, *batch.changes))
        # All or, where a signal raises an exception, none:
        self._changes, self._asked_from, self._has_batch = changes, batch.revision, True
        if not changes:
            self.revision = batch.revision
            self._asks_old_nodes = False  # they may have been upgraded

    def take_refusal(self, error: Unsupported) -> None:
        """A node does not know the question. Raises the error unless older nodes know one that does as well."""
        if self._asks_old_nodes or self._details != Details():
            raise error
        self._asks_old_nodes = True

    def next(self) -> Change | None:
        """The next change of those that were told; None: there is none."""
        changes = self._changes
        if not changes:
            return None
        change = changes[0]
        if len(changes) == 1:
            self.revision = self._asked_from
        elif changes[1].revision != change.revision:
            self.revision = change.revision
        del changes[0]  # not by a call, after which a signal may raise an exception: the change would be lost
        return change

    def next_batch(self) -> ChangeBatch | None:
        """All changes that were told since the last call; None: there was no answer."""
        if not self._has_batch:
            return None
        batch = ChangeBatch(list(self._changes), self._asked_from)
        self._changes, self._has_batch, self.revision = deque(), False, batch.revision
        return batch
