"""The zraft-chaos command group, and helpers that find nodes and send them faults."""

from __future__ import annotations

import shlex
from collections.abc import Mapping
from typing import Any

import click

from zraft.cli.shared.program import (
    COMMAND_LINE,
    ExitStatus,
    Failure,
    Group,
    status_for,
    version_option,
)
from zraft.cli.shared.session import (
    CLUSTER,
    SESSION_SETTINGS,
    CliSession,
    ClusterCommand,
    require_response,
    session_options,
)
from zraft.cli.shared.suggestions import cluster_options
from zraft.diagnosis import ClusterView
from zraft.errors import ZraftError
from zraft.node.faults import inject
from zraft.system.commands import how_to_run
from zraft.system.platforms import require_unix

PROGRAM = "zraft-chaos"
LEADER = "leader"

Nodes = Mapping[str, Mapping[str, Any]]
"""Maps node names to their statuses."""


@click.group(cls=Group, params=session_options(*CLUSTER), context_settings=SESSION_SETTINGS)
@version_option(PROGRAM)
def cli() -> None:
    """Inject faults into a running cluster. Its nodes must be configured with `chaos: true`.

    Network and disk faults accumulate; `faults` lists them and `heal` removes them. Wherever a command takes a node,
    `leader` means the current leader.

    Exit status: 0 success; 1 rejected; 2 usage error; 3 timeout.
    """
    require_unix("this program")


cli.command_class = ClusterCommand


def survey(session: CliSession) -> Nodes:
    """Return the statuses of all members. Raises Failure if none responds."""
    with session.connect() as client:
        reports = client.status(all_members=True)
    require_response(ClusterView(reports))
    return inject.by_name(reports)


def resolve(nodes: Nodes, name: str) -> str:
    """Return `name`, or the leader's name if it is `leader` and no node is called that."""
    if name != LEADER or name in nodes:
        return name
    leader = ClusterView(list(nodes.values())).leader
    if not leader:
        raise Failure(f"no leader responded; name one of the nodes: {', '.join(nodes)}", ExitStatus.UNAVAILABLE)
    return str(leader["node"])


def survey_for(session: CliSession, name: str) -> tuple[Nodes, str]:
    """Return the statuses of all members, and the node that `name` means."""
    nodes = survey(session)
    return nodes, resolve(nodes, name)


def suggest(*arguments: str) -> str:
    """Return the zraft-chaos command with these arguments for the cluster that this command was given."""
    options = cluster_options(click.get_current_context().meta[COMMAND_LINE])
    return " ".join([how_to_run(PROGRAM), *map(shlex.quote, arguments), *options])


def find(nodes: Nodes, name: str) -> Mapping[str, Any]:
    """Return a node's status. Raises Failure if the node is unknown or did not respond."""
    if name not in nodes:
        raise Failure(f"unknown node {name!r}; the nodes are: {', '.join(nodes)}", ExitStatus.FAILED)
    if nodes[name].get("error"):
        responding = ", ".join(other for other, report in nodes.items() if not report.get("error"))
        raise Failure(f"{name} is not responding; available nodes: {responding}", ExitStatus.UNAVAILABLE)
    return nodes[name]


def add_links(nodes: Nodes, added: Mapping[str, inject.Links]) -> None:
    """Add link faults to each node's active ones. Raises Failure, before any change, if a node did not respond."""
    active = {name: inject.in_force(find(nodes, name), "links") for name in added}
    send_all(nodes, {name: inject.links_fault(inject.combine_links(active[name], added[name])) for name in added})


def add_disk(nodes: Nodes, name: str, added: inject.Rule) -> None:
    rule = inject.combine_disk(inject.in_force(find(nodes, name), "disk"), added)
    send_all(nodes, {name: inject.disk_fault(rule)})


def send_all(nodes: Nodes, faults: Mapping[str, Mapping[str, Any]]) -> None:
    """Send each node its fault. The first error raises a Failure that lists the nodes already changed."""
    from zraft.client.sync import Client

    done: list[str] = []
    if not faults:
        return
    with Client([nodes[name]["endpoint"] for name in faults]) as client:
        for name, fault in faults.items():
            try:
                inject.send(client, nodes[name]["endpoint"], fault)
            except ZraftError as error:
                already = f" ({', '.join(done)}: already applied)" if done else ""
                raise Failure(f"{error}{already}", status_for(error)) from error
            done.append(name)
