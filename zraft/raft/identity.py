"""Who a message is from and for: a member is known by its data directory, not by its name alone.

A node whose disk was wiped, or that was removed, wiped and added again, bears the name of what it was before, but not
its promises (new-disk-is-a-new-node, wiped-disk-does-not-vote).
"""

from __future__ import annotations

from typing import Any, NoReturn

from zraft.errors import NodeMustStop
from zraft.messages import (
    PEER_REPLIES,
    VACANT,
    AppendEntries,
    Heartbeat,
    InstallSnapshot,
    Removed,
    RequestVote,
    TimeoutNow,
)
from zraft.raft.node import Node

FROM_LEADERS = (AppendEntries, Heartbeat, InstallSnapshot)


def admits(node: Node, sender: str, message: Any, store_id: int, meant_for: int) -> bool:
    """Whether a node takes a message in. The arguments are those of `Raft.step`.

    A request counts whoever sends it: the sender may be a member by an entry that is not here yet (dissertation 4.1). A
    reply counts only from a member with the data directory that the active configuration names."""
    if sender == node.id:
        return False
    if meant_for == VACANT and not node.fresh:
        if not is_founding_election(node, message):
            return False
    elif meant_for and node.store_id and meant_for != node.store_id:
        on_other_store(node, sender)
        return False
    membership = node.membership
    if type(message) in PEER_REPLIES:
        if not (sender in membership.members and (membership.is_store(sender, store_id) or membership.is_provisional)):
            return False  # new-disk-is-a-new-node
    elif store_id and (node.unknown_stores or store_id != membership.stores.get(sender)):
        hear_store(node, sender, store_id)
    if node.fresh and node.id in membership.voters:
        if sender not in membership.voters:
            return False
        stop_if_wiped(node, sender, message)
    return type(message) is not RequestVote or not tell_if_removed(node, sender, message)


def is_founding_election(node: Node, message: Any) -> bool:
    """Whether a restored node asks another one for its vote while neither has more than the backup. No other message
    counts that does not name the receiver's store id (restores-do-not-mix)."""
    is_restored = node.membership.is_provisional and node.is_voter
    return is_restored and type(message) is RequestVote and message.last_log_index == node.log.last_index


def on_other_store(node: Node, sender: str) -> None:
    """The sender means a node of this name with another data directory, so its message is not for this one.

    An initial member that has promised nothing stops, as in `stop_if_wiped`. A member ignores it: the sender has not
    heard yet that it is one. Whoever else it is may be about to be added again."""
    if node.membership.stores.get(node.id) == node.store_id:
        return
    if node.fresh and node.id in node.membership.voters:
        stop_as_wiped(node, sender)
    if sender not in node.noted_peers:
        node.noted_peers.add(sender)
        node.note(
            f"{sender} knows {node.id} by another data directory than this one, which is no member. If the data of "
            f"{node.id} was lost, remove {node.id} from the cluster and add it again, with an empty data directory"
        )


def stop_if_wiped(node: Node, sender: str, message: Any) -> None:
    """Stop a node without a term or a vote if a peer has data (wiped-disk-does-not-vote). The first election of a
    cluster was unanimous, so whoever took part in it has both on its disk. If there is a leader or a log all the same,
    this node's data was lost, and its votes with it: to go on could elect two leaders in a term."""
    kind = type(message)
    if kind in FROM_LEADERS or kind is TimeoutNow or kind is RequestVote and message.last_log_index > 0:
        stop_as_wiped(node, sender)


def stop_as_wiped(node: Node, sender: str) -> NoReturn:
    """Raises NodeMustStop."""
    raise NodeMustStop(
        f"{node.id}: its data directory is empty, but {sender} has data of a cluster with {node.id} in it. If the "
        f"addresses in this node's configuration are those of another cluster, change them. Else {node.id}'s data was "
        f"lost. Remove {node.id} from the cluster and add it again as a new node"
    )


def on_log_lost(node: Node, leader: str, confirmed: int) -> None:
    """Stop a member whose log ends before entry `confirmed`, which it had confirmed. Raises NodeMustStop.

    A heartbeat tells of commits only up to where this member has confirmed its log. What is committed never leaves a
    log again, so the member has lost entries, and maybe votes, however late the heartbeat comes.

    If the log does not name this data directory, there is only a note: the heartbeat may have been meant for an earlier
    one of this member. A log that names it holds what the earlier one had confirmed, as that was committed before."""
    what = f"its log ends with entry {node.log.last_index}, but {leader} knows that it held entry {confirmed}"
    remedy = f"remove {node.id} from the cluster and add it again as a new node, with an empty data directory"
    if node.membership.stores.get(node.id) == node.store_id:
        raise NodeMustStop(
            f"{node.id}: {what}: its data directory was put back to an older copy, or the disk lost what was "
            f"written. Its votes may be lost, too: {remedy}"
        )
    if leader not in node.noted_peers:
        node.noted_peers.add(leader)
        node.note(f"{what}. If its data was lost or put back to an older copy, {remedy}")


def hear_store(node: Node, peer: str, store_id: int) -> None:
    """Note from which data directory a peer asks: the answers go there.

    It may be that of a node which was removed, wiped and added again by an entry that is not here yet. Such a node
    drops what is meant for the earlier one of its name, so answers to that one which have not left yet are dropped."""
    unknown = 0 if store_id == node.membership.stores.get(peer) else store_id
    if unknown == node.unknown_stores.get(peer, 0):
        return
    node.drop_replies_to(peer)
    if unknown:
        node.unknown_stores[peer] = unknown
    else:
        del node.unknown_stores[peer]


def tell_if_removed(node: Node, candidate: str, request: RequestVote) -> bool:
    """Tell a candidate that is no member by what is committed, if it cannot know that. Returns whether it was told. An
    earlier node of a member's name is told, too: its disk may come back from where nobody wiped it."""
    index, membership, log = node.config_index, node.membership, node.log
    store_id = node.unknown_stores.get(candidate, 0)
    is_member = candidate in membership.members and membership.is_store(candidate, store_id)
    if is_member or membership.stores.get(candidate) == VACANT or not 0 < index <= node.commit_index:
        return False
    term = log.term(index)
    knows = (request.last_log_term, request.last_log_index) >= (term, index)
    if knows and not log.has(request.last_log_index, request.last_log_term):
        return False  # it holds later entries: it may have been added by one that is not here yet
    node.send(candidate, Removed(index, term))
    return True


def on_removed(node: Node, sender: str, message: Removed) -> bool:
    """A member says that this node is none any more. Returns whether this node believes that. If so, it does not
    campaign until a leader sends it entries again.

    A member that holds the entry which is said to have removed it knows better. That it holds later entries says
    little: they may not have been committed."""
    index, term = message
    if node.is_sticky() or index <= node.commit_index:
        return False
    if node.id in node.membership.members and node.log.has(index, term):
        return False
    if not node.removed_at:
        node.note(f"was removed from the cluster by entry {index}, says {sender}: campaigns no more")
    node.removed_at = index
    return True
