"""`zraft-chaos trace` on real nodes."""

import os
import pty
import re
import shlex
import signal
import subprocess

import pytest

from tests.cluster.cluster import ACTORS, STATUS, eventually
from tests.cluster.tracing import TRACE, has_in_order, lines_in, tracing, wait_for_lines, wait_until_traced
from tests.patience import PATIENT_SECONDS
from tests.wording import mentions
from zraft import testing
from zraft.auth import directory
from zraft.protocol.kinds import Role

CLUSTER_SETTINGS = {"election_timeout_ms": [1_000, 2_000]}  # a busy machine must not move the leadership


@pytest.mark.slow
def test_a_write_can_be_followed_by_its_index_and_shows_no_data(cluster):
    leader = cluster.leader().name
    with tracing(cluster, "--all") as trace, cluster.client(PATIENT_SECONDS) as client:
        client.set("secret-key", "secret-value")
        assert client.get("secret-key") == b"secret-value"
        wait_for_lines(trace, r".* Apply \d+/\d+ SET", r".* ReadAt GET read_index=\d+", ".* applier -> frontend .*")
        wait_for_lines(trace, r".* Heartbeat to n\d .*")
        lines = lines_in(trace.printed)
        assert not re.search("secret|cannot be described|Trace", trace.printed)
    index, term = map(int, re.search(r"Apply (\d+)/(\d+) SET", "\n".join(lines)).groups())
    entry = f"{index}/{term} SET"

    def path_through(follower):
        return [
            f"{leader} frontend -> consensus Propose SET",
            f"{leader} consensus -> transport AppendEntries to {follower} .* after {index - 1}/{term}: {entry}; .*",
            f"{follower} consensus -> log_writer Append {entry} .*",
            f"{follower} log_writer -> transport AppendResponse to {leader} term {term}, durable up to {index}",
            f"{leader} consensus -> applier Apply {entry}",
            f"{leader} applier -> frontend Responses OK",
        ]

    assert any(has_in_order(lines, path_through(node.name)) for node in cluster.followers())


def test_a_trace_continues_while_each_actor_is_killed(cluster):
    node = cluster.followers()[0]
    with tracing(cluster) as trace:
        for actor in ACTORS:
            incarnation = node.incarnations()[actor]
            cluster.kill_actor(node, actor)
            wait_for_lines(
                trace,
                f"{node.name} thread -> supervisor ActorDied actor={actor} incarnation={incarnation} killed=yes",
                f"{node.name} thread -> supervisor ActorStarted actor={actor} incarnation={incarnation + 1}",
            )
        assert not re.search("missing|not fetched|Tick$", trace.printed, re.MULTILINE)


def test_a_message_to_a_dead_incarnation_is_shown_as_dropped(cluster):
    node = cluster.followers()[0]
    incarnation = node.incarnations()["applier"]
    with tracing(cluster) as trace:
        cluster.stall_actor(node, "applier", 600)
        eventually("a status request waits", lambda: b'"state_hash"' not in node.ask(STATUS)[1], PATIENT_SECONDS)
        cluster.kill_actor(node, "applier")  # its thread does that once the stall ends, before it reads any message
        cluster.heal()
        dropped = f"DROPPED: incarnation {incarnation} of applier is dead"
        wait_for_lines(trace, f"{node.name} frontend -> applier StatusRequest {dropped}")


def test_a_trace_shows_an_election_and_resumes_after_a_restart(cluster):
    former = cluster.leader().name
    with tracing(cluster) as trace:
        cluster.kill_node(former)
        leader = cluster.leader().name
        wait_for_lines(
            trace,
            rf"{leader} log_writer -> transport RequestVote to n\d term .*",
            rf"n\d consensus -> log_writer Append term=\d+ voted_for={leader} .*",
            rf"n\d log_writer -> transport VoteResponse to {leader} term \d+, granted",
            rf"{leader} consensus \*\* became leader of term .*",
            f"{leader} consensus -> frontend LeaderChanged leader={leader}",
        )
        eventually("the gap is reported", lambda: f"{former} is not responding" in trace.printed, PATIENT_SECONDS)
        cluster.restart_node(former)
        wait_until_traced(trace, [former])
        assert f"tracing {former} again" in trace.printed
        cluster.run("zraft-cli", "delete", "absent", "--timeout", "30", status=1)
        wait_for_lines(trace, r".* Apply \d+/\d+ DELETE")
        index, term = map(int, re.search(r"Apply (\d+)/(\d+) DELETE", trace.printed).groups())
        # A node that catches up applies several entries at once, of which the trace names only the first and the last.
        wait_for_lines(trace, rf"{former} consensus -> applier Apply .*\b{index + 1}/{term} CLOSE_SESSION")


@pytest.mark.long
def test_a_node_that_is_down_at_the_start_is_traced_once_it_runs(cluster):
    down = cluster.followers()[0].name
    cluster.kill_node(down)
    assert "nothing was traced" in cluster.run("zraft-chaos", "trace", down, "--for", "0.1", status=3).stderr
    with tracing(cluster) as trace:
        cluster.restart_node(down)
        wait_until_traced(trace, [down])
        assert "missing" not in trace.printed


@pytest.mark.long
def test_a_node_without_a_quorum_does_not_flood_the_trace(make_cluster):
    cluster = make_cluster()
    cluster.kill_node("n2")
    cluster.kill_node("n3")
    campaign = r"n1 consensus \*\* requesting pre-votes for term \d+"
    with tracing(cluster) as trace, tracing(cluster, "--all") as full_trace:
        wait_for_lines(full_trace, *[campaign] * 12)
        wait_for_lines(trace, campaign)
        assert 2 * trace.printed.count("(pre-vote)") < full_trace.printed.count("(pre-vote)")
        assert [each.printed.count("--all shows each one") for each in (trace, full_trace)] == [1, 0]


def test_the_options_limit_the_nodes_the_lines_and_the_time(cluster):
    lines = lines_in(cluster.run("zraft-chaos", "trace", "leader", "--all", "-n", "7").stdout)
    assert [line.split()[0] for line in lines] == [cluster.leader().name] * 7
    assert "Tick" not in cluster.run("zraft-chaos", "trace", "--for", "600ms").stdout
    assert mentions(cluster.run("zraft-chaos", "trace", "n9", status=1).stderr, "n9 ... n1, n2, n3")


def test_ctrl_c_ends_a_trace(cluster):
    with tracing(cluster, "--all") as trace:
        trace.interrupt()
        assert trace.process.returncode == 130 and "Traceback" not in trace.printed


@pytest.mark.sample(1)
@pytest.mark.parametrize("command", ["{} --all | head -1", "{} | true"], ids=["busy", "idle"])
def test_a_trace_ends_with_its_reader(cluster, command):
    script = command.format(f"timeout {PATIENT_SECONDS} {shlex.join(TRACE)}") + "; exit ${PIPESTATUS[0]}"
    done = subprocess.run(["bash", "-c", script], env=cluster.environment, capture_output=True, text=True)
    assert done.returncode in (0, 141) and not re.search("Traceback|Error|Exception", done.stderr), done


@pytest.mark.long
@pytest.mark.parametrize("hangs_up", [True, False], ids=["with SIGHUP", "disowned"])
def test_a_trace_ends_with_its_terminal(cluster, hangs_up):
    screen, terminal = pty.openpty()
    streams = {"stdout": terminal, "stderr": subprocess.PIPE}
    with subprocess.Popen([*TRACE, "--all", "--for", "60"], env=cluster.environment, text=True, **streams) as process:
        os.close(terminal)
        assert os.read(screen, 1)
        os.close(screen)
        if hangs_up:
            process.send_signal(signal.SIGHUP)
        assert "Traceback" not in process.communicate(timeout=PATIENT_SECONDS)[1]


def test_a_node_without_chaos_refuses(make_cluster):
    error = make_cluster(1, chaos=False).run("zraft-chaos", "trace", status=1).stderr
    assert mentions(error, "n1 ... chaos: true") and error.count("\n") == 1


@pytest.fixture
def secured(tmp_path):
    with testing.Cluster(1, tmp_path / "secured", auth=True) as cluster:
        cluster.start()
        yield cluster


def test_a_trace_needs_the_role_admin_and_is_audited_once(secured):
    node = secured.nodes["n1"]
    writer = directory.add(secured.credentials.parent, "writer", Role.WRITE)
    eventually("the node knows the writer", lambda: "writer gained access" in node.log(), PATIENT_SECONDS)
    environment = os.environ | {"ZRAFT_ENDPOINTS": node.endpoint, "ZRAFT_CREDENTIALS": str(writer)}
    denied = subprocess.run(TRACE, env=environment, capture_output=True, text=True, timeout=PATIENT_SECONDS)
    assert denied.returncode == 1 and mentions(denied.stderr, "admin ... writer") and denied.stderr.count("\n") == 1

    with tracing(secured, "--all", "--credentials", str(secured.credentials), environment=environment) as trace:
        secured.kill_actor(node, "authenticator")
        wait_for_lines(trace, "n1 authenticator -> frontend AccessListUpdate", *[".* Probe"] * 30)
        timeouts = trace.printed.count("is not responding")  # the client may have reconnected after one
    assert 1 <= node.log().count("requested a trace") <= 1 + timeouts
