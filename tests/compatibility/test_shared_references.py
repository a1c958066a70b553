"""A state that holds a mutable object twice: beside 0.15.0, and as 0.14.0 stored it, in copies.

0.15.0 is the last release that creates objects in the basic format.
"""

from contextlib import ExitStack

import pytest

from tests.compatibility.released import CURRENT_CODE, Cluster, interpreter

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
        return set(tags)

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
def interpreters(releases, tmp_path_factory):
    (folder := tmp_path_factory.mktemp("application")).joinpath("orders.py").write_text(SOURCE)
    with Cluster(CURRENT_CODE, nodes=1) as cluster, ExitStack() as exits:
        cluster.start()
        codes = (releases["0.14.0"], releases["0.15.0"], CURRENT_CODE)
        started = [exits.enter_context(interpreter(code, cluster)) for code in codes]
        for program in started:
            program(f"import_module('sys').path.append({str(folder)!r}), (app := import_module('orders')).__name__")
        yield started


@pytest.fixture
def programs(interpreters, request):
    """Programs of 0.14.0, 0.15.0 and this version, in which `name` is unique to the test."""
    for program in interpreters:
        program(f"(name := {request.node.name!r}), (replica := None)")
    yield interpreters
    for program in interpreters:
        program("replica is None or replica.close()")


def open_in(program, checkpoint_every=1000, cls="Orders"):
    program(f"(replica := Replicated(client, name, app.{cls}, checkpoint_every={checkpoint_every})).position")


def error_of(program):
    return program("replica.error and type(replica.error).__name__")


# ---- beside 0.15.0 -------------------------------------------------------------------------------------------------


@pytest.mark.sample
@pytest.mark.parametrize("checkpoint_every", [1, 3, 1000])
@pytest.mark.parametrize("caller", [0, 1], ids=["previous calls first", "current calls first"])
@pytest.mark.parametrize("creator", [0, 1], ids=["previous creates", "current creates"])
def test_both_releases_keep_shared_objects(programs, creator, caller, checkpoint_every):
    pair = programs[1:]
    for program in pair[:: -1 if creator else 1]:
        open_in(program, checkpoint_every)
    for number in range(4):
        pair[(caller + number) % 2](f"replica.call.add({number}, True)")
    for number, program in enumerate(pair):
        program("replica.checkpoint(), replica.close()")
        open_in(program)
        program(f"replica.call.pay({number})")
    assert [(program("replica.call.unpaid()"), error_of(program)) for program in pair] == [(2, None)] * 2


@pytest.mark.parametrize("checkpoint_every", [2, 1000], ids=["from a checkpoint", "from the log"])
def test_a_new_object_opens_after_a_rollback(programs, checkpoint_every):
    _, previous, new = programs
    open_in(new, checkpoint_every)
    new("[replica.call.add(number, True) for number in range(3)], replica.close()")
    open_in(previous)
    assert previous("replica.call.pay(0), replica.checkpoint(), replica.call.pay(1), replica.call.unpaid()")[-1] == 1
    previous("replica.close()")
    open_in(new)
    assert (new("replica.call.pay(2), replica.call.unpaid()"), error_of(new)) == ([None, 0], None)


def test_both_releases_agree_on_extended_results_of_a_new_object(programs):
    pair = programs[:0:-1]
    for program in pair:
        open_in(program)
    for number in range(4):
        assert pair[number % 2](f"len(replica.call.tag({number}, list('abcdefgh')))") == 8
    assert [(program("replica.checkpoint()"), error_of(program)) for program in pair] == [(None, None)] * 2


# ---- stored by 0.14.0 ----------------------------------------------------------------------------------------------


@pytest.mark.parametrize("is_published", [False, True])
def test_a_log_and_a_checksum_after_a_split_checkpoint_open(programs, is_published):
    old, previous, new = programs
    open_in(old, checkpoint_every=4)
    if not is_published:
        old("setattr(replica._running().checkpointer, '_write', import_module('unittest.mock').AsyncMock())")
    old("[replica.call.add(number, True) for number in range(5)], replica.call.pay(0)")
    assert old("replica.call.unpaid(), replica.close()") == [5, None]
    open_in(new)
    open_in(previous)
    assert new("replica.call.unpaid(), replica.checkpoint(), replica.call.pay(4)") == [5, None, None]
    assert [(program("replica.call.unpaid()"), error_of(program)) for program in (previous, new)] == [(4, None)] * 2


def test_an_object_with_sets_works_in_each_later_release(programs):
    for number, program in enumerate(programs, 1):
        open_in(program, cls="Seen")
        assert program(f"replica.call.add({{'a', 'b{number}'}}), replica.checkpoint()") == [number + 1, None]
        assert program("replica.error, replica.close()") == [None, None]


def test_a_logged_call_with_a_set_opens_in_an_object_that_refuses_them(programs):
    old, previous, new = programs
    open_in(previous)
    previous("replica.close()")
    open_in(old)
    old("replica.call.tag(1, {'a', 'b'}), replica.close()")
    open_in(new)
    assert (new("replica.call.unpaid(), replica.checkpoint()"), error_of(new)) == ([0, None], None)
