"""Every online command of zraft-cli works, and tells the truth, however little of the cluster its addresses reach."""

import shlex

import click
import pytest
from click.testing import CliRunner

from tests.cluster.hidden import Hidden
from tests.unit.recipes.journal import Journal
from tests.wording import mentions
from zraft.cli import main
from zraft.local.ports import PortReservation
from zraft.recipes import Queue, Replicated
from zraft.testing import Cluster

OFFLINE = {"completion", "inspect", "recover", "restore", "salvage", "set-aside"}
OFFLINE |= {f"auth {name}" for name in ("add", "init", "list", "new", "remove", "renew", "retire", "rotate")}
OFFLINE |= {"auth set-password", "auth remove-password"}

ONE, DEAD, TUNNEL, TUNNEL_TO_LEADER = "one address", "dead address", "tunnel", "tunnel to the leader"
TUNNELS = (TUNNEL, TUNNEL_TO_LEADER)

# A command, its arguments, its exit status, and facts in its output. `via` is the node at the address, and `other` is
# a follower at none. The last column has the status and the facts for the routes on which they differ.
COMMANDS = [
    ("auth old-keys", "{keys}", 0, "OLD KEY", dict.fromkeys(TUNNELS, (3, "{other} ... did not respond"))),
    ("backup", "{folder}/backup", 0, "the state of {via}", {}),
    ("cas", "key 1 2", 0, "", {}),
    ("delete", "key", 0, "", {}),
    ("elect", "office -- true", 0, "", {}),
    ("export", "key", 0, '"key"', {}),
    ("finalize-upgrade", "", 0, "feature level", dict.fromkeys(TUNNELS, (0, "could not check ... {other}"))),
    ("get", "key", 0, "1", {}),
    (
        "health",
        "",
        0,
        "all is well: ... {other}",
        {DEAD: (1, "{dead} is not the address of a member")}
        | dict.fromkeys(TUNNELS, (0, "all is well: ... {via} ... note: {other} is not responding ... reaches it")),
    ),
    ("health", "--can-stop {via}", 0, "can be stopped", dict.fromkeys(TUNNELS, (1, "{other} is not responding"))),
    ("import", "{folder}/keys.jsonl", 0, "", {}),
    ("increment", "key", 0, "2", {}),
    ("leader transfer", "{other}", 0, "{other} leads", {}),
    ("lease grant", "60", 0, "", {}),
    ("lease list", "", 0, "{lease}", {}),
    ("lease renew", "{lease}", 0, "", {}),
    ("lease revoke", "{lease}", 0, "", {}),
    ("lease show", "{lease}", 0, "60 s", {}),
    ("lock", "door -- true", 0, "", {}),
    ("locks", "", 0, "", {}),
    ("members list", "", 0, "n1 ... n2 ... n3", {}),
    ("members set", "n1,n2,n3", 1, "already has this membership", {}),
    ("objects checkpoint", "{object}", 0, "checkpoint is at", {}),
    ("objects dump", "{object} {folder}/new.dump", 0, "saved", {}),
    ("objects list", "", 0, "{object}", {}),
    ("objects load", "{object}-copy {folder}/dump", 0, "loaded", {}),
    ("objects recover", "{object} tests.unit.recipes.journal:Journal", 0, "recovered", {}),
    ("objects show", "{object}", 0, "version", {}),
    ("queues cancel", "{queue}/dead {job}", 0, "canceled 1 job", {}),
    ("queues list", "{queue}", 0, "{queue} 0 0 0 1", {}),
    ("queues purge", "{queue} --state dead --yes", 0, "purged 1 dead letter", {}),
    ("queues requeue", "{queue} --all", 0, "requeued 1 dead letter", {}),
    ("queues show", "{queue} --state dead", 0, "dead ... job", {}),
    ("quota list", "", 0, "limited/", {}),
    ("quota remove", "limited/", 0, "", {}),
    ("quota set", "limited/ 2MB", 0, "", {}),
    ("range", "key", 0, "key ... 1", {}),
    ("set", "key 3", 0, "", {}),
    ("snapshot", "", 0, "{via}", {}),
    ("snapshot", "{other}", 0, "{other}", dict.fromkeys(TUNNELS, (3, "{other} is not responding"))),
    ("status", "", 0, "{via}", {}),
    ("top", "--times 1 --every 10ms", 0, "leader {leader}", {}),
    ("txn", "{folder}/txn.json", 0, "", {}),
    ("usage", "", 0, "", {}),
    ("watch", "key --since {before} --count 1", 0, "key", {}),
]

# These depend on each other, so they run in this order.
MEMBERSHIP = [
    ("members add", "{new} --learner --peer {peer} --client {client}", 0, "{new} is a learner"),
    ("members move", "{new} --peer {peer} --client {client}", 1, "{new} already has these addresses"),
    ("members promote", "{new}", 0, "{new} is a voting member"),
    ("members replace", "{new}", 1, "{new} ... nothing to replace"),
    ("members remove", "{new}", 0, "{new} is no longer a member"),
]


@pytest.fixture(scope="module")
def started(tmp_path_factory):
    """Return a function that returns the shared cluster of a class, and starts it on first use."""
    clusters = {}

    def get(kind):
        if kind not in clusters:
            clusters[kind] = kind(folder=tmp_path_factory.mktemp("cluster"), auth=True)
            clusters[kind].start()
        return clusters[kind]

    yield get
    for cluster in clusters.values():
        cluster.close()


@pytest.fixture(scope="module")
def dead():
    ports = PortReservation()
    yield f"tcp://127.0.0.1:{ports.take()}"
    ports.close()


class Route:
    """Runs commands with the addresses of one route. `facts` fills the placeholders in the tables."""

    def __init__(self, name, cluster, dead):
        self.name, self.cluster = name, cluster
        cluster.wait_converged()
        leader, (follower, other) = cluster.leader(), cluster.followers()
        via = leader if name == TUNNEL_TO_LEADER else follower
        self.endpoints = [dead, via.endpoint] if name == DEAD else [via.endpoint]
        self.facts = {"via": via.name, "other": other.name, "leader": leader.name, "dead": dead}
        self.facts["keys"] = cluster.credentials.parent

    def run(self, command, arguments=""):
        options = ["-e", ",".join(self.endpoints), "--timeout", "30"]
        words = [*options, *command.split(), *shlex.split(arguments.format(**self.facts))]
        environment = {"ZRAFT_CREDENTIALS": str(self.cluster.credentials)}
        return CliRunner().invoke(main.cli, words, env=environment, prog_name=main.PROGRAM, catch_exceptions=False)

    def check(self, command, arguments, status, words):
        result = self.run(command, arguments)
        output = " ".join(result.output.split())
        assert result.exit_code == status, output
        assert not words or mentions(output, words.format(**self.facts)), output
        assert f"{self.facts['via']} is not responding" not in output

    def prepare(self, folder, command):
        """Create the keys and files that the commands expect."""
        (folder / "keys.jsonl").write_text('{"key": "imported", "value": "1"}\n')
        (folder / "txn.json").write_text('{"then": [{"get": "key"}]}')
        with self.cluster.client(timeout=30) as client:
            self.facts |= {"folder": folder, "before": client.revision(), "lease": client.grant_lease(60).id}
            client.set("key", "1")
            client.set_quota("limited/", 1_000_000)
            self.facts["object"] = name = f"journal-{self.facts['before']}"
            self.facts["queue"] = f"queue-{self.facts['before']}"
            if command.startswith("queues"):
                self.facts["job"] = Queue(client, self.facts["queue"]).dead_letters.put("job")
            if command.startswith("objects"):
                Replicated(client, name, Journal).close()
        if command == "objects load":
            self.check("objects dump", "{object} {folder}/dump", 0, "saved")


@pytest.fixture(params=[ONE, DEAD, *TUNNELS])
def route(request, started, dead):
    return Route(request.param, started(Hidden if request.param in TUNNELS else Cluster), dead)


def commands_in(group, path=()):
    context = click.Context(group)
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        if isinstance(command, click.Group):
            yield from commands_in(command, (*path, name))
        else:
            yield " ".join((*path, name))


@pytest.mark.essential
def test_the_tables_have_every_online_command():
    commands = set(commands_in(main.cli))
    assert {row[0] for row in (*COMMANDS, *MEMBERSHIP)} == commands - OFFLINE


@pytest.mark.sample
@pytest.mark.parametrize(
    ("command", "arguments", "status", "words", "exceptions"),
    COMMANDS,
    ids=[f"{command} {arguments}".strip() for command, arguments, *_ in COMMANDS],
)
def test_a_command_on_a_healthy_cluster(route, tmp_path, command, arguments, status, words, exceptions):
    route.prepare(tmp_path, command)
    route.check(command, arguments, *exceptions.get(route.name, (status, words)))


@pytest.mark.sample(2)
def test_membership_changes(route):
    new = route.cluster.start_joining(f"n{len(route.cluster.nodes) + 1}")
    route.facts |= {"new": new.name, "peer": new.peer, "client": new.endpoint}
    try:
        for row in MEMBERSHIP:
            route.check(*row)
    finally:
        new.kill()


@pytest.mark.parametrize("route", [ONE, DEAD], indirect=True)
def test_no_verdict_overlooks_a_stopped_member(route):
    stopped = route.cluster.nodes[route.facts["other"]]
    stopped.kill()
    try:
        route.check("health", "", int(route.name == DEAD), "{other} is not responding")
        route.check("health", "--can-stop {via}", 1, "{other} is not responding")
        route.check("auth old-keys", "{keys}", 3, "{other} ... did not respond")
        route.check("finalize-upgrade", "", 0, "could not check ... {other}")
    finally:
        stopped.start()
        route.cluster.wait_following(stopped)
