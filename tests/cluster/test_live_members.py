"""Membership changes on real clusters: under load, when rejected, and their effect on removed nodes."""

import json
import os
import shutil
import signal
import socket
import statistics
import subprocess
import sys
import time
from functools import partial

import pytest

from tests.cluster.cluster import READ, WRITE, eventually
from tests.cluster.probe import Prober, fill
from tests.cluster.recorded_load import RecordedLoad
from tests.patience import PATIENT_SECONDS
from tests.wording import mentions
from zraft import Client, InvalidRequest
from zraft.protocol.wire.clients import ResponseStatus

SETTINGS = {"snapshot": {"entries": 400, "keep": 100}}
NOT_LEADER = ResponseStatus.NOT_LEADER
REFUSED_SECONDS = 5.0
STEP_GAP_SECONDS = 1.0
TRANSFERS = 10
TRANSFER_GAP_SECONDS = 0.1


def has_voters(cluster, *names):
    """Return whether exactly these nodes are voters and no change is in progress."""
    for report in cluster.statuses().values():
        if report["role"] == "leader" and report["change"] is None:
            return {member["id"] for member in report["members"] if member["role"] == "voter"} == set(names)
    return False


def change(cluster, begin, *names):
    """Begin a change, and wait until these are the voters."""
    with Client(cluster.endpoints, timeout=10.0) as client:
        begin(client)
    eventually(f"{', '.join(names)} vote", lambda: has_voters(cluster, *names))


def add(cluster, name, *others):
    node = cluster.nodes[name]
    change(cluster, lambda client: client.add_member(name, node.peer, node.endpoint), *others, name)


def remove(cluster, name, *others):
    change(cluster, lambda client: client.remove_member(name), *others)


# --- growing, shrinking, replacing


class Steps:
    """Makes changes under load, and records the longest time without an acknowledged write in each."""

    def __init__(self, cluster, load):
        self.cluster = cluster
        self.load = load
        self.members = list(cluster.nodes)
        self.gaps = {}

    def step(self, what, begin, members):
        since = time.monotonic()
        change(self.cluster, begin, *members)
        self.load.wait_for(20)
        self.gaps[f"{what}: {len(members)} members"] = self.load.longest_gap_seconds(since)
        self.members = members

    def add(self, name):
        node = self.cluster.start_joining(name)
        begin = partial(Client.add_member, node=name, peer=node.peer, client=node.endpoint)
        self.step(f"add {name}", begin, [*self.members, name])

    def remove(self, name):
        role = "the leader" if self.cluster.leader().name == name else "a follower"
        left = [other for other in self.members if other != name]
        self.step(f"remove {name}, {role}", partial(Client.remove_member, node=name), left)

    def replace_all(self, *names):
        new = [self.cluster.start_joining(name) for name in names]
        nodes = {node.name: {"peer": node.peer, "client": node.endpoint} for node in new}
        self.step("replace all at once", partial(Client.set_members, voters=names, nodes=nodes), list(names))

    def table(self):
        return "\n".join(f"{gap * 1000:5.0f} ms  {what}" for what, gap in self.gaps.items())


def compact_all_logs(cluster):
    """Write until every log is compacted, so that any leader must send a snapshot to a new node."""
    for _ in range(20):
        fill(cluster.endpoints, 1000)
        if all(node.status()["compacted_index"] for node in cluster.nodes.values()):
            return
    raise AssertionError("a log was never compacted")


@pytest.mark.exclusive
def test_every_node_is_replaced_under_load(make_cluster):
    """Replace the initial members one by one, then all three members at once.

    Clients that knew only the initial members keep working. Removed nodes keep running without disrupting the cluster.
    """
    cluster = make_cluster(**SETTINGS)
    initial_nodes = list(cluster.nodes.values())
    compact_all_logs(cluster)
    with RecordedLoad(cluster.endpoints) as load:
        steps = Steps(cluster, load)
        steps.add("n4")
        steps.add("n5")
        steps.remove(cluster.leader().name)
        asleep = next(node for node in cluster.followers() if node in initial_nodes and node.name in steps.members)
        asleep.pause()
        steps.remove(asleep.name)
        asleep.resume()  # it does not know that it was removed
        steps.add("n6")
        (last,) = (node.name for node in initial_nodes if node.name in steps.members)
        if cluster.leader().name != last:
            with Client(cluster.endpoints) as client:
                client.transfer_leadership(last)
            eventually("the last initial node leads", lambda: cluster.leader().name == last)
        steps.remove(last)
        assert steps.members == ["n4", "n5", "n6"]
        for node in initial_nodes:
            eventually(f"{node.name} knows", lambda node=node: node.status()["role"] == "removed")
        steps.replace_all("n7", "n8", "n9")
        term = cluster.leader().status()["term"]
        time.sleep(2.0)  # many election timeouts
        removed = [node for node in cluster.nodes.values() if node.name not in steps.members]
        for node in removed:
            assert node.status()["role"] == "removed"
            assert [node.ask(kind, b"")[0] for kind in (WRITE, READ)] == [NOT_LEADER] * 2
        with Client(removed[-1].endpoint) as client:
            assert client.set("k", "v") > 0, "a removed node redirects clients"
        assert cluster.leader().status()["term"] == term
    print(f"\nlongest time without an acknowledged write\n{steps.table()}\n{load.check(cluster)}")
    assert max(steps.gaps.values()) < STEP_GAP_SECONDS, steps.table()
    assert "loaded the snapshot of the first" in cluster.nodes["n6"].log()
    assert [node.stop() for node in removed] == [0] * len(removed)


# --- rejected changes


def membership(cluster):
    """Return the leader's view of the membership: its log index, the term and the members."""
    report = cluster.leader().status()
    return [
        report["members_index"],
        report["term"],
        *((one["id"], one["role"], one["peer"]) for one in report["members"]),
    ]


def refused(cluster, node, peer, client):
    """Try to add a node, check that this fails promptly and changes nothing, and return the error."""
    before = membership(cluster)
    start = time.monotonic()
    done = cluster.run("zraft-cli", "members", "add", node, "--peer", peer, "--client", client, status=1)
    took = time.monotonic() - start
    assert done.stdout == ""
    assert took < REFUSED_SECONDS, f"{took:.1f} s: {done.stderr}"
    assert membership(cluster) == before
    (line,) = done.stderr.splitlines()
    return line


@pytest.fixture
def free_address():
    """An address at which no program listens."""
    with socket.socket() as holder:
        holder.bind(("127.0.0.1", 0))
        yield f"tcp://127.0.0.1:{holder.getsockname()[1]}"


@pytest.fixture
def n4(cluster):
    """A joining node, which is removed from the cluster and deleted after the test."""
    node = cluster.start_joining("n4")
    yield node
    if "n4" in [name for name, *_ in membership(cluster)[2:]]:
        remove(cluster, "n4", "n1", "n2", "n3")
    node.kill()
    assert not node.complaints()
    del cluster.nodes["n4"]
    shutil.rmtree(node.config["data_dir"])
    node.log_path.unlink()


def wipe(cluster, node):
    """Start the node with an empty disk."""
    node.kill()
    shutil.rmtree(node.config["data_dir"])
    node.start()
    eventually("it waits", lambda: cluster.statuses([node]).get(node.name, {}).get("role") == "joining")


def test_mistyped_names_and_addresses_change_nothing(cluster, n4, free_address):
    n2 = cluster.nodes["n2"]
    assert mentions(refused(cluster, "n4", free_address, n4.endpoint), f"no node ... {free_address}")
    assert mentions(refused(cluster, "n4", n4.peer, n2.endpoint), f"{n2.endpoint} ... n2 ... not n4")
    assert n2.peer in refused(cluster, "n4", n2.peer, n4.endpoint)
    assert n4.endpoint in refused(cluster, "n4", n4.endpoint, n4.endpoint)
    assert "no node answers at" in refused(cluster, "n4", n4.endpoint, n4.peer), "the two were mixed up"
    assert mentions(refused(cluster, "n2", n2.peer, n2.endpoint), "n2 ... already ... voting")
    assert "is n4, not n2" in refused(cluster, "n2", n4.peer, n4.endpoint)
    assert "is n4, not n5" in refused(cluster, "n5", n4.peer, n4.endpoint)
    for mistake in (("remove", "n7"), ("promote", "n2"), ("set", "n1,n7")):
        cluster.run("zraft-cli", "members", *mistake, status=1)
    assert n4.status()["role"] == "joining"


def test_nodes_that_hold_data_are_refused(cluster, n4, make_cluster):
    theirs = cluster.nodes["n2"]
    assert "another cluster" in refused(make_cluster(size=1), "n2", theirs.peer, theirs.endpoint)
    assert theirs.status()["role"] in ("follower", "leader")

    add(cluster, "n4", "n1", "n2", "n3")
    remove(cluster, "n4", "n1", "n2", "n3")
    for _ in range(2):
        assert "it has existing data" in refused(cluster, "n4", n4.peer, n4.endpoint)
        n4.kill()
        n4.start()
        eventually("it answers", lambda: cluster.statuses([n4]))


def test_a_node_that_was_wiped_after_it_was_added_is_refused(cluster, n4):
    """Its votes are lost with its data. When it is removed and added again, it is a new member."""
    add(cluster, "n4", "n1", "n2", "n3")
    wipe(cluster, n4)
    eventually("it says so", lambda: "different data directory" in n4.log())
    assert mentions(n4.log(), "members replace n4")
    with RecordedLoad(cluster.endpoints[:3]) as load:
        report = n4.status()
        assert (report["role"], report["last_index"], report["last_applied"]) == ("joining", 0, 0)
        remove(cluster, "n4", "n1", "n2", "n3")
        add(cluster, "n4", "n1", "n2", "n3")
        load.wait_for(100)
    load.check(cluster)


@pytest.mark.essential
def test_a_node_that_lost_its_disk_is_replaced_under_the_same_name(cluster):
    lost = cluster.followers()[0]
    others = [name for name in cluster.nodes if name != lost.name]
    with RecordedLoad([cluster.nodes[name].endpoint for name in others]) as load:
        lost.kill()
        shutil.rmtree(lost.config["data_dir"])
        lost.start()
        eventually("it waits", lambda: cluster.statuses([lost]).get(lost.name, {}).get("role") == "joining")
        eventually("it says so", lambda: mentions(lost.log(), f"is empty ... members replace {lost.name}"))
        assert lost.status()["last_index"] == 0
        cluster.run("zraft-cli", f"--timeout={PATIENT_SECONDS}", "members", "replace", lost.name)
        roles = {member["id"]: member["role"] for member in cluster.leader().status()["members"]}
        assert roles == dict.fromkeys(cluster.nodes, "voter")
        load.wait_for(50)
    load.check(cluster)


# --- leadership transfer


@pytest.mark.exclusive
def test_leadership_is_transferred_under_load(cluster):
    """The longest time without an acknowledged write is under 100 ms (the median of 10 transfers).

    A leader aborts the transfer if its successor does not catch up within an election timeout. That is unavoidable
    when a disk stalls for longer, so aborted transfers count toward the median too.
    """
    fill(cluster.endpoints, 1000)
    gaps, refusals = [], 0
    with Client(cluster.endpoints) as client, Prober(cluster.endpoints) as prober:
        for _ in range(TRANSFERS):
            before = cluster.leader().name
            since = time.monotonic()
            try:
                client.transfer_leadership()
                is_done = True
            except InvalidRequest as error:
                assert mentions(str(error), "not take over ... remains ... leader")
                is_done = False
                refusals += 1
            prober.wait_steady()
            gaps.append(prober.longest_gap_seconds(since))
            assert (cluster.leader().name != before) is is_done
    assert refusals <= 2, f"{refusals} of {TRANSFERS} were aborted"
    ordered = ", ".join(f"{gap * 1000:.0f}" for gap in sorted(gaps))
    print(f"\nlongest pause of writes while leadership is transferred, ms: {ordered}")
    assert statistics.median(gaps) < TRANSFER_GAP_SECONDS, ordered


# --- the command line


def on_a_terminal(cluster, *arguments, interrupt_at=b""):
    """Run zraft-cli with stderr on a terminal, and return (status, stdout, stderr).

    Ctrl-C is sent when `interrupt_at` appears.
    """
    master, slave = os.openpty()
    command = [sys.executable, "-m", "zraft.cli.main", *arguments]
    process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=slave, env=cluster.environment)
    os.close(slave)
    shown = b""
    while True:
        try:
            shown += os.read(master, 4096)
        except OSError:  # the program has ended
            break
        if interrupt_at and interrupt_at in shown:
            interrupt_at = b""
            process.send_signal(signal.SIGINT)
    os.close(master)
    stdout, _ = process.communicate(timeout=30)
    return process.returncode, stdout.decode(), shown.decode()


def test_members_commands_show_progress_and_can_be_interrupted(cluster, n4):
    fill(cluster.endpoints, 4000)
    listed = cluster.run("zraft-cli", "-e", cluster.endpoints[0], "members", "list")
    assert [line.split("\t")[:2] for line in listed.stdout.splitlines()][0] == ["ID", "ROLE"]
    assert "n4" not in listed.stdout

    cluster.slow_disk("n4", 60_000, 60_000)  # keeps the change in progress until it is canceled
    line = ["members", "add", "n4", "--peer", n4.peer, "--client", n4.endpoint]
    status, stdout, stderr = on_a_terminal(cluster, *line, interrupt_at=b"n4 has ")
    assert (status, stdout) == (130, ""), (status, stdout, stderr)
    assert mentions(stderr, "interrupted ... continues ... members list`")
    listed = cluster.run("zraft-cli", "members", "list")
    # The role is "learner" or, because the node is so slow, "learner, silent".
    assert any(row.startswith("n4\tlearner") for row in listed.stdout.splitlines()), listed.stdout
    voters = listed.stderr.partition("target voters: ")[2].strip()
    assert sorted(voters.split(", ")) == ["n1", "n2", "n3", "n4"], listed.stderr
    assert "another change" in cluster.run("zraft-cli", "members", "remove", "n3", status=1).stderr
    assert mentions(cluster.run("zraft-cli", "members", "remove", "n4").stdout, "n4 is no ... member")

    wipe(cluster, n4)
    cluster.slow_disk("n4", 40, 60)
    status, stdout, stderr = on_a_terminal(cluster, *line)
    assert (status, stdout) == (0, "n4 is a voting member\n"), (status, stdout, stderr)
    assert "n4 has " in stderr and " log entries" in stderr
    cluster.heal()
    done, found = n4.ask_json({"op": "set", "key": "json", "value": "v"}, {"op": "get", "key": "json"})
    assert done["ok"] and found["value"] == "v"

    answer = json.loads(cluster.run("zraft-cli", "-o", "json", "members", "remove", "n4").stdout)
    assert {member["id"] for member in answer["members"]} == {"n1", "n2", "n3"} and answer["index"] > 20
    assert " leads, term " in cluster.run("zraft-cli", "leader", "transfer").stdout
