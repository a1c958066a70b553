"""zraft-cli members: shows the members of the cluster, changes them, and waits until a change is complete."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

import click

from zraft.cli.shared import output
from zraft.cli.shared.program import ExitStatus, Failure, Parsed, need_answer
from zraft.cli.shared.session import Session, SessionGroup
from zraft.config import parse_address, parse_node_id

if TYPE_CHECKING:
    from zraft.client.sync import Client

POLL_SECONDS = 0.1
STATUS_SECONDS = 0.5
"""How long a node may take to answer while a change is watched."""

Report = Mapping[str, Any]
Roles = Mapping[str, str]
"""Node -> voter or learner."""


def _node_ids(text: str) -> tuple[str, ...]:
    return tuple(dict.fromkeys(parse_node_id(part.strip()) for part in text.split(",")))


def _member_address(text: str) -> tuple[str, str]:
    node, equals, address = text.partition("=")
    if not equals:
        raise ValueError(f"{text!r}: expected like n4=tcp://127.0.0.1:7104")
    return parse_node_id(node), parse_address(address)


NODE_ID = Parsed("ID", parse_node_id)
ADDRESS = Parsed("ADDR", parse_address)
MEMBER_ADDRESS = Parsed("ID=ADDR", _member_address)


@click.group("members", cls=SessionGroup, short_help="Show and change the members of the cluster.")
def members_group() -> None:
    """The members of the cluster, and changes of them while it serves.

    A change is made by the leader, step by step, and goes on if this program ends or another node becomes the leader.
    One change at a time. A new node is first a learner, which receives the log; it votes once it has caught up.
    """


@members_group.command("list")
@click.pass_obj
def list_command(session: Session) -> None:
    """Print the members. The leader is asked for them or, if there is none, the node that is furthest.

    MATCH is the log entry up to which a member holds the log. A change that is under way is told on stderr.
    """
    with session.connect() as client:
        best = _best(client.status(all_members=True), must=True)
    members = _with_leader(best)
    rows = [
        (member["id"], _role(member), *(output.shown(member.get(name)) for name in ("peer", "client", "match_index")))
        for member in members
    ]
    session.print_table(members, ("ID", "ROLE", "PEER", "CLIENT", "MATCH"), rows)
    if best.get("change"):
        click.echo(f"a change is under way, to voters {', '.join(best['change']['target'])}", err=True)


@members_group.command("add")
@click.argument("node", metavar="ID", type=NODE_ID)
@click.option("--peer", required=True, type=ADDRESS, help="Where other nodes reach it.")
@click.option("--client", required=True, type=ADDRESS, help="Where clients reach it.")
@click.option("--learner", is_flag=True, help="Leave it a learner, without a vote, until `members promote`.")
@click.pass_obj
def add_command(session: Session, node: str, peer: str, client: str, learner: bool) -> None:
    """Add the node ID, and show how it catches up until it votes.

    It has to run already, with `join: true`. Nothing is changed unless it is that node which answers at both addresses,
    and it is empty.
    """
    role, words = ("learner", "a learner") if learner else ("voter", "a voting member")
    _change(
        session,
        lambda cluster: cluster.add_member(node, peer, client, learner=learner),
        lambda roles: roles.get(node) == role,
        f"{node} is {words}",
        {node: peer},
    )


@members_group.command("remove")
@click.argument("node", metavar="ID", type=NODE_ID)
@click.pass_obj
def remove_command(session: Session, node: str) -> None:
    """Take the node ID out of the cluster; a leader hands over first. Then stop it: it has no part in anything more.

    Of a node that is still catching up, this cancels the adding.
    """
    words = f"{node} is no member any more"
    _change(session, lambda cluster: cluster.remove_member(node), lambda roles: node not in roles, words)


@members_group.command("promote")
@click.argument("node", metavar="ID", type=NODE_ID)
@click.pass_obj
def promote_command(session: Session, node: str) -> None:
    """Make a voting member of the learner ID, once it has caught up."""
    words = f"{node} is a voting member"
    _change(session, lambda cluster: cluster.promote_member(node), lambda roles: roles.get(node) == "voter", words)


@members_group.command("set")
@click.argument("nodes", metavar="ID,ID,...", type=Parsed("ID,ID,...", _node_ids))
@click.option(
    "--node",
    "new",
    type=(NODE_ID, ADDRESS, ADDRESS),
    multiple=True,
    metavar="ID PEER CLIENT",
    help="The same as --peer and --client of one node, in this order; may be repeated.",
)
@click.option("--client", "clients", type=MEMBER_ADDRESS, multiple=True, help="Where clients reach a new member.")
@click.option("--peer", "peers", type=MEMBER_ADDRESS, multiple=True, help="Where other nodes reach a new member.")
@click.pass_obj
def set_command(
    session: Session,
    nodes: tuple[str, ...],
    new: Sequence[tuple[str, str, str]],
    peers: Sequence[tuple[str, str]],
    clients: Sequence[tuple[str, str]],
) -> None:
    """Have exactly these voting members, in one step.

    Name the addresses of one that is no member yet:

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
    _change(
        session,
        lambda cluster: cluster.set_members(nodes, added),
        lambda roles: {node for node, role in roles.items() if role == "voter"} == set(nodes),
        f"the voting members are {', '.join(nodes)}",
        {node: addresses["peer"] for node, addresses in added.items()},
    )


# --- watching a change


def _change(
    session: Session,
    begin: Callable[[Client], int],
    is_reached: Callable[[Roles], bool],
    words: str,
    peers: Mapping[str, str] | None = None,
) -> None:
    """Begin a change, wait until it is complete, and print `words`. `peers`: where others reach the new nodes."""
    fate = "may have begun"
    try:
        with session.connect() as client:
            index = begin(client)
            fate = "goes on without this program"
            best = _watch(client, index, is_reached, peers or {}, session.timeout)
    except KeyboardInterrupt:
        raise Failure(f"interrupted; the change {fate}: see `members list`", ExitStatus.INTERRUPTED) from None
    session.print({"index": index, "members": _with_leader(best)}, words)


def _watch(
    client: Client, index: int, is_reached: Callable[[Roles], bool], peers: Mapping[str, str], timeout: float
) -> Any:
    """Show the progress of a change until it is complete, and return the leader's status.

    `index`: the first log entry of the change. Ends the program if nothing moves for `timeout` seconds, or if another
    request has ended the change in a different way.
    """
    seen: object = None
    deadline = 0.0
    live, line = sys.stderr.isatty(), ""
    try:
        while True:
            reports = client.status(all_members=True, timeout=STATUS_SECONDS)
            best = _best(reports)
            if best is not None and best["role"] == "leader" and best["commit_index"] >= index:
                if not best.get("change"):
                    if is_reached({member["id"]: member["role"] for member in best["members"]}):
                        return best
                    members = ", ".join(f"{member['id']} ({member['role']})" for member in best["members"])
                    raise Failure(f"the change ended without that: {members}", ExitStatus.NO)
                before, line = line, _step(best, live)
                if line != before:
                    click.echo(f"\r{line}\x1b[K" if live else line, err=True, nl=not live)
            now = time.monotonic()
            moved = _signs_of_progress(best, reports)
            if moved != seen or not deadline:
                seen, deadline = moved, now + timeout
            elif now >= deadline:
                raise Failure(_why_stuck(best, timeout, peers), ExitStatus.NO_ANSWER)
            time.sleep(POLL_SECONDS)
    finally:
        if live and line:
            click.echo("\r\x1b[K", err=True, nl=False)


def _step(best: Report, live: bool) -> str:
    """Return what the cluster is doing, from the leader's status. `live`: with numbers, which change all the time."""
    target = best["change"]["target"]
    late = [member for member in best["members"] if member["role"] == "learner" and member["id"] in target]
    if best["change"]["joint"] or not late:
        return f"switching to voters {', '.join(target)}"
    if not live:
        return f"{', '.join(member['id'] for member in late)}: catching up"
    return ", ".join(
        f"{one['id']} has {one.get('match_index') or 0} of {best['last_index']} log entries" for one in late
    )


def _signs_of_progress(best: Report | None, reports: Sequence[Report]) -> object:
    """Return what changes as long as there is progress: the steps, and how much data joining nodes have."""
    if best is None or not best.get("change"):
        return None
    joining = {member["id"] for member in best["members"] if member["role"] == "learner"}
    matches = [member.get("match_index") for member in best["members"] if member["id"] in joining]
    received = [
        tuple(report.get(name) for name in ("role", "last_index", "snapshots_unfinished", "loading"))
        for report in reports
        if report.get("node") in joining
    ]
    return best["change"], best.get("members_index"), matches, received


def _why_stuck(best: Report | None, timeout: float, peers: Mapping[str, str]) -> str:
    """Explain to the user why nothing moves."""
    what = f"nothing moved for {timeout:g} s"
    if best is None or best["role"] != "leader":
        return f"{what}: there is no leader that answers; the change may go on: see `members list`"
    late = [member["id"] for member in best["members"] if member["role"] == "learner" and not member.get("active")]
    for member in best["members"]:
        node, at = member["id"], member["peer"]
        if node in late and peers.get(node, at) != at:
            return (
                f"{what}: {best['node']} looks for {node} at {at}, as `cluster` in its configuration says. Correct "
                f"that in the configurations of all nodes, and restart them one after the other"
            )
    if late:
        who = f"{', '.join(late)} does not answer the leader"
        return f"{what}: {who}. The change waits for it; `members remove {late[0]}` cancels it"
    silent = [member["id"] for member in best["members"] if member.get("active") is False]
    if silent:
        return (
            f"{what}: {', '.join(silent)} does not answer the leader. Start it, or give the change up: `members set` "
            "with the present voters"
        )
    return f"{what}; the change goes on: see `members list`"


# --- texts


def _best(reports: Sequence[Report], must: bool = False) -> Any:
    """Return the status of the node that knows most about the members, or None (`must`: end the program instead)."""
    from zraft.client.survey import who_knows_best

    best = who_knows_best(reports)
    if must and best is None:
        need_answer(reports)
        raise Failure("no node that answers knows the members yet", ExitStatus.NO_ANSWER)
    return best


def _with_leader(best: Report) -> list[dict[str, Any]]:
    """Return the members as JSON data, in which the leader has the role "leader"."""
    return [
        {**member, "role": "leader" if member["id"] == best["leader"] else member["role"]} for member in best["members"]
    ]


def _role(member: Mapping[str, Any]) -> str:
    words = str(member["role"])
    if member.get("outgoing"):
        words += ", leaves"
    if member.get("active") is False:
        words += ", silent"
    return words
