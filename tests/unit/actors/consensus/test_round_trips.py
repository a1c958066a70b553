"""The leader measures how long each member takes to answer a heartbeat."""

from tests.unit.actors.consensus_harness import ConsensusHarness, ask
from zraft.actors.consensus.round_trips import MAX_OUTSTANDING
from zraft.messages import Heartbeat, HeartbeatResponse, QuotaNotice, Read, StallNotice
from zraft.raft import Settings


def heartbeat(scene):
    """Tick until the leader sends a heartbeat, and return the matching response."""
    while True:
        scene.tick()
        sent = [message for _, message in scene.to_peers() if type(message) is Heartbeat]
        if sent:
            return HeartbeatResponse(sent[0].term, sent[0].round)


def measured(scene):
    """Return (sample count, total milliseconds) for each peer."""
    reports = scene.actor.status()["round_trips"]
    return {peer: (sum(times["counts"]), times["sum_ms"]) for peer, times in reports.items()}


def test_each_member_is_measured_once_even_after_a_lost_heartbeat():
    scene = ConsensusHarness().lead()
    heartbeat(scene)
    answer = heartbeat(scene)
    scene.clock.now_ms += 3
    scene.peers_say(("n2", answer))
    scene.clock.now_ms += 4
    scene.peers_say(("n2", answer), ("n3", answer))
    assert measured(scene) == {"n2": (1, 3), "n3": (1, 7)}
    assert not scene.actor.phase.round_trips.waiting


def test_a_member_that_is_several_heartbeats_away_is_measured():
    scene = ConsensusHarness().lead()
    sent = []
    for _ in range(10):
        answer = heartbeat(scene)
        sent.append((answer, scene.clock.now_ms))
        scene.peers_say(("n2", answer))
        if len(sent) > 3:
            scene.peers_say(("n3", sent[-4][0]))
    round_trip_ms = sent[3][1] - sent[0][1]
    assert measured(scene) == {"n2": (10, 0), "n3": (7, 7 * round_trip_ms)}


def test_a_silent_member_takes_bounded_memory_and_is_measured_when_it_returns():
    scene = ConsensusHarness().lead()
    for _ in range(MAX_OUTSTANDING + 5):
        scene.peers_say(("n2", heartbeat(scene)))
    assert len(scene.actor.phase.round_trips.waiting["n3"]) == MAX_OUTSTANDING
    scene.peers_say(("n3", heartbeat(scene)))
    assert measured(scene)["n3"] == (1, 0)


def test_a_heartbeat_that_repeats_the_round_of_a_read_measures_nothing():
    scene = ConsensusHarness().lead()
    scene.say("frontend", Read(((1, b"query"),)))
    answer = heartbeat(scene)
    scene.peers_say(("n2", answer), ("n3", answer))
    assert measured(scene) == {}


def test_a_deposed_leader_stops_measuring():
    scene = ConsensusHarness().lead()
    heartbeat(scene)
    assert scene.actor.phase.round_trips.waiting.keys() == {"n2", "n3"}
    for _ in range(2 * Settings().election_timeout_ms[1] // 12):
        scene.tick()
    assert scene.raft.leader is None and not scene.actor.phase.round_trips.waiting


def test_a_removed_member_is_forgotten_even_if_it_answers_late():
    scene = ConsensusHarness().lead()
    for _ in range(20):
        answer = heartbeat(scene)
        scene.peers_say(("n2", answer), ("n3", answer))
    scene.peers_say(("n3", StallNotice("monitor")), ("n3", QuotaNotice(1 << 30)))
    phase = scene.actor.phase
    tables = phase.reachability.heard_ms, phase.stalls.notices, phase.quotas.announced
    assert all("n3" in table for table in (measured(scene), *tables))
    late = heartbeat(scene)
    scene.commit_all()  # the configuration that records the quota
    ask(scene, {"op": "remove", "id": "n3"})
    for _ in range(5):
        scene.tick(1)
        scene.commit_all()
    scene.peers_say(("n3", late))
    assert "n3" not in repr(scene.actor.status())
    assert not any("n3" in table for table in tables)
    assert measured(scene)["n2"][0] == 20
