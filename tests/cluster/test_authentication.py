"""Authentication and authorization on a real cluster.

The tests use plain ZeroMQ sockets, so that a bug in zraft's client cannot hide one in the nodes.
"""

import json
import re
import socket
import time
from contextlib import suppress
from urllib.request import urlopen

import msgpack
import pytest
import zmq

from tests.patience import PATIENT_SECONDS
from tests.unit.cli.programs import run_cli
from tests.wording import mentions
from zraft.auth import directory as auth_directory
from zraft.auth.files import read_cluster_key, read_credentials
from zraft.local.cluster import eventually
from zraft.net.curve import ClientSecurity, new_pair
from zraft.protocol.codec import Query, encode_query
from zraft.protocol.kinds import RequestKind, Role
from zraft.protocol.wire.clients import ResponseStatus
from zraft.testing import Cluster

SECONDS = 5.0
NO_RESPONSE_SECONDS = 1.0
"""How long to wait to confirm that no response arrives. A local handshake takes milliseconds."""
RELOAD_SECONDS = 2.0
"""How long a node may take to reload its access list."""

NODES = 3


@pytest.fixture(scope="module")
def running(tmp_path_factory):
    with Cluster(NODES, tmp_path_factory.mktemp("keys") / "cluster", auth=True) as cluster:
        cluster.start()
        yield cluster
        complaints = cluster.complaints()
        logs = "".join(node.log() for node in cluster.nodes.values())
    assert not complaints
    assert read_cluster_key(cluster.folder / "keys" / "cluster.key").secret not in logs


@pytest.fixture
def cluster(running):
    running.heal()
    running.leader()
    return running


class Clients:
    """Edits the access list and opens raw connections."""

    def __init__(self, cluster):
        self.folder = cluster.folder / "keys"
        self.cluster = cluster
        self.context = zmq.Context()
        self.sockets = []

    def add(self, name, role=Role.WRITE):
        """Add a client, wait until all nodes accept it, and return its credentials."""
        path = auth_directory.add(self.folder, name, role)
        fingerprint = auth_directory.read_clients(self.folder).fingerprint()
        self.wait(fingerprint)
        return read_credentials(path)

    def remove(self, name):
        auth_directory.remove(self.folder, name)

    def wait(self, fingerprint):
        def follow():
            reports = self.cluster.statuses().values()
            return len(reports) == NODES and {report["access"]["fingerprint"] for report in reports} == {fingerprint}

        eventually("all nodes have reloaded the access list", follow, RELOAD_SECONDS + SECONDS)

    def connect(self, endpoint, security):
        """Return a socket that connects with the credentials `security`, which may be None."""
        dealer = self.context.socket(zmq.DEALER)
        dealer.linger = 0
        if security is not None:
            security.apply(dealer)
        dealer.connect(endpoint)
        self.sockets.append(dealer)
        return dealer

    def close(self):
        self.context.destroy(linger=0)


@pytest.fixture
def clients(cluster):
    made = Clients(cluster)
    yield made
    made.close()


def send(dealer, kind, body=b""):
    """Send without blocking, because a socket whose handshake was rejected would block forever."""
    with suppress(zmq.Again):
        dealer.send(msgpack.packb([1, [[1, int(kind), body]]]), zmq.NOBLOCK)


def ask(dealer, kind, body=b"", seconds=PATIENT_SECONDS):
    """Send a request and return the response as (status, body), or None on timeout."""
    send(dealer, kind, body)
    return answer(dealer, seconds)


def answer(dealer, seconds=PATIENT_SECONDS):
    if not dealer.poll(int(seconds * 1000)):
        return None
    _, _, [[_, status, body]] = msgpack.unpackb(dealer.recv())
    return ResponseStatus(status), body


def admin_credentials(cluster):
    return read_credentials(cluster.credentials)


@pytest.mark.essential
def test_only_known_credentials_are_accepted(cluster, clients):
    admin = admin_credentials(cluster)
    stranger = ClientSecurity(new_pair(), admin.cluster)
    leader = cluster.leader()
    assert ask(clients.connect(leader.endpoint, admin), RequestKind.PING) == (ResponseStatus.OK, b"")

    def status():
        return eventually("the node responds", lambda: cluster.statuses([leader]).get(leader.name))

    before = status()
    rejected = [
        clients.connect(leader.endpoint, None),
        clients.connect(leader.endpoint, stranger),
        clients.connect(leader.endpoint, ClientSecurity(admin.pair, new_pair().public)),
        clients.connect(leader.peer, None),
        clients.connect(leader.peer, stranger),
        clients.connect(leader.peer, admin),
    ]
    for dealer in rejected:
        send(dealer, RequestKind.PING)
    # The other three fail earlier in the handshake.
    eventually("three are refused", lambda: status()["access_refused"] - before["access_refused"] >= 3)
    time.sleep(NO_RESPONSE_SECONDS)
    assert [dealer.poll(0) for dealer in rejected] == [0] * len(rejected)
    assert status()["peer_dropped_in"] == before["peer_dropped_in"]
    # Its address is not known if the connection is closed before the node has looked at it.
    pattern = re.compile("refused a client at (127.0.0.1|an unknown address): its credentials are missing")
    eventually("the log tells who had no key", lambda: pattern.search(leader.log()))


def leader_status(cluster):
    return cluster.statuses()[cluster.leader().name]


def test_revoked_credentials_are_rejected_on_open_connections_and_watches(cluster, clients):
    credentials = clients.add("leaver")
    leader = cluster.leader()
    idle, watching = clients.connect(leader.endpoint, credentials), clients.connect(leader.endpoint, credentials)
    assert ask(idle, RequestKind.PING)[0] == ResponseStatus.OK
    with cluster.client() as client:
        revision = client.set("watched", "before")
        query = encode_query(Query.WATCH, revision, b"watched", b"watched\0")
        send(watching, RequestKind.WATCH, query)
        assert watching.poll(300) == 0
        clients.remove("leaver")
        began = time.monotonic()
        assert answer(watching)[0] == ResponseStatus.FORBIDDEN
        assert time.monotonic() - began < RELOAD_SECONDS
        client.set("watched", "after")
    status, body = ask(idle, RequestKind.PING)
    assert status == ResponseStatus.FORBIDDEN and mentions(body.decode(), "credentials ... not in ... access list")
    assert watching.poll(300) == 0
    assert ask(clients.connect(leader.endpoint, credentials), RequestKind.PING, seconds=NO_RESPONSE_SECONDS) is None

    again = clients.add("leaver", Role.ADMIN)
    assert ask(idle, RequestKind.PING)[0] == ResponseStatus.FORBIDDEN
    assert ask(clients.connect(leader.endpoint, again), RequestKind.PING)[0] == ResponseStatus.OK


def test_an_authenticator_crash_keeps_connections_open_and_admits_no_unknown_client(cluster, clients):
    leader, credentials = cluster.leader(), admin_credentials(cluster)
    open_one = clients.connect(leader.endpoint, credentials)
    assert ask(open_one, RequestKind.PING)[0] == ResponseStatus.OK
    fault = json.dumps({"op": "kill-actor", "actor": "authenticator", "boundary": 0}).encode()
    incarnation = leader_status(cluster)["actors"]["authenticator"]["incarnation"]
    assert ask(open_one, RequestKind.CHAOS, fault)[0] == ResponseStatus.OK
    assert ask(open_one, RequestKind.PING)[0] == ResponseStatus.OK
    eventually(
        "it is started again", lambda: leader_status(cluster)["actors"]["authenticator"]["incarnation"] > incarnation
    )
    assert (
        ask(clients.connect(leader.endpoint, ClientSecurity(new_pair(), credentials.cluster)), 6, seconds=0.5) is None
    )
    assert ask(clients.connect(leader.endpoint, credentials), RequestKind.PING)[0] == ResponseStatus.OK
    assert ask(open_one, RequestKind.STATUS)[0] == ResponseStatus.OK


def test_roles_are_enforced_after_a_frontend_crash(cluster, clients):
    leader, credentials = cluster.leader(), clients.add("reader", Role.READ)
    dealer = clients.connect(leader.endpoint, credentials)
    assert ask(dealer, RequestKind.WRITE, b"x")[0] == ResponseStatus.FORBIDDEN
    cluster.kill_actor(leader.name, "frontend")
    eventually(
        "it serves again", lambda: (ask(dealer, RequestKind.PING, seconds=0.5) or [None])[0] == ResponseStatus.OK
    )
    assert ask(dealer, RequestKind.WRITE, b"x")[0] == ResponseStatus.FORBIDDEN


def test_an_unreadable_access_list_is_a_problem_until_it_is_readable_again(cluster):
    def is_reported():
        with urlopen(cluster.nodes["n1"].config["http"].replace("tcp", "http") + "/metrics", timeout=30) as response:
            return re.search(rb'zraft_problem\{.*"access_list_invalid".*\} 1', response.read())

    path = cluster.folder / "keys/clients"
    kept = path.rename(path.with_name("kept"))
    path.mkdir()  # unlike a mode, this stops root too
    try:
        eventually("the problem is reported", is_reported)
    finally:
        path.rmdir()
        kept.rename(path)
    eventually("the problem has cleared", lambda: not is_reported())


def test_the_json_port_has_the_configured_role(cluster):
    with socket.create_connection(("127.0.0.1", cluster.nodes["n2"].json_port), SECONDS) as connection:
        connection.sendall(b'{"op": "set", "key": "j", "value": "1"}\n')
        assert json.loads(connection.makefile().readline())["ok"]


def test_an_authentication_error_does_not_advise_a_stale_read(cluster, tmp_path):
    auth_directory.create(tmp_path)
    for credentials, cause in (("", "requires authentication"), (tmp_path / "admin.key", "another cluster's")):
        result = run_cli("-e", cluster.endpoints[0], "--credentials", credentials, "--timeout", 2, "get", "k")
        assert result.exit_code == 3 and cause in result.stderr and "--stale" not in result.stderr
