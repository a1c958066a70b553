"""zraft-node --force-new-cluster: shows what can be lost, and asks."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from zraft.cli.shared.program import ExitStatus, Failure
from zraft.config import Config

if TYPE_CHECKING:
    from zraft.offline import Survivor


def confirm_new_cluster(config: Config, sure: bool) -> None:
    """Do what zraft-node --force-new-cluster says: show what is there and what can be lost, ask, and do it. Ends the
    program if the answer is no. If the node is already the only member, nothing is asked or changed."""
    from zraft import offline
    from zraft.raft import Address

    offline.settle(config.data_dir)
    with offline.stopped_node(config.data_dir, config.node) as survivor:
        node, members = config.node, survivor.state.members
        for line in survivor.damaged:
            click.echo(line, err=True)
        if list(members.electorate) == [node]:  # these decide, while learners do not
            words = "the only voting member" if members.learners else "the only member"
            click.echo(f"{node} is {words} of its cluster already: it starts as it is", err=True)
            return
        address = Address(*config.cluster[node]) if node in config.cluster else members.members.get(node)
        if address is None:
            raise Failure(f"{node} has no address: add it to `cluster` in {config.source}", ExitStatus.USAGE)
        _explain(survivor)
        if not sure and not _agrees(node):
            raise Failure("nothing was changed", ExitStatus.NO)
        made, old = offline.force_new_cluster(survivor, address)
    click.echo(f"new cluster {made.cluster_id:016x} of {node} alone; the old data is in {old}", err=True)


def _explain(survivor: Survivor) -> None:
    """Print what the node holds, and what can be lost."""
    node, (machine, term, members) = survivor.node, survivor.state
    click.echo(
        f"{node} holds {machine.key_count} keys at revision {machine.revision}, after log entry {machine.last_applied} "
        f"of term {term}; members: {members.describe()}.\n"
        f"It is about to become the only member of a new cluster that begins with exactly this.\n"
        f"- Writes that were acknowledged, but that {node} does not hold, are lost.\n"
        f"- Writes that {node} holds, but that were never acknowledged, take effect.\n"
        f"- The other members can never join with the data they have: empty their data directories first.\n"
        f"Do this only if a majority of the members is gone for good. The present data stays beside the new.",
        err=True,
    )


def _agrees(node: str) -> bool:
    try:
        answer = click.prompt("Type the id of this node to go on", err=True, default="", show_default=False)
    except click.Abort:  # Ctrl-C, or stdin has ended
        click.echo(err=True)
        return False
    return bool(answer == node)
