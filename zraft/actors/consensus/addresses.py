"""Where this node reaches the members of the cluster, and what it tells its neighbours about them."""

from __future__ import annotations

import logging
from collections.abc import Mapping

from zraft.bus.actor import Context
from zraft.messages import Endpoints, Identity, SaveClusterId
from zraft.raft import Address, Membership, Raft

log = logging.getLogger(__name__)


class Addresses:
    """`overrides`: addresses that replace those in the log, for proxies and address translation."""

    def __init__(self, overrides: Mapping[str, Address]) -> None:
        self.overrides = overrides
        self.compared: set[tuple[str, Address]] = set()

    def of(self, membership: Membership, node: str) -> Address:
        """Return where this node reaches a member."""
        return self.overrides.get(node) or membership.members[node]

    def compare(self, membership: Membership) -> None:
        """Log which addresses in the configuration are not those in the log: a node may have moved since."""
        for node, address in membership.members.items():
            override = self.overrides.get(node, address)
            if override != address and (node, address) not in self.compared:
                self.compared.add((node, address))
                log.warning(
                    "the configuration has %s at %s, which overrides %s, as the log has it: correct it if %s moved",
                    *(node, override.peer, address.peer, node),
                )

    def of_leader(self, raft: Raft | None) -> str:
        """Return where clients reach the leader; "" if it is unknown."""
        if raft is None or raft.leader_id is None or raft.leader_id not in raft.membership.members:
            return ""
        return self.of(raft.membership, raft.leader_id).client

    def of_peers(self, raft: Raft) -> dict[str, tuple[str, int]]:
        """Return the other nodes of each configuration that may be valid in the end, as in `messages.Identity`."""
        return {
            node: (self.of(config, node).peer, config.stores.get(node, 0))
            for config in raft.configs_in_doubt()
            for node in config.members
            if node != raft.id
        }


class Announcer:
    """Tells transport, the frontend and log_writer who this node is and who the members are, whenever that changes.

    `founding`: the members if the log names none. `cluster_id`: 0 until it is certain."""

    def __init__(self, context: Context, addresses: Addresses, founding: Membership) -> None:
        self.context = context
        self.addresses = addresses
        self.founding = founding
        self.store_id = self.cluster_id = 0
        self.identity: Identity | None = None  # as transport was told
        self.membership: Membership | None = None  # as the frontend was told
        # The last of `raft.configs`, once it is committed and the cluster's id certain: all were told everything.
        self.settled_config: tuple[int, Membership] | None = None

    def announce(self, raft: Raft) -> None:
        """Tell each neighbour what is new to it.

        Nodes that leave stay peers until their removal is committed: one of them may be the leader, which needs the
        answers of this node for that."""
        membership = raft.membership
        if not self.cluster_id and membership.cluster_id and self.is_id_certain(raft):
            self.cluster_id, self.membership = membership.cluster_id, None  # the frontend is told the id, too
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
            self.tell_frontend(membership)

    def is_id_certain(self, raft: Raft) -> bool:
        """Whether the entry with the cluster's id is committed. A node that is added hears only of a committed one."""
        if raft.membership.provisional_id:
            # It must be durable as well: after a crash without it, this node could help to found another cluster.
            stable = min(raft.commit_index, raft.log.durable_index)
            return any(index <= stable and not config.is_provisional for index, config in raft.configs)
        return raft.commit_index > 0 or not self.founding.voters

    def tell_frontend(self, membership: Membership) -> None:
        """Tell the frontend where clients reach the members, and of which cluster they are."""
        self.membership = membership
        self.addresses.compare(membership)
        clients = tuple(self.addresses.of(membership, node).client for node in membership.members)
        self.context.send("frontend", Endpoints(clients, self.cluster_id))

    def on_neighbour_restarted(self, name: str, raft: Raft) -> None:
        """Tell a new transport or frontend everything."""
        if name == "transport":
            self.identity = None
            self.announce(raft)
        elif name == "frontend":
            self.tell_frontend(raft.membership)
