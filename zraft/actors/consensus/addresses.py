"""Resolves member addresses and announces membership changes to the other actors."""

from __future__ import annotations

import logging
from collections.abc import Mapping

from zraft.bus.actor import Context
from zraft.messages import Endpoints, Identity, SaveClusterId
from zraft.raft import Address, Membership, Raft

log = logging.getLogger(__name__)


class AddressBook:
    """Resolves member addresses. `overrides` take precedence over the log, to support proxies and NAT."""

    def __init__(self, overrides: Mapping[str, Address]) -> None:
        self.overrides = overrides
        self.compared: set[tuple[str, Address]] = set()

    def of(self, membership: Membership, node: str) -> Address:
        """Return the address that this node uses to reach a member."""
        return self.overrides.get(node) or membership.members[node]

    def compare(self, membership: Membership) -> None:
        """Warn once about each override that differs from the log, because the member may have moved."""
        for node, address in membership.members.items():
            override = self.overrides.get(node, address)
            if override != address and (node, address) not in self.compared:
                self.compared.add((node, address))
                log.warning(
                    "the configuration has %s at %s, which overrides %s from the log: update it if %s has moved",
                    *(node, override.peer, address.peer, node),
                )

    def of_leader(self, raft: Raft | None) -> str:
        """Return the leader's client endpoint, or "" if it is unknown."""
        if raft is None or raft.leader_id is None or raft.leader_id not in raft.membership.members:
            return ""
        return self.of(raft.membership, raft.leader_id).client

    def of_peers(self, raft: Raft) -> dict[str, tuple[str, int]]:
        """Return the peers of every configuration that may still take effect, in the format of `messages.Identity`."""
        return {
            node: (self.of(config, node).peer, config.stores.get(node, 0))
            for config in raft.configs_in_doubt()
            for node in config.members
            if node != raft.id
        }


class Announcer:
    """Keeps transport, the frontend and log_writer up to date with the node's identity and the membership.

    `founding` is the bootstrap membership. `cluster_id` is 0 until the ID is final.
    """

    def __init__(self, context: Context, addresses: AddressBook, founding: Membership) -> None:
        self.context = context
        self.addresses = addresses
        self.founding = founding
        self.store_id = self.cluster_id = 0
        self.identity: Identity | None = None  # last sent to transport
        self.membership: Membership | None = None  # last sent to the frontend
        # The latest configuration, once it is committed and the cluster ID is final. It needs no more announcements.
        self.settled_config: tuple[int, Membership] | None = None

    def announce(self, raft: Raft) -> None:
        """Send each actor what has changed since the last announcement.

        Departing nodes remain peers until their removal is committed: one of them may be the leader, which needs this
        node's responses to commit it.
        """
        membership = raft.membership
        if not self.cluster_id and membership.cluster_id and self.is_id_certain(raft):
            self.cluster_id, self.membership = membership.cluster_id, None  # forces an update of the frontend
            self.context.send("log_writer", SaveClusterId(self.cluster_id))
        is_final = bool(self.cluster_id) and raft.config_index <= raft.commit_index
        self.settled_config = raft.configs[-1] if is_final else None
        peers = self.addresses.of_peers(raft)
        provisional = membership.provisional_id
        identity = Identity(self.cluster_id or provisional, self.store_id, not membership.members, peers, provisional)
        if identity != self.identity:
            self.identity = identity
            self.context.send("transport", identity)
        if membership is not self.membership:
            self.update_frontend(membership)

    def is_id_certain(self, raft: Raft) -> bool:
        """Return whether the entry with the cluster ID is committed. A joining node only ever sees a committed ID."""
        if raft.membership.provisional_id:
            # The entry must also be durable: if a crash lost it, this node could help bootstrap another cluster.
            stable = min(raft.commit_index, raft.log.durable_index)
            return any(index <= stable and not config.is_provisional for index, config in raft.configs)
        return raft.commit_index > 0 or not self.founding.voters

    def update_frontend(self, membership: Membership) -> None:
        """Send the frontend the members' client endpoints and the cluster ID."""
        self.membership = membership
        self.addresses.compare(membership)
        clients = tuple(self.addresses.of(membership, node).client for node in membership.members)
        self.context.send("frontend", Endpoints(clients, self.cluster_id))

    def on_neighbour_restarted(self, name: str, raft: Raft) -> None:
        """Repeat the announcement for a restarted transport or frontend."""
        if name == "transport":
            self.identity = None
            self.announce(raft)
        elif name == "frontend":
            self.update_frontend(raft.membership)
