"""zraft-cli members: shows the members of the cluster, changes them, and waits until a change is complete."""

import sys
import time
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import click

from zraft.cli.client_commands.administration.quota_check import check_quota, lower_quota_option
from zraft.cli.client_commands.monitoring.status import route_to_leader
from zraft.cli.shared import output
from zraft.cli.shared.program import ExitStatus, Failure, Parsed
from zraft.cli.shared.session import CliSession, SessionGroup, require_response
from zraft.diagnosis import ClusterView, Report
from zraft.diagnosis.view import has_committed_members
from zraft.node.config import parse_address, parse_node_id
from zraft.protocol.status import MembershipChangeStatus, MemberStatus
lazy from zraft.client.sync import Client

POLL_SECONDS = 0.1
STATUS_SECONDS = 0.5
"""The timeout of each status request while waiting for a membership change."""

Roles = Mapping[str, str]
"""Maps each node ID to "voter" or "learner"."""


def _node_ids(text: str) -> tuple[str, ...]:
    return tuple(dict.fromkeys(parse_node_id(part.strip()) for part in text.split(",")))


def _member_address(text: str) -> tuple[str, str]:
    node, equals, address = text.partition("=")
    if not equals:
        raise ValueError(f"{text!r}: expected a value like n4=tcp://127.0.0.1:7104")
    return parse_node_id(node), parse_address(address)


NODE_ID = Parsed("ID", parse_node_id)
ADDRESS = Parsed("ADDR", parse_address)
MEMBER_ADDRESS = Parsed("ID=ADDR", _member_address)


@click.group("members", cls=SessionGroup, short_help="Show and change the members of the cluster.")
def members_group() -> None:
    """List and change the members of a running cluster.

    The leader performs one membership change at a time. A change continues even if this program exits or the leader
    fails. A new node joins as a non-voting learner and becomes a voter once it has caught up.
    """


@members_group.command("list")
@click.pass_obj
def list_command(session: CliSession) -> None:
    """List the members. The list comes from the leader or, without one, from the most up-to-date node.

    MATCH is the highest log index replicated to a member. A change in progress is reported on stderr.
    """
    with session.connect() as client:
        best = require_response(session.survey(client, all_members=True)).best
    if not best:
        raise Failure("no reachable node knows the membership yet", ExitStatus.UNAVAILABLE)
    members = _with_leader(best)
    rows = [
        (member["id"], _role(member), *(output.shown(member.get(name)) for name in ("peer", "client", "match_index")))
        for member in members
    ]
    session.print_table(members, ("ID", "ROLE", "PEER", "CLIENT", "MATCH"), rows)
    if change := best.get("change"):
        click.echo(f"a membership change is in progress; target voters: {', '.join(change['target'])}", err=True)


@members_group.command("add")
@click.argument("node", metavar="ID", type=NODE_ID)
@click.option("--peer", required=True, type=ADDRESS, help="Peer address of the new node.")
@click.option("--client", required=True, type=ADDRESS, help="Client address of the new node.")
@click.option("--learner", is_flag=True, help="Keep the node a non-voting learner until `members promote`.")
@lower_quota_option
@click.pass_obj
def add_command(session: CliSession, node: str, peer: str, client: str, learner: bool, lower_quota: bool) -> None:
    """Add the node ID and wait until it has caught up.

    The node must already be running with `join: true` or after `set-aside`, have no data, and respond at both
    addresses. Otherwise nothing is changed.
    """
    if not learner:
        _check_new_voters(session, lambda cluster: {} if node in cluster.members else {node: client}, lower_quota)
    role, message = ("learner", "a learner") if learner else ("voter", "a voting member")
    _change(
        session,
        lambda cluster: cluster.add_member(node, peer, client, learner=learner),
        lambda roles: roles.get(node) == role,
        f"{node} is {message}",
        {node: peer},
    )


@members_group.command("move", short_help="Change the addresses of a member.")
@click.argument("node", metavar="ID", type=NODE_ID)
@click.option("--peer", required=True, type=ADDRESS, help="New peer address of the member.")
@click.option("--client", required=True, type=ADDRESS, help="New client address of the member.")
@click.pass_obj
def move_command(session: CliSession, node: str, peer: str, client: str) -> None:
    """Change the addresses of the member ID, and wait until the leader reaches it there.

    The node must already be running at the new addresses, with its data. Otherwise nothing is changed. The other nodes
    need no restart, and ignore the old addresses in their configuration files.
    """
    with session.connect() as cluster:
        index = cluster.move_member(node, peer, client)
        deadline = time.monotonic() + session.timeout
        while True:
            view = _survey(cluster)
            if view.leader_hears(node):
                break
            if time.monotonic() >= deadline:
                member = view.members.get(node)
                why = _overridden(view.best, member) if member and member["peer"] != peer else "see `zraft-cli health`"
                raise Failure(f"{node} was moved, but the leader cannot reach it: {why}", ExitStatus.UNAVAILABLE)
            time.sleep(POLL_SECONDS)
    session.print({"index": index, "members": _with_leader(view.best)}, f"{node} has moved")


@members_group.command("remove")
@click.argument("node", metavar="ID", type=NODE_ID)
@click.pass_obj
def remove_command(session: CliSession, node: str) -> None:
    """Remove the node ID from the cluster. You can stop the node afterwards.

    A leader transfers leadership first. Removing a node that is still catching up cancels its addition.
    """
    message = f"{node} is no longer a member"
    _change(session, lambda cluster: cluster.remove_member(node), lambda roles: node not in roles, message)


@members_group.command("promote")
@click.argument("node", metavar="ID", type=NODE_ID)
@lower_quota_option
@click.pass_obj
def promote_command(session: CliSession, node: str, lower_quota: bool) -> None:
    """Promote the learner ID to a voter once it has caught up."""
    _check_new_voters(session, lambda cluster: _learners_among([node], cluster), lower_quota)
    message = f"{node} is a voting member"
    _change(session, lambda cluster: cluster.promote_member(node), lambda roles: roles.get(node) == "voter", message)


@members_group.command("replace", short_help="Let a member continue without its old data.")
@click.argument("node", metavar="ID", type=NODE_ID)
@click.option("--peer", type=ADDRESS, help="New peer address, if the node has moved.")
@click.option("--client", type=ADDRESS, help="New client address, if the node has moved.")
@lower_quota_option
@click.pass_obj
def replace_command(session: CliSession, node: str, peer: str | None, client: str | None, lower_quota: bool) -> None:
    """Let the member ID continue without its old data, and wait until it has regained its role.

    The node must be running, with an empty data directory or with one that it has found damaged. It copies the data
    from the leader. A node whose data is intact is not changed.
    """
    if bool(peer) != bool(client):
        raise click.UsageError("pass both --peer and --client, or neither")
    _check_new_voters(session, lambda cluster: {node: client} if node in _future_voters(cluster) else {}, lower_quota)
    _change(
        session,
        lambda cluster: cluster.replace_member(node, peer, client),
        lambda roles: node in roles,
        f"{node} has been replaced",
        {node: peer} if peer else {},
        returning=node,
    )


@members_group.command("set")
@click.argument("nodes", metavar="ID,ID,...", type=Parsed("ID,ID,...", _node_ids))
@click.option(
    "--node",
    "new",
    type=(NODE_ID, ADDRESS, ADDRESS),
    multiple=True,
    metavar="ID PEER CLIENT",
    help="Shorthand for --peer and --client of one new member; may be repeated.",
)
@click.option("--client", "clients", type=MEMBER_ADDRESS, multiple=True, help="Client address of a new member.")
@click.option("--peer", "peers", type=MEMBER_ADDRESS, multiple=True, help="Peer address of a new member.")
@lower_quota_option
@click.pass_obj
def set_command(
    session: CliSession,
    nodes: tuple[str, ...],
    new: Sequence[tuple[str, str, str]],
    peers: Sequence[tuple[str, str]],
    clients: Sequence[tuple[str, str]],
    lower_quota: bool,
) -> None:
    """Replace the set of voters atomically.

    Give both addresses of each new member:

    \b
    zraft-cli members set n1,n2,n4 --peer n4=tcp://127.0.0.1:7204 --client n4=tcp://127.0.0.1:7104
    """
    added = {node: {"peer": peer, "client": at} for node, peer, at in new}
    for kind, pairs in (("peer", peers), ("client", clients)):
        for node, address in pairs:
            if added.setdefault(node, {}).setdefault(kind, address) != address:
                raise click.UsageError(f"--{kind} is given twice for {node}")
    for node, addresses in added.items():
        for kind in ("peer", "client"):
            if kind not in addresses:
                raise click.UsageError(f"{node} needs both addresses: --{kind} {node}=ADDR is missing")
    joining = {node: addresses["client"] for node, addresses in added.items()}
    _check_new_voters(session, lambda cluster: _learners_among(nodes, cluster) | joining, lower_quota)
    _change(
        session,
        lambda cluster: cluster.set_members(nodes, added),
        lambda roles: {node for node, role in roles.items() if role == "voter"} == set(nodes),
        f"the voting members are {', '.join(nodes)}",
        {node: addresses["peer"] for node, addresses in added.items()},
    )


# --- checking a change


def _check_new_voters(
    session: CliSession, new_voters: Callable[[ClusterView], Mapping[str, str | None]], lower_quota: bool
) -> None:
    with session.connect() as client:
        cluster = session.survey(client, all_members=True)
    check_quota(session, cluster, new_voters(cluster), lower_quota)


def _learners_among(nodes: Sequence[str], cluster: ClusterView) -> dict[str, str | None]:
    return {node: None for node in nodes if node in cluster.members and node not in cluster.voters}


def _future_voters(cluster: ClusterView) -> list[str]:
    change = cluster.best.get("change")
    return cluster.voters + (change["target"] if change else [])


# --- watching a change


def _survey(client: Client) -> ClusterView:
    return ClusterView(client.status(all_members=True, timeout=STATUS_SECONDS))


def _change(
    session: CliSession,
    begin: Callable[[Client], int],
    is_reached: Callable[[Roles], bool],
    message: str,
    peers: Mapping[str, str] | None = None,
    returning: str = "",
) -> None:
    """Start a membership change, wait for it, and print `message`. `peers` has the peer addresses of the new nodes."""
    state = "may have begun"
    try:
        with session.connect() as client:
            index = begin(client)
            state = "continues in the cluster"
            best = _watch(client, index, is_reached, peers or {}, session.timeout, returning)
    except KeyboardInterrupt:
        text = f"interrupted; the change {state}: see `zraft-cli members list`"
        raise Failure(text, ExitStatus.INTERRUPTED) from None
    session.print({"index": index, "members": _with_leader(best)}, message)


def _watch(
    client: Client,
    index: int,
    is_reached: Callable[[Roles], bool],
    peers: Mapping[str, str],
    timeout: float,
    returning: str,
) -> Report:
    """Show the progress of a change until it is complete, and return the leader's status.

    `index` is the change's first log entry. Raises Failure if there is no progress for `timeout` seconds, or if another
    request overrides the change. The replacement of `returning` is complete once it votes, even during another change.
    """
    seen: object = None
    deadline = 0.0
    live, line = sys.stderr.isatty(), ""
    try:
        while True:
            cluster = _survey(client)
            if (leader := cluster.leader) and leader["commit_index"] >= index:
                if returning not in cluster.voters and (change := leader.get("change")):
                    before, line = line, _step(leader, change, live)
                    if line != before:
                        click.echo(f"\r{line}\x1b[K" if live else line, err=True, nl=not live)
                elif has_committed_members(leader):  # until then, the leader would reject the next change
                    if is_reached({name: member["role"] for name, member in cluster.members.items()}):
                        return leader
                    members = ", ".join(f"{name} ({member['role']})" for name, member in cluster.members.items())
                    raise Failure(f"the change was canceled or overridden; members: {members}", ExitStatus.FAILED)
            now = time.monotonic()
            moved = _progress_marker(cluster)
            if moved != seen or not deadline:
                seen, deadline = moved, now + timeout
            elif now >= deadline:
                raise Failure(_why_stuck(leader, timeout, peers), ExitStatus.UNAVAILABLE)
            if cluster.best and not leader:
                route_to_leader(client)
            time.sleep(POLL_SECONDS)
    finally:
        if live and line:
            click.echo("\r\x1b[K", err=True, nl=False)


def _step(best: Report, change: MembershipChangeStatus, live: bool) -> str:
    """Describe the current phase of the change, from the leader's status. `live` adds replication progress."""
    target = change["target"]
    late = [member for member in best["members"] if member["role"] == "learner" and member["id"] in target]
    if change["joint"] or not late:
        return f"switching to voters {', '.join(target)}"
    if not live:
        return f"{', '.join(member['id'] for member in late)}: catching up"
    return ", ".join(
        f"{one['id']} has {one.get('match_index') or 0} of {best['last_index']} log entries" for one in late
    )


def _progress_marker(cluster: ClusterView) -> object:
    """Return a value that changes whenever the membership change advances or a learner receives data."""
    best = cluster.best
    if not best.get("change"):
        return None
    joining = {member["id"] for member in best["members"] if member["role"] == "learner"}
    matches = [member.get("match_index") for member in best["members"] if member["id"] in joining]
    received = [
        tuple(report.get(name) for name in ("role", "last_index", "snapshots_unfinished", "loading"))
        for report in cluster.responding
        if report.get("node") in joining
    ]
    return best["change"], best.get("members_index"), matches, received


def _why_stuck(best: Report, timeout: float, peers: Mapping[str, str]) -> str:
    what = f"no progress for {timeout:g} s"
    if not best:
        return f"{what}: no leader responded; the change may still complete: see `zraft-cli members list`"
    late = [member["id"] for member in best["members"] if member["role"] == "learner" and not member.get("active")]
    for member in best["members"]:
        node, at = member["id"], member["peer"]
        if node in late and peers.get(node, at) != at:
            return f"{what}: {_overridden(best, member)}"
    if late:
        who = f"{', '.join(late)} is not responding to the leader"
        return f"{what}: {who}. The change waits for it; `zraft-cli members remove {late[0]}` cancels it"
    silent = [member["id"] for member in best["members"] if member.get("active") is False]
    if silent:
        return (
            f"{what}: {', '.join(silent)} is not responding to the leader. Start it, or cancel the change by "
            "running `zraft-cli members set ID,ID,...` with the current voters"
        )
    return f"{what}; the change is still in progress: see `zraft-cli members list`"


def _overridden(leader: Report, member: MemberStatus) -> str:
    return (
        f"{leader['node']} is configured to reach {member['id']} at {member['peer']}. Point that proxy at the node, or "
        "correct `cluster` in the configurations and restart each node that `zraft-cli health --can-stop NODE` allows"
    )


# --- formatting


def _with_leader(best: Report) -> list[dict[str, Any]]:
    """Return the members as JSON data, in which the leader has the role "leader"."""
    return [
        {**member, "role": "leader" if member["id"] == best["leader"] else member["role"]} for member in best["members"]
    ]


def _role(member: Mapping[str, Any]) -> str:
    message = str(member["role"])
    if member.get("outgoing"):
        message += ", leaves"
    if member.get("admitted") is False:
        message += ", not admitted"
    elif member.get("active") is False:
        message += ", silent"
    return message
