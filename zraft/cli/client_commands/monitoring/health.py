"""zraft-cli health."""

import time

import click

from zraft.cli.shared.program import ExitStatus, Failure
from zraft.cli.shared.session import CliSession, SessionCommand, require_response
from zraft.diagnosis import ClusterView, assess, diagnose, failed_nodes, why_not_stop
from zraft.diagnosis.checks import CAUGHT_UP_MS, MAX_LAG_MS
from zraft.diagnosis.links import LinkWatch
from zraft.diagnosis.mismatches import link_mismatches
from zraft.diagnosis.survivors import recommended_survivor
from zraft.errors import OutcomeUnknown, Unavailable, ZraftError
from zraft.protocol.permissions import quoted
from zraft.protocol.query_schema import MAX_USAGE_GROUPS
from zraft.protocol.status import LASTING_DISCONNECT_MS
lazy from zraft.client.sync import Client

POLL_SECONDS = 0.1
LINK_SECONDS = 2.0  # peers try to reconnect twice a second


@click.command("health", cls=SessionCommand)
@click.option("--can-stop", "node", metavar="NODE", help="Check only whether the quorum survives without NODE.")
@click.pass_obj
def health_command(session: CliSession, node: str | None) -> None:
    """Check the cluster's health and list any problems.

    Performs a linearizable read and queries the status of every member. Waits up to 5 s for each node to apply what the
    leader has committed. With -e, the exit status covers the cluster as a whole and the nodes at those addresses, and
    the problems of other members are listed as notes.

    Exit status: 0 healthy; 1 available but degraded; 3 unavailable.

    --can-stop ignores problems that do not affect the quorum. Exit status: 0 NODE can be stopped; 1 stopping it
    would block writes; 2 NODE is unknown; 3 there is no leader.

    Example: zraft-cli health || mail -s "zraft needs help" admin
    """
    if node is None:
        _check_health(session)
    else:
        _check_stop(session, node)


def _survey(session: CliSession, client: Client, seconds: float, needs_links: bool = False) -> ClusterView:
    """Query all members, until they have applied the leader's first reported commit index or `seconds` have passed.

    What a node says about its own lag can be out of date. The survey also waits for frames to
    arrive over each link, and for links that have been down for long, because peers take a moment to reconnect to a
    restarted node. With `needs_links`, it waits for any link that is down.
    """
    cluster = session.survey(client, all_members=True)
    committed = cluster.leader.get("commit_index", 0)
    watch, start = LinkWatch(), time.monotonic()
    while True:
        waited = time.monotonic() - start
        cluster.required_index = committed
        cluster.silent_links = watch.silent_links(cluster, int(1000 * waited))
        is_behind = any(problem.name == "behind" for problem in diagnose(cluster))
        # A link with two different addresses gets the whole time, because a proxy can be slow to reconnect.
        may_recover = link_mismatches(cluster) and waited < seconds
        is_doubtful = cluster.silent_links or cluster.missing_links(0 if needs_links else LASTING_DISCONNECT_MS)
        awaits_link = may_recover or is_doubtful and waited < LINK_SECONDS
        if awaits_link and not needs_links and _only_others_are_cut_off(session, cluster):
            awaits_link = False  # the links would yield only notes, and a probe may have a short timeout
        if not (is_behind and waited < seconds or awaits_link):
            return cluster
        time.sleep(POLL_SECONDS)
        cluster = session.survey(client, all_members=True)


def _check_stop(session: CliSession, node: str) -> None:
    with session.connect() as client:
        client.revision()  # until it can serve a read, a new leader's commit index may be too low
        cluster = _survey(session, client, CAUGHT_UP_MS / 1000, needs_links=True)
    if not cluster.leader or not cluster.required_index:
        raise Failure(f"cannot tell whether {node} can be stopped: no leader responded", ExitStatus.UNAVAILABLE)
    # Any node that is not a member could be stopped, but a misspelled name must not pass the check.
    if node not in cluster.names:
        raise click.UsageError(f"{node} is not a member (members: {', '.join(cluster.members)})")
    reason = why_not_stop(node, cluster, failed_nodes(cluster))
    text = f"do not stop {node}: {reason}" if reason else f"{node} can be stopped"
    session.print({"node": node, "can_stop": not reason, "reason": reason or None}, text)
    click.get_current_context().exit(ExitStatus.FAILED if reason else ExitStatus.DONE)


def _largest_users(client: Client, store_bytes: int) -> list[str]:
    """Name the largest application and prefix. That takes a scan of the keys, so it is not part of a node's status."""
    try:
        usage = client.usage(limit=MAX_USAGE_GROUPS)
    except ZraftError:  # after a timeout, the problem is reported regardless
        return []
    largest = [
        (f"the application {each.name}", each.key_bytes + each.lease_bytes) for each in usage.applications if each.name
    ][:1]
    largest += [(f"the prefix {quoted(each.prefix)}", each.key_bytes) for each in usage.prefixes[:1]]
    return [f"{what} accounts for {100 * size // store_bytes}% of the used space" for what, size in largest]


def _not_named(session: CliSession, cluster: ClusterView) -> set[str]:
    """Return the nodes that are at none of the `-e` addresses. Without that option, there are none."""
    if not session.endpoint:
        return set()
    endpoints = session.endpoints()
    named = [report["node"] for report in cluster.responding if report["endpoint"] in endpoints]
    named += [cluster.name_of(report) for report in cluster.failed if report.endpoint in endpoints]
    return {cluster.name_of(report) for report in cluster.reports}.difference(named)


def _only_others_are_cut_off(session: CliSession, cluster: ClusterView) -> bool:
    """Return whether the leader does not hear a member that `-e` omits, while the named nodes have no problem."""
    others = _not_named(session, cluster)
    is_unheard = any(member.get("active") is False for name, member in cluster.members.items() if name in others)
    return is_unheard and all(problem.node in others for problem in diagnose(cluster) if problem.node)


def _check_health(session: CliSession) -> None:
    with session.connect() as client:
        cluster = _survey(session, client, MAX_LAG_MS / 1000)
        if not session.as_json:
            require_response(cluster)
        try:
            client.revision()
            read_error = ""
        except (Unavailable, OutcomeUnknown) as error:
            read_error = str(error)
        # While the read waited, it may have found the leader, or further nodes may have started.
        if not cluster.leader and (cluster.responding or not read_error):
            cluster = _survey(session, client, MAX_LAG_MS / 1000)
        is_full = not read_error and any(problem.name == "quota_nearly_full" for problem in diagnose(cluster))
        notes = _largest_users(client, cluster.best["store_bytes"]) if is_full else []
    if not session.endpoint:
        cluster = cluster.without_former()
    health = assess(cluster, read_error)
    # Scripts rely on `-e` to check single nodes, and through a tunnel or a load balancer the others are unreachable.
    others = _not_named(session, cluster)
    # A mismatch has no node. Behind a proxy, any member that is cut off causes one, so it must not fail the rest.
    mismatches = [problem for problem in health.problems if others and problem.name == "cut_off" and not problem.node]
    noted = mismatches + [problem for problem in health.problems if problem.node in others]
    notes += [*map(str, noted), *health.notices]
    troubled = {problem.node for problem in health.problems}
    health = health._replace(problems=[problem for problem in health.problems if problem not in noted])
    is_healthy = health.verdict == "healthy"
    messages = [str(problem) for problem in health.problems if str(problem) != health.outage]
    well = ", ".join(report["node"] for report in cluster.responding if report["node"] not in troubled)
    only_out_of_reach = all(name in cluster.missing and cluster.leader_hears(name) for name in troubled & others)
    lines = [f"all is well: {well}" if only_out_of_reach else f"no problems on {well}"] if is_healthy else messages
    result = {
        "serves": not health.outage,
        "healthy": is_healthy,
        "troubles": messages,
        "problems": [problem._asdict() for problem in health.problems],
        "notices": notes,
        "leader": cluster.leader.get("node"),
        "best_survivor": recommended_survivor(cluster),
    }
    session.print(result, "\n".join(lines + [f"note: {text}" for text in notes]) or None)
    if health.outage:
        raise Failure(f"the cluster is unavailable: {health.outage}", ExitStatus.UNAVAILABLE)
    click.get_current_context().exit(ExitStatus.DONE if is_healthy else ExitStatus.FAILED)
