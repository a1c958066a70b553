"""A follower's frontend forwards requests to the leader's."""

import logging
from collections import Counter
from random import Random

import pytest

from tests.unit.actors import consensus_harness, frontend_harness, transport_harness
from tests.unit.fake_bus import run_batch
from zraft.actors.frontend.forwarder import LINGER_MS, SWEEP_MS
from zraft.flow import limits
from zraft.flow.tunnel import TIMEOUT_MS
from zraft.messages import (
    AccessListUpdate,
    CancelReads,
    ClientRights,
    Endpoints,
    Heartbeat,
    Inbound,
    LeaderChanged,
    Leading,
    Propose,
    Read,
    ReadAt,
    Responses,
    Stalled,
    TermRequest,
    Tunneled,
    TunnelPacket,
)
from zraft.protocol.codec import Query, encode_query
from zraft.protocol.kinds import RequestKind as Kind
from zraft.protocol.kinds import Role
from zraft.protocol.wire.clients import END_WATCH, LEADER_ONLY, WHAT_IS_PENDING, cluster_text, pack_ids
from zraft.protocol.wire.clients import ResponseStatus as Status
from zraft.protocol.wire.peers import EntriesCache, PeerFrame, pack_peer, pack_peer_frame, unpack_peer

HEADING = (0, Kind.CLUSTER, cluster_text(7).encode()), (0, Kind.FORWARD, b"")
A, B = (b"\0con" + name + name * 40 + b"10.0.0.9" for name in (b"a", b"b"))
RETRY = (0, Status.UNKNOWN, b"")


class Pair:
    """Two frontends, which both call themselves n1. The follower knows the leader as n2, and is known to it as n3."""

    def __init__(self, **options):
        self.follower, self.leader = (
            frontend_harness.FrontendHarness(**options),
            frontend_harness.FrontendHarness(**options),
        )
        self.leader.port.is_connected = lambda connection: False  # its own port has no clients
        self.is_cut, self.packets = False, []
        for scene, leader in ((self.follower, "n2"), (self.leader, "n1")):
            scene.say("consensus", Endpoints((), 7), LeaderChanged(leader))
        self.local, self.remote = [], []  # what each frontend has sent to the other actors of its node

    def open(self, client=A):
        self.ask((99, Kind.READ, b"first"), client=client)
        assert [type(message) for message in self.local] == [Read], "nothing waits for a leader that may be dead"
        self.local.clear()
        return self

    def carry(self, scene, sent):
        other, peer = (self.leader, "n3") if scene is self.follower else (self.follower, "n2")
        for _, message in sent:
            if type(message) is not Tunneled:
                (self.local if scene is self.follower else self.remote).append(message)
            elif not self.is_cut:
                self.packets += [message.body] * (scene is self.follower)
                self.carry(other, other.say("transport", Tunneled(peer, message.body)))

    def ask(self, *requests, client=A):
        self.carry(self.follower, self.follower.ask(*HEADING, *requests, client=client))

    def respond(self, body):
        """Respond to all reads that have reached the leader."""
        tokens = [token for message in self.remote if type(message) is Read for token, _ in message.reads]
        self.remote.clear()
        for token in tokens:
            self.carry(self.leader, self.leader.say("applier", Responses(((token, Status.OK, body),))))

    def wait(self, duration_ms):
        for _ in range(duration_ms // 50):
            for scene in (self.follower, self.leader):
                scene.context.clock.now_ms += 50
            for scene in (self.follower, self.leader):
                if scene.actor.wakeup_ms is not None and scene.actor.wakeup_ms <= scene.context.now_ms():
                    scene.wake(scene.context.now_ms())
                    self.carry(scene, scene.context.taken())

    def assert_nothing_is_charged(self):
        """Once the clients have read everything, their responses must not count against any limit of the leader."""
        self.is_cut, self.follower.port.unsent = False, None
        self.wait(1_000)
        assert self.leader.actor.connections.total_unsent_bytes() == 0


@pytest.fixture
def pair():
    pair = Pair().open()
    yield pair
    pair.assert_nothing_is_charged()


def test_the_leader_serves_a_forwarded_request_and_the_follower_the_local_ones(pair):
    pair.ask((1, Kind.READ, b"q"), (2, Kind.TERM, b""), (3, Kind.READ_HERE, b"q"), (4, Kind.PING, b""))
    pair.wait(50)
    assert [type(message) for message in pair.local] == [TermRequest, ReadAt]
    pair.respond(b"value")
    assert pair.follower.answers(A) == [(4, Status.OK, b""), (1, Status.OK, b"value")]
    assert (pair.follower.actor.status()["client_forwarded"], pair.leader.actor.status()["client_tunneled"]) == (1, 1)


def test_the_leader_says_which_forwarded_requests_are_pending(pair):
    pair.leader.say("consensus", Leading(pair.leader.context.now_ms() + 500))
    pair.ask((1, Kind.READ, b"q"))
    pair.ask((2, Kind.READ, b"q"), client=B)
    pair.ask((3, Kind.PING, WHAT_IS_PENDING))
    pair.wait(50)
    assert pair.follower.answers(A) == [(3, Status.OK, pack_ids([1]))]


def test_the_end_of_a_watch_reaches_both_nodes(pair):
    pair.ask((1, Kind.FEED, b"q"))
    pair.carry(pair.follower, pair.follower.ask((2, Kind.FEED_ANY, encode_query(Query.WATCH, 0, b"", None)), client=A))
    pair.ask(*((0, Kind.PING, END_WATCH + each.to_bytes(8)) for each in (1, 2)))
    pair.wait(50)
    for node in (pair.leader, pair.follower):
        assert [each.is_wanted for each in node.actor.pending.by_token.values() if each.kind.is_watch] == [False]


def test_a_request_is_forwarded_only_on_demand_and_in_its_own_cluster(pair):
    pair.carry(pair.follower, pair.follower.ask(HEADING[0], (1, Kind.WRITE, b"c")))
    assert [type(message) for message in pair.local] == [Propose]
    pair.carry(
        pair.follower, pair.follower.ask((0, Kind.CLUSTER, b"other"), HEADING[1], (2, Kind.READ, b"q"), client=A)
    )
    assert [status for _, status, _ in pair.follower.answers(A)] == [Status.OTHER_CLUSTER]
    assert pair.follower.actor.status()["client_forwarded"] == 0


def test_a_forwarded_request_is_not_forwarded_again(pair):
    pair.leader.say("consensus", LeaderChanged("n3"))
    pair.ask((0, Kind.FORWARD, b""), (1, Kind.READ, b"q"))
    assert [type(message) for message in pair.remote] == [Read] and not pair.leader.actor.forwarder.uplinks


def test_the_leaders_access_list_and_audit_log_apply_to_the_original_client(caplog):
    pair = Pair(auth=True)
    admins = {name * 40: ClientRights(name, Role.ADMIN) for name in "ab"}
    pair.follower.say("authenticator", AccessListUpdate(admins))
    pair.leader.say("authenticator", AccessListUpdate({**admins, "b" * 40: ClientRights("b", Role.READ)}))
    pair.open()
    with caplog.at_level(logging.INFO):
        pair.ask((1, Kind.TRANSFER, b""), client=A)
        pair.ask((1, Kind.TRANSFER, b""), client=B)
    assert len(pair.remote) == 1 and "10.0.0.9 via n3" in caplog.text
    assert [status for _, status, _ in pair.follower.answers(B)] == [Status.FORBIDDEN]

    pair.follower.say("authenticator", AccessListUpdate({}))
    pair.wait(1_000)
    assert RETRY in pair.follower.answers(A) and not pair.leader.actor.connections.forwarded
    pair.ask((2, Kind.READ, b"q"))
    assert [status for _, status, _ in pair.follower.answers(A)] == [Status.FORBIDDEN]


def test_clients_retry_after_a_leader_change_but_still_get_late_responses(pair):
    pair.ask((1, Kind.READ, b"q"))
    pair.follower.say("consensus", LeaderChanged(""))
    assert pair.follower.answers(A) == [RETRY]
    pair.respond(b"late")
    assert pair.follower.answers(A) == [(1, Status.OK, b"late")]
    pair.wait(LINGER_MS + TIMEOUT_MS + 2_000)
    assert (pair.follower.actor.wakeup_ms, pair.leader.actor.wakeup_ms, pair.follower.answers(A)) == (None, None, [])


def test_a_restarted_leader_accepts_no_old_packet(pair):
    """forwarded-once"""
    pair.ask((1, Kind.WRITE, b"command"))
    assert len(pair.remote) == 1
    pair.leader = frontend_harness.FrontendHarness(incarnation=2)
    pair.leader.context.rng.seed("another incarnation")
    pair.leader.say("consensus", Endpoints((), 7))
    for body in pair.packets[:]:
        pair.carry(pair.leader, pair.leader.say("transport", Tunneled("n3", body)))
    assert len(pair.remote) == 1 and pair.follower.answers(A) == [RETRY]


@pytest.mark.parametrize("lost", ["client", "follower"])
def test_the_leader_frees_what_a_lost_connection_held(pair, lost):
    pair.ask((1, Kind.WATCH, b"q"))
    pair.wait(500)
    pair.follower.port.gone, pair.is_cut = ({A}, False) if lost == "client" else (set(), True)
    pair.wait(1_500 if lost == "client" else TIMEOUT_MS + 1_000)
    assert type(pair.remote[-1]) is CancelReads and not pair.leader.actor.connections.forwarded
    assert pair.follower.answers(A) == [RETRY]


@pytest.mark.slow
def test_the_leader_holds_back_responses_for_a_slow_reader_only(pair):
    pair.follower.port.unsent = Counter()
    pair.ask(*[(number, Kind.READ, b"q") for number in range(1, 31)])
    pair.wait(50)
    pair.respond(bytes(limits.MIB))
    pair.wait(500)
    assert 0 < len(pair.follower.answers(A)) < 15 and not pair.remote
    pair.ask((1, Kind.READ, b"q"), client=B)
    pair.wait(50)
    pair.respond(bytes(100_000))
    assert len(pair.follower.answers(B)) == 1

    pair.follower.port.unsent.clear()
    pair.wait(200)
    assert [type(message) for message in pair.remote][:1] == [Read], "the waiting reads run again"


@pytest.mark.parametrize("seed", range(4))
def test_clients_that_read_slowly_or_disconnect_leave_nothing_behind(pair, seed):
    """The fixtures check that every counter and table returns to empty."""
    rng, port, clients = Random(seed), pair.follower.port, [A, B]
    port.unsent = Counter()
    for number in range(1, 60):
        client = rng.choice(clients)
        pair.is_cut = rng.random() < 0.1
        pair.ask((number, Kind.READ, b"q"), client=client)
        pair.wait(50)
        pair.respond(bytes(rng.choice([10, 5_000, 50_000])))
        port.unsent[client] = rng.randint(0, port.unsent[client])
        if rng.random() < 0.1:
            port.gone.add(client)
            clients[clients.index(client)] = b"\0%03d" % number + client[4:]
    pair.assert_nothing_is_charged()
    assert pair.leader.actor.status()["client_tunneled"] <= len(clients)
    assert {*pair.follower.actor.forwarder.uplinks["n2"].undelivered} <= {*clients}


def test_a_follower_queues_a_limited_amount_for_each_client(pair):
    pair.is_cut = True
    for number in range(1, 11):
        pair.ask((number, Kind.WRITE, bytes(limits.MIB)))
    pair.ask((1, Kind.WRITE, bytes(limits.MIB)), client=B)
    assert [response[:2] for response in pair.follower.answers(A)] == [(10, Status.BUSY)]
    assert pair.follower.answers(B) == []


def test_a_node_reports_when_it_leads_to_the_clients_that_are_still_connected():
    scene = Pair().follower
    for client in (A, B):
        scene.ask((1, Kind.PING, LEADER_ONLY), (2, Kind.STATUS, LEADER_ONLY), client=client)
        assert scene.answers(client) == [(2, Status.NOT_LEADER, b"")]
    scene.port.gone.add(B)
    scene.actor.drop_abandoned(scene.context.now_ms())
    scene.say("consensus", Leading(scene.context.now_ms() + 500), LeaderChanged("n1"))
    scene.ask((3, Kind.PING, LEADER_ONLY), client=A)
    assert scene.answers(A) == [(1, Status.OK, LEADER_ONLY), (3, Status.OK, LEADER_ONLY)] and not scene.answers(B)
    scene.restarted("consensus")
    scene.ask((4, Kind.PING, LEADER_ONLY), client=A)
    assert not scene.answers(A)


@pytest.mark.parametrize(("sender", "store_id", "is_member"), [("n2", 22, True), ("n2", 23, False), ("n7", 22, False)])
def test_only_members_use_tunnels(sender, store_id, is_member):
    scene, body = (
        transport_harness.TransportHarness(),
        pack_peer(TunnelPacket(1, 0, True, 0, 0, False, b""), EntriesCache()),
    )
    frame = PeerFrame(transport_harness.CLUSTER, sender, store_id, "tcp://there", "n1", 0, (body,))
    assert scene.frames(pack_peer_frame(frame)) == [("frontend", Tunneled(sender, body))] * is_member
    run_batch(scene.actor, ("frontend", Tunneled(sender, body)))
    assert scene.port.bulky == [True] * (sender == "n2")


def test_consensus_announces_a_live_leader_and_its_version():
    def announced():
        return [each for each in scene.context.taken_for("frontend") if type(each) is LeaderChanged]

    scene = consensus_harness.ConsensusHarness(recovered=consensus_harness.stored(3))
    scene.tick()
    heartbeat = ("n2", 0, 0, (pack_peer(Heartbeat(4, 0, 1), EntriesCache()),))
    scene.say("transport", Inbound((heartbeat,)))
    scene.tick()
    assert announced() == [LeaderChanged("n2")]
    scene.restarted("frontend")
    scene.tick()
    assert announced() == [LeaderChanged("n2")]
    scene.raft.removed_at = 3
    scene.tick()
    assert announced() == [LeaderChanged("")]


def test_a_response_that_was_cut_off_does_not_stay_on_the_follower(pair):
    """It would use memory for as long as the tunnel is open, and corrupt the connection's next response."""
    pair.ask((1, Kind.READ, b"q"))
    pair.wait(50)
    ((token, _),) = pair.remote.pop().reads
    first_pieces = pair.leader.say("applier", Responses(((token, Status.OK, bytes(limits.MIB)),)))
    pair.follower.port.gone.add(A)
    pair.follower.context.clock.now_ms += SWEEP_MS
    pair.carry(pair.leader, first_pieces)
    pair.wait(500)
    assert pair.follower.answers(A) == [RETRY]

    pair.follower.port.gone.clear()
    pair.ask((2, Kind.READ, b"q"))
    pair.wait(50)
    pair.respond(b"value")
    assert pair.follower.answers(A) == [(2, Status.OK, b"value")]


def test_a_stalled_leader_does_not_attract_the_clients_of_its_successor():
    scene = Pair().leader
    scene.say("consensus", Leading(scene.context.now_ms() + 500))
    scene.say("supervisor", Stalled(("consensus",)))
    scene.ask((1, Kind.PING, LEADER_ONLY), client=A)
    scene.say("supervisor", Stalled(("consensus",)))
    assert not scene.answers(A)
    scene.say("supervisor", Stalled(()))
    assert scene.answers(A) == [(1, Status.OK, LEADER_ONLY)]


@pytest.mark.parametrize("receiver", ["leader", "follower"])
@pytest.mark.parametrize("data", [b"\xc1", b"\x91\x01"], ids=["not msgpack", "not items"])
def test_a_corrupt_packet_closes_its_tunnel(pair, receiver, data, caplog):
    pair.ask((1, Kind.READ, b"q"))
    scene, peer = (pair.leader, "n3") if receiver == "leader" else (pair.follower, "n2")
    tunnel = (
        scene.actor.connections.tunnels[peer] if receiver == "leader" else scene.actor.forwarder.uplinks[peer].tunnel
    )
    packet = TunnelPacket(tunnel.opener_id, tunnel.acceptor_id, receiver == "leader", tunnel._received, 0, False, data)
    scene.say("transport", Tunneled(peer, pack_peer(packet, EntriesCache())))
    pair.wait(1_000)
    assert "closed the tunnel" in caplog.text and pair.follower.answers(A) == [RETRY]


@pytest.mark.parametrize("body", [b"\xc1", pack_peer(Heartbeat(4, 0, 1), EntriesCache())], ids=["corrupt", "heartbeat"])
def test_a_message_that_is_not_a_packet_is_dropped(pair, body):
    assert pair.leader.say("transport", Tunneled("n3", body)) == []
    pair.ask((1, Kind.READ, b"q"))
    assert [type(message) for message in pair.remote] == [Read]


def test_the_tunnel_of_a_restarted_follower_replaces_its_old_one(pair):
    pair.ask((1, Kind.WATCH, b"q"))
    assert pair.leader.actor.status()["client_tunneled"] == 1
    ((_, accepted),) = pair.leader.say(
        "transport", Tunneled("n3", pack_peer(TunnelPacket(5, 0, True, 0, 0, False, b""), EntriesCache()))
    )
    assert (unpack_peer(accepted.body).opener_id, pair.leader.actor.status()["client_tunneled"]) == (5, 0)
