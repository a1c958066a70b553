"""Consensus actors with snapshots and compacted logs."""

from tests.unit.actors.consensus_harness import (
    ConsensusHarness,
    members,
    stored,
)
from zraft.messages import (
    AppendResponse,
    Entry,
    EntryKind,
    Heartbeat,
    Recovered,
    SnapshotSaved,
)
from zraft.protocol.wire.peers import pack_entries
from zraft.raft import Membership, Settings

CONFIG = Membership(9, members(3)).encode()
SHORT = Settings(snapshot_keep=2)


def saved(index, source="", older=0, term=3):
    return SnapshotSaved(source, index, term, CONFIG, 1_000, older)


def log(base, last, term=4):
    """Return a recovered log that starts after `base`. All entries have term 3."""
    tail = ()
    if last > base:
        run = [Entry(3, 0, EntryKind.COMMAND, b"%d" % index) for index in range(base + 1, last + 1)]
        tail = ((base + 1, len(run), 3, pack_entries(run), False),)
    runs = ((base + 1, 3),) if tail else ()
    return Recovered((term, None), (base, 3), last, runs, (), tail, 9, 77)


def follower(last=5):
    """Return a follower of n2 in term 5 that has applied its whole log."""
    scene = ConsensusHarness(recovered=stored(last), applied=last)
    scene.tick()
    scene.peers_say(("n2", Heartbeat(5, last, 0)))
    scene.sync()
    scene.taken()
    return scene


def install(scene, index):
    scene.say("snapshot_writer", saved(index, "n2"))


def leader_with_compacted_log():
    """Return the leader of term 5, whose log starts after index 80. n2 is up to date and n3 is empty."""
    scene = ConsensusHarness(recovered=log(80, 120), applied=100, snapshot=saved(100, older=90), settings=SHORT)
    scene.elect("n2")
    scene.peers_say(("n2", AppendResponse(5, True, 121, 0, 0)))
    scene.apply()
    scene.taken()
    scene.peers_say(("n3", AppendResponse(5, False, 120, 0, 1)))
    return scene
