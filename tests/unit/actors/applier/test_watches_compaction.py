"""A follower may apply a compaction together with the writes before it, which its watchers must not notice."""

import pytest

from tests.unit.client.machine_session import MachineSession
from zraft.actors.applier.watches import Watches
from zraft.client import requests
from zraft.protocol.codec import ResultCode, decode_result
from zraft.protocol.query_schema import WatchDetails


@pytest.mark.parametrize("key", [b"k", b"unwatched"])
def test_only_a_request_that_waited_before_a_compaction_outlives_it(key):
    session, watches = MachineSession(), Watches()
    machine = session.machine
    query = requests.watch(machine.revision, b"k", b"l", details=WatchDetails()).body
    watches.add([(1, query)])
    assert not watches.respond(machine, 0)

    revisions = [session.write(requests.set_key(key, "v"))[1] for _ in range(3)]
    assert session.write(requests.compact_history(revisions[-1]))[0] == ResultCode.OK
    watches.add([(2, query)])
    results = {token: decode_result(body) for token, _, body in watches.respond(machine, 0)}
    assert (results[1][0], results[2][0]) == (ResultCode.OK, ResultCode.FORGOTTEN)
    _, changes, revision = results[1]
    assert [change[2] for change in changes] == (revisions if key == b"k" else [])
    assert revision == revisions[-1]
