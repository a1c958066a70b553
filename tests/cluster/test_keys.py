"""A cluster with keys, as plain ZeroMQ sockets find it: nothing gets in that should not.

The sockets are not those of zraft's client, so that a bug in the client cannot hide one in the nodes.
"""

import json
import re
import socket
import time
from contextlib import suppress

import msgpack
import pytest
import zmq

from zraft.auth import directory as keys
from zraft.auth.files import read_client_key, read_cluster_key
from zraft.auth.roles import Role
from zraft.local.cluster import eventually
from zraft.net.curve import ClientSecurity, new_pair
from zraft.statemachine.codec import Query, encode_query
from zraft.testing import Cluster
from zraft.wire import ReplyStatus, RequestKind

SECONDS = 5.0
SHUT_OUT_SECONDS = 1.0
"""How long a test waits to see that nothing comes. A handshake on this machine takes milliseconds."""
FOLLOW_SECONDS = 2.0
"""How soon a node follows a change of its file `clients`."""

NODES = 3


@pytest.fixture(scope="module")
def running(tmp_path_factory):
    with Cluster(NODES, tmp_path_factory.mktemp("keys") / "cluster", with_keys=True) as cluster:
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


class Keys:
    """Adds and removes clients of the cluster, and connects them."""

    def __init__(self, cluster):
        self.folder = cluster.folder / "keys"
        self.cluster = cluster
        self.context = zmq.Context()
        self.sockets = []

    def add(self, name, role=Role.WRITE):
        """Returns the key of a new client, once all nodes let it in."""
        path = keys.add(self.folder, name, role)
        fingerprint = keys.read_clients(self.folder).fingerprint()
        self.wait(fingerprint)
        return read_client_key(path)

    def remove(self, name):
        keys.remove(self.folder, name)

    def wait(self, fingerprint):
        def follow():
            reports = self.cluster.statuses().values()
            return len(reports) == NODES and {report["access"]["fingerprint"] for report in reports} == {fingerprint}

        eventually("all nodes follow the file", follow, FOLLOW_SECONDS + SECONDS)

    def connect(self, endpoint, security):
        """A socket with this key, which may be none."""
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
def people(cluster):
    made = Keys(cluster)
    yield made
    made.close()


def send(dealer, kind, body=b""):
    """A socket whose connection was refused takes nothing, and would wait for ever."""
    with suppress(zmq.Again):
        dealer.send(msgpack.packb([1, [[1, int(kind), body]]]), zmq.NOBLOCK)


def ask(dealer, kind, body=b"", seconds=SECONDS):
    """(status, body) of the answer; None: there was none."""
    send(dealer, kind, body)
    return answer(dealer, seconds)


def answer(dealer, seconds=SECONDS):
    if not dealer.poll(int(seconds * 1000)):
        return None
    _, _, [[_, status, body]] = msgpack.unpackb(dealer.recv())
    return ReplyStatus(status), body


def known(cluster):
    return read_client_key(cluster.key)


@pytest.mark.essential
def test_only_a_known_key_gets_in(cluster, people):
    admin = known(cluster)
    stranger = ClientSecurity(new_pair(), admin.cluster)
    leader = cluster.leader()
    assert ask(people.connect(leader.endpoint, admin), RequestKind.PING) == (ReplyStatus.OK, b"")
    before = leader_status(cluster)
    shut_out = [
        people.connect(leader.endpoint, None),
        people.connect(leader.endpoint, stranger),
        people.connect(leader.endpoint, ClientSecurity(admin.pair, new_pair().public)),
        people.connect(leader.peer, None),
        people.connect(leader.peer, stranger),
        people.connect(leader.peer, admin),
    ]
    for dealer in shut_out:
        send(dealer, RequestKind.PING)
    time.sleep(SHUT_OUT_SECONDS)
    assert [dealer.poll(0) for dealer in shut_out] == [0] * len(shut_out)
    after = leader_status(cluster)
    assert after["access_refused"] - before["access_refused"] >= 3  # the others do not come as far as that
    assert after["peer_dropped_in"] == before["peer_dropped_in"]
    # Its address is not known if the connection is closed before the node has looked at it.
    told = re.compile("refused a client at (127.0.0.1|an unknown address): it presents no key")
    eventually("the log tells who had no key", lambda: told.search(leader.log()))


def leader_status(cluster):
    return cluster.statuses()[cluster.leader().name]


@pytest.mark.essential
def test_a_removed_key_is_refused_on_its_open_connection_and_where_it_waits(cluster, people):
    key = people.add("leaver")
    leader = cluster.leader()
    idle, watching = people.connect(leader.endpoint, key), people.connect(leader.endpoint, key)
    assert ask(idle, RequestKind.PING)[0] == ReplyStatus.OK
    with cluster.client() as client:
        revision = client.set("watched", "before")
        query = encode_query(Query.WATCH, revision, b"watched", b"watched\0")
        send(watching, RequestKind.WATCH, query)
        assert watching.poll(300) == 0
        people.remove("leaver")
        began = time.monotonic()
        assert answer(watching)[0] == ReplyStatus.FORBIDDEN
        assert time.monotonic() - began < FOLLOW_SECONDS
        client.set("watched", "after")
    status, body = ask(idle, RequestKind.PING)
    assert (status, body) == (ReplyStatus.FORBIDDEN, b"this node does not know the key of this client (any more)")
    assert watching.poll(300) == 0
    assert ask(people.connect(leader.endpoint, key), RequestKind.PING, seconds=SHUT_OUT_SECONDS) is None

    again = people.add("leaver", Role.ADMIN)
    assert ask(idle, RequestKind.PING)[0] == ReplyStatus.FORBIDDEN
    assert ask(people.connect(leader.endpoint, again), RequestKind.PING)[0] == ReplyStatus.OK


def test_while_the_authenticator_is_dead_nobody_new_gets_in_and_open_connections_go_on(cluster, people):
    """It is killed whenever it has something to do, so that it never answers."""
    leader, key = cluster.leader(), known(cluster)
    open_one = people.connect(leader.endpoint, key)
    assert ask(open_one, RequestKind.PING)[0] == ReplyStatus.OK
    fault = json.dumps({"op": "kill-actor", "actor": "authenticator", "boundary": 0}).encode()
    incarnation = leader_status(cluster)["actors"]["authenticator"]["incarnation"]
    assert ask(open_one, RequestKind.CHAOS, fault)[0] == ReplyStatus.OK
    assert ask(open_one, RequestKind.PING)[0] == ReplyStatus.OK
    eventually(
        "it is started again", lambda: leader_status(cluster)["actors"]["authenticator"]["incarnation"] > incarnation
    )
    assert ask(people.connect(leader.endpoint, ClientSecurity(new_pair(), key.cluster)), 6, seconds=0.5) is None
    assert ask(people.connect(leader.endpoint, key), RequestKind.PING)[0] == ReplyStatus.OK
    assert ask(open_one, RequestKind.STATUS)[0] == ReplyStatus.OK


def test_a_killed_frontend_learns_the_roles_again(cluster, people):
    leader, key = cluster.leader(), people.add("reader", Role.READ)
    dealer = people.connect(leader.endpoint, key)
    assert ask(dealer, RequestKind.WRITE, b"x")[0] == ReplyStatus.FORBIDDEN
    cluster.kill_actor(leader.name, "frontend")
    eventually("it serves again", lambda: (ask(dealer, RequestKind.PING, seconds=0.5) or [None])[0] == ReplyStatus.OK)
    assert ask(dealer, RequestKind.WRITE, b"x")[0] == ReplyStatus.FORBIDDEN


def test_json_lines_do_what_the_config_allows(cluster):
    with socket.create_connection(("127.0.0.1", cluster.nodes["n2"].json_port), SECONDS) as connection:
        connection.sendall(b'{"op": "set", "key": "j", "value": "1"}\n')
        assert json.loads(connection.makefile().readline())["ok"]
