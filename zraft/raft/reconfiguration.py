"""A leader's changes of the members (paper 6; dissertation 4), from their first entry to their last.

The leader takes each step when the one before has committed. If it fails, its successor goes on, for the steps are in
the log.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

from zraft.messages import EntryKind
from zraft.raft.change import Change, ChangeRefused, first_step, next_step
from zraft.raft.leader import Leader
from zraft.raft.membership import Membership
from zraft.raft.quorum import is_quorum


def why_no_change(leader: Leader) -> str:
    """Why no change of the members may begin now; "" if one may."""
    node = leader.node
    if not leader.knows_commit_index:
        return "this leader has just begun; try again"
    if leader.transferee:
        return "leadership is being handed over; try again"
    if node.config_index > node.commit_index:
        return "another change is under way: wait for it"  # one-change-at-a-time
    return ""


def change_members(leader: Leader, change: Change, stores: Mapping[str, int]) -> int:
    """Begin a change, of which the rest follows by itself. stores: the data directories of the nodes that join.

    Returns the index of its first entry. Raises ChangeRefused."""
    refusal = why_no_change(leader)
    if refusal:
        raise ChangeRefused(refusal)
    step = first_step(leader.node.membership, change, stores)
    silent = too_many_silent(leader, step.target, change.joining)
    if silent:
        raise ChangeRefused(
            f"of the voters {', '.join(step.target)} too few would be at work: {', '.join(silent)} do not answer "
            "now, and the cluster could decide nothing any more. Start them first, or change to others"
        )
    return append_config(leader, step)


def too_many_silent(leader: Leader, voters: Collection[str], joining: Collection[str] = ()) -> list[str]:
    """The voters of a new configuration that do not answer, if the others are no majority; else none. A change to such
    voters would be the last thing that the cluster decides. joining: nodes that have just said who they are."""
    answering = {leader.node.id, *joining}
    answering.update(peer for peer in leader.active_peers() if leader.progress[peer].match_index)
    return [] if is_quorum(voters, answering) or not voters else [node for node in voters if node not in answering]


def advance(leader: Leader) -> None:
    """Take the next step of a change once the last one has committed. A leader that the change has removed hands
    leadership over."""
    node, membership = leader.node, leader.node.membership
    for peer in membership.learners:
        if peer in leader.progress:
            leader.progress[peer].follow_round(node.log.last_index, node.now_ms)
    if why_no_change(leader):
        return
    if not node.is_voter:
        leader.transfer("")
        return
    if not membership.learners and not membership.is_changing:
        leader.settled_config = node.configs[-1]
        return
    step = next_step(membership, close_learners(leader))
    if step is not None and not (step.outgoing and too_many_silent(leader, step.voters)):
        append_config(leader, step)


def close_learners(leader: Leader) -> set[str]:
    """The learners that have caught up so far that their votes would hold nothing up (learner-before-voter)."""
    node, timeout_ms = leader.node, leader.node.settings.election_timeout_ms[0]
    return {peer for peer in node.membership.learners if leader.progress[peer].is_close(node.now_ms, timeout_ms)}


def append_config(leader: Leader, membership: Membership) -> int:
    """Append a configuration, which is active from then on. Returns its index."""
    leader.set_members(membership)
    index = leader.append(EntryKind.CONFIG, [membership.encode()])
    leader.node.adopt_config(index, membership)
    leader.finish_read_round()  # the nodes that have acknowledged the round may be a quorum now
    return index


def raise_level(leader: Leader, level: int) -> bool:
    """Make commands of this feature level valid from the next entry on. Returns False if that must be tried again.
    Raises ChangeRefused while a member does not say that it knows that level."""
    if why_no_change(leader):
        return False
    node = leader.node
    is_new_leader = node.now_ms - leader.began_ms <= node.settings.election_timeout_ms[1]
    for member in node.membership.members:
        if node.level_of(member) < level:
            if is_new_leader and not leader.has_heard(member):
                return False  # its first answer, which says what it knows, may be on its way
            raise ChangeRefused(
                f"{member} runs an older version, or does not answer: this needs all members to run the version of "
                f"{node.id} or a later one. Upgrade or remove {member}, then try again"
            )
    append_config(leader, node.membership._replace(level=level))
    return True


def finalize_upgrade(leader: Leader) -> bool:
    """As `raise_level`, to the highest level that this node supports, unless the cluster has it already."""
    node = leader.node
    if node.membership.level >= node.settings.level:
        return True
    # What a stopped member announced last proves nothing: it may be down for a rollback.
    silent = sorted(leader.progress.keys() - leader.active_peers())
    if silent:
        raise ChangeRefused(f"no response from {', '.join(silent)}: every member must be running, or be removed first")
    return all(map(leader.has_heard, leader.progress)) and raise_level(leader, node.settings.level)
