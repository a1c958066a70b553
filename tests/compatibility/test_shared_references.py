"""0.14.0 shares an object until its state holds a mutable object twice. Then that release stops."""

import pytest

from tests.compatibility.released import CURRENT_CODE, Cluster, interpreter
from zraft.local.cluster import eventually

SOURCE = """
import logging
from dataclasses import dataclass, field
from zraft.recipes import command, query

logging.disable()

@dataclass
class Orders:
    by_id: dict = field(default_factory=dict)
    ledger: list = field(default_factory=list)
    tags: dict = field(default_factory=dict)

    @command
    def add(self, number, is_shared):
        self.by_id[number] = order = {"is_paid": False}
        self.ledger.append(order if is_shared else dict(order))

    @command
    def pay(self, number):
        self.by_id[number]["is_paid"] = True

    @command
    def tag(self, number, tags):
        self.tags[number] = sorted(tags)

    @query
    def unpaid(self):
        return sum(not order["is_paid"] for order in self.ledger)

@dataclass
class Seen:
    names: set[str] = field(default_factory=set)

    @command
    def add(self, names: set[str]):
        self.names |= names
        return len(self.names)
"""


@pytest.fixture(scope="module")
def programs(releases, tmp_path_factory):
    (folder := tmp_path_factory.mktemp("application")).joinpath("orders.py").write_text(SOURCE)
    with Cluster(CURRENT_CODE, nodes=1) as cluster:
        cluster.start()
        with interpreter(releases["0.14.0"], cluster) as old, interpreter(CURRENT_CODE, cluster) as new:
            for program in (old, new):
                program(f"import_module('sys').path.append({str(folder)!r}), (app := import_module('orders')).__name__")
            yield old, new


@pytest.fixture
def pair(programs, request):
    for program in programs:
        program(f"(name := {request.node.name!r})")
    yield programs
    for program in programs:
        program("replica.close()")


def open_in(program, checkpoint_every=1000, cls="Orders"):
    program(f"(replica := Replicated(client, name, app.{cls}, checkpoint_every={checkpoint_every})).position")


def error_of(program):
    return program("replica.error and type(replica.error).__name__")


def assert_only_the_old_replica_stops(old, new):
    eventually("the old replica stops", lambda: error_of(old))
    assert error_of(old) in ("ReplicaFailed", "VersionMismatch")
    assert (new("client.get(name + '/live/diverged')"), error_of(new)) == ("0", None)


@pytest.mark.parametrize("creator", [0, 1])
def test_both_versions_share_an_object_without_shared_references(pair, creator):
    for program in pair[:: -1 if creator else 1]:
        open_in(program, checkpoint_every=3)
    for number in range(10):
        pair[number % 2](f"replica.call.add({number}, False)")
        if number % 3 == 0:
            pair[number % 2]("replica.checkpoint(), replica.close()")
            open_in(pair[number % 2])
    assert [(program("replica.call.unpaid()"), error_of(program)) for program in pair] == [(10, None)] * 2


@pytest.mark.parametrize("checkpoint_every", [1, 1000], ids=["at a checkpoint", "at a checksum"])
@pytest.mark.parametrize("caller", [0, 1], ids=["old caller", "new caller"])
def test_the_old_replica_stops_at_a_shared_reference(pair, caller, checkpoint_every):
    old, new = pair
    for program in pair:
        open_in(program, checkpoint_every)
    # Otherwise it may publish a split checkpoint first, as in the next test.
    writer = "replica._running().checkpointer"
    old(f"setattr({writer}, '_write', lambda _: {writer}._reader.sleep(1))")
    pair[caller]("replica.call.add(1, True)")
    assert_only_the_old_replica_stops(old, new)
    new("replica.checkpoint(), replica.close()")
    open_in(new)
    assert new("replica.call.pay(1), replica.call.unpaid()") == [None, 0]


def test_a_new_replica_follows_a_split_checkpoint_that_is_published_first(pair):
    old, new = pair
    for program in pair:
        open_in(program, checkpoint_every=1)
    writer = "replica._running().checkpointer"
    new(f"setattr({writer}, '_extend', lambda: {writer}._reader.sleep(0.1))")
    old("replica.call.add(1, True), replica.checkpoint(), replica.call.pay(1)")
    assert [(program("replica.call.unpaid()"), error_of(program)) for program in pair] == [(1, None)] * 2
    new("replica.call.add(2, True), replica.call.pay(2)")
    assert_only_the_old_replica_stops(old, new)
    assert new("replica.call.unpaid()") == 1


@pytest.mark.parametrize("is_published", [False, True])
def test_a_log_and_a_checksum_after_a_split_checkpoint_open(pair, is_published):
    old, new = pair
    open_in(old, checkpoint_every=4)
    if not is_published:
        old("setattr(replica._running().checkpointer, '_write', import_module('unittest.mock').AsyncMock())")
    old("[replica.call.add(number, True) for number in range(5)], replica.call.pay(0)")
    assert old("replica.call.unpaid(), replica.close()") == [5, None]
    open_in(new)
    assert new("replica.call.unpaid(), replica.checkpoint(), replica.call.pay(4)") == [5, None, None]
    assert (new("replica.call.unpaid()"), error_of(new)) == (4, None)


def test_an_object_with_sets_that_the_old_release_has_created_works_in_both(pair):
    for number, program in enumerate(pair, 1):
        open_in(program, cls="Seen")
        assert program(f"replica.call.add({{'a', 'b{number}'}}), replica.checkpoint()") == [number + 1, None]
    assert list(map(error_of, pair)) == [None, None]


def test_the_old_release_may_pass_a_set_to_an_object_that_refuses_them(pair):
    old, new = pair
    for program in (new, old):
        open_in(program)
    old("replica.call.tag(1, {'a', 'b'}), replica.checkpoint()")
    assert (new("replica.call.unpaid()"), error_of(new)) == (0, None)
