"""zraft-chaos, without its commands, and what these share: finding nodes, and sending them faults."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import click

from zraft.cli.shared.program import ExitStatus, Failure, Group, need_answer, version_option
from zraft.cli.shared.session import CLUSTER, SESSION_SETTINGS, ClusterCommand, Session, session_options
from zraft.errors import OutcomeUnknown, Unavailable, ZraftError
from zraft.faults import inject

PROGRAM = "zraft-chaos"

Nodes = Mapping[str, Mapping[str, Any]]
"""Name -> status of the node."""


@click.group(cls=Group, params=session_options(*CLUSTER), context_settings=SESSION_SETTINGS)
@version_option(PROGRAM)
def cli() -> None:
    """Inject faults into a running cluster whose nodes' configuration says `chaos: true`.

    Faults of links and disks add up; `faults` shows those in force, `heal` takes them back.

    Exit status: 0 done; 1 refused; 2 usage; 3 no answer in time.
    """


cli.command_class = ClusterCommand


def survey(session: Session) -> Nodes:
    """Return the statuses of all nodes of the cluster. Ends the program if none answers."""
    with session.connect() as client:
        reports = client.status(all_members=True)
    need_answer(reports)
    return inject.by_name(reports)


def find(nodes: Nodes, name: str) -> Mapping[str, Any]:
    """Return the status of a node. Ends the program if there is no such node, or it does not answer."""
    if name not in nodes:
        raise Failure(f"there is no node {name!r}; there are: {', '.join(nodes)}", ExitStatus.NO)
    if nodes[name].get("error"):
        answering = ", ".join(other for other, report in nodes.items() if not report.get("error"))
        raise Failure(f"{name} does not answer; nodes that do: {answering}", ExitStatus.NO_ANSWER)
    return nodes[name]


def add_links(nodes: Nodes, added: Mapping[str, inject.Links]) -> None:
    """Add link faults (node -> rules) to the active ones. Ends the program first if a node does not answer."""
    reports = {name: find(nodes, name) for name in added}
    send_all(
        nodes,
        {
            name: inject.links_fault(inject.combine_links(inject.in_force(reports[name], "links"), links))
            for name, links in added.items()
        },
    )


def add_disk(nodes: Nodes, name: str, added: inject.Rule) -> None:
    """Add disk faults to the active ones of a node."""
    rule = inject.combine_disk(inject.in_force(find(nodes, name), "disk"), added)
    send_all(nodes, {name: inject.disk_fault(rule)})


def send_all(nodes: Nodes, faults: Mapping[str, Mapping[str, Any]]) -> None:
    """Send each node its fault. Ends the program at the first that fails, and says which were done."""
    from zraft.client.sync import Client

    done: list[str] = []
    if not faults:
        return
    with Client([nodes[name]["endpoint"] for name in faults]) as client:
        for name, fault in faults.items():
            try:
                inject.send(client, nodes[name]["endpoint"], fault)
            except ZraftError as error:
                status = ExitStatus.NO_ANSWER if isinstance(error, OutcomeUnknown | Unavailable) else ExitStatus.NO
                already = f" ({', '.join(done)}: done already)" if done else ""
                raise Failure(f"{error}{already}", status) from error
            done.append(name)
