"""A configuration: who is a member. It is the contents of a CONFIG entry.

The active one is the last in the log, whether it is committed or not (dissertation 4.1). The first entry of every log
is a configuration: the initial members, and the random id that the first leader draws for the cluster.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Mapping
from typing import Any, NamedTuple

from zraft.raft.quorum import is_quorum, quorum_index


class Address(NamedTuple):
    """Where a member listens, as ``tcp://host:port``."""

    client: str
    peer: str


Addresses = Mapping[str, Address]


class Membership(NamedTuple):
    """All nodes are named by their ids."""

    cluster_id: int  # 63 random bits; 0 before the cluster has its first entry
    voters: Addresses
    learners: Addresses = {}  # they receive the log and do not vote

    outgoing: Addresses = {}
    """The old voters, while this is a joint configuration (paper 6): elections and commits need a majority of both."""

    target: tuple[str, ...] = ()
    """The voters that an operator has asked for, until they are the voters. The learners among them catch up first."""

    stores: Mapping[str, int] = {}
    """The random id of each member's data directory (new-disk-is-a-new-node). 0, or missing: it is not known."""

    level: int = 1
    """The feature level, which says what commands are valid after this entry. It never falls."""

    epoch: int = 0
    """The number from which this history counts (see `founding`); 0 if it was founded below feature level 3. In a
    provisional configuration: the highest number that the backup has used."""

    provisional_id: int = 0
    """The id that `restore` derived from the backup and the members; 0 if the cluster was not restored."""

    @property
    def is_provisional(self) -> bool:
        """Whether `restore` wrote this configuration, and no leader has founded the cluster yet."""
        return self.cluster_id == self.provisional_id != 0

    @property
    def electorate(self) -> Addresses:
        """The nodes that vote, and may lead."""
        return {**self.outgoing, **self.voters} if self.outgoing else self.voters

    @property
    def members(self) -> Addresses:
        """The nodes that receive the log."""
        return {**self.electorate, **self.learners} if self.learners or self.outgoing else self.voters

    @property
    def is_changing(self) -> bool:
        """Whether a change is under way."""
        return bool(self.outgoing or self.target)

    def is_quorum(self, agreeing: Collection[str]) -> bool:
        """Whether these are a majority of the voters; in a joint configuration, of the old and of the new ones."""
        return is_quorum(self.voters, agreeing) and (not self.outgoing or is_quorum(self.outgoing, agreeing))

    def quorum_index(self, match_index: Mapping[str, int]) -> int:
        """The largest index that such a majority holds durably (majorities-of-voters)."""
        index = quorum_index(self.voters, match_index)
        return min(index, quorum_index(self.outgoing, match_index)) if self.outgoing else index

    def is_store(self, node: str, store_id: int) -> bool:
        """Whether a node with this data directory may be the member of that name (0: it does not say)."""
        known = self.stores.get(node, 0)
        return not known or not store_id or known == store_id

    def describe(self) -> str:
        """A few words for the log file."""
        text = ", ".join(self.voters) or "nobody"
        if self.outgoing:
            text += f"; jointly with {', '.join(self.outgoing)}"
        if self.learners:
            text += f"; learners: {', '.join(self.learners)}"
        if self.target:
            text += f"; to become: {', '.join(self.target)}"
        if self.level > 1:
            text += f"; feature level {self.level}"
        return text

    def encode(self) -> bytes:
        """The data of a CONFIG entry: JSON without what is empty. Equal configurations give equal bytes."""
        fields: dict[str, Any] = {"cluster_id": self.cluster_id}
        for name in ("voters", "learners", "outgoing"):
            nodes: Addresses = getattr(self, name)
            if nodes or name == "voters":
                fields[name] = {node: {"client": at.client, "peer": at.peer} for node, at in nodes.items()}
        if self.target:
            fields["target"] = list(self.target)
        if self.stores:
            fields["stores"] = dict(self.stores)
        if self.level > 1:
            fields["level"] = self.level
        for name in ("epoch", "provisional_id"):
            if getattr(self, name):
                fields[name] = getattr(self, name)
        return json.dumps(fields, sort_keys=True).encode()

    @classmethod
    def decode(cls, data: bytes) -> Membership:
        """The reverse of `encode`. Raises ValueError or KeyError for other data, which no leader writes."""
        fields = json.loads(data)
        cluster_id, voters = fields["cluster_id"], _decode_nodes(fields["voters"])
        learners, outgoing = (_decode_nodes(fields.get(name, {})) for name in ("learners", "outgoing"))
        target, stores = tuple(fields.get("target", ())), dict(fields.get("stores", {}))
        level, epoch, provisional_id = fields.get("level", 1), fields.get("epoch", 0), fields.get("provisional_id", 0)
        return cls(cluster_id, voters, learners, outgoing, target, stores, level, epoch, provisional_id)


def level_of(config: bytes) -> int:
    """The feature level in the data of a CONFIG entry."""
    return int(json.loads(config).get("level", 1)) if b'"level"' in config else 1


def epoch_of(config: bytes) -> int:
    """Return the epoch in the data of a CONFIG entry; 0 if the cluster was founded below feature level 3."""
    return int(json.loads(config).get("epoch", 0)) if b'"epoch"' in config else 0


def _decode_nodes(nodes: Any) -> Addresses:
    return {node: Address(at["client"], at["peer"]) for node, at in nodes.items()}
