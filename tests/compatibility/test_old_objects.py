"""Replicated objects open as an older release has left them. That is 0.3.0, unless a test names another."""

from contextlib import contextmanager

import pytest

from tests.compatibility import replicas
from tests.compatibility.released import CURRENT_CODE, cli, writers_since
from tests.compatibility.replicas import gallery_programs, open_in
from zraft.local.cluster import eventually

pair = replicas.pair


@pytest.fixture(scope="module")
def programs(releases, request):
    with gallery_programs(releases[getattr(request, "param", "0.3.0")]) as programs:
        yield programs


@contextmanager
def checkpointer_without(program, method):
    """Make a method of the program's checkpointer do nothing."""
    checkpointer = "import_module('zraft.recipes.replicated.runtime.checkpoints').Checkpointer"
    patch = f"import_module('unittest.mock').patch.object({checkpointer}, {method!r}, return_value=None)"
    program(f"(idle := {patch}) and 0")
    program("idle.start() and 0")
    try:
        yield
    finally:
        program("idle.stop()")


def assert_opens_with(program, cls, state):
    """Check that the object opens with this state: first as it was left, then from the program's own checkpoint."""
    for _ in range(2):
        open_in(program, cls)
        found = program("replica.call.show(), replica.checkpoint(), replica.error, replica.close()")
        assert found == [state, None, None, None]


def test_exceptions_and_extended_results_have_the_same_hash(pair):
    old, new = pair
    open_in(old)
    assert old("g.error_of(replica.call.pop), g.error_of(replica.call.distinct)") == ["IndexError", "TypeError"]
    old("replica.call.add(1), replica.close()")
    open_in(new)
    assert new("replica.call.distinct(), replica.call.add(2), replica.error") == ["{1}", 2, None]


@pytest.mark.parametrize("programs", writers_since("0.3.0"), indirect=True)
def test_unchanged_code_opens_an_unverified_tail(pair):
    old, new = pair
    assert old("g.run_and_die(lambda: Replicated(client, name, g.Gallery).call.add('a'))") == 0
    open_in(new)
    assert new("replica.call.read(), replica.close()")[0] == ["['a']", []]


def test_an_object_whose_checkpoints_failed_opens_whole_and_is_trimmed(pair):
    old, new = pair
    open_in(old)
    old("[replica.call.frame(name) for name in 'abcdefghij'], replica.close()")
    assert open_in(new) >= 10
    assert new("replica.checkpoint(), replica.call.read()")[1] == ["[]", list("abcdefghij")]
    assert new("len(client.range(name + '/live/log/'))") == 0


@pytest.mark.parametrize("argument", ["1_800_000_000 * 10**9", "nested"])
def test_an_object_that_a_bad_argument_has_stopped_opens_again(pair, argument):
    old, new = pair
    open_in(old)
    old("replica.call.add('a'), (nested := import_module('functools').reduce(lambda v, _: [v], range(1022), [])) and 0")
    if old(f"g.error_of(replica.call.add_day, {argument})") != "ResultLost":
        pytest.skip("this platform or msgpack rejects the argument")
    open_in(new)
    assert new("replica.call.add('b')") == 2


def test_an_object_with_a_bytearray_opens(pair):
    old, new = pair
    open_in(old, "Buffered")
    old("replica.call.extend(b'ab'), replica.close()")
    open_in(new, "Buffered")
    assert new("replica.call.extend(b'c'), replica.checkpoint()") == [3, None]


@pytest.mark.parametrize(
    ("cls", "calls", "state"),
    [
        pytest.param("Chunks", "replica.call.add((0, b''), 'a')", "['a']", id="a shifted call"),
        pytest.param("Chunks", "replica.call.save(b'')", "[(0, b'')]", id="in a result and a checksum"),
        pytest.param(
            "Chunks",
            "replica.call.save(b''), replica.checkpoint(), g.error_of(replica.call.save, b'a')",
            "()",
            id="lost in a checkpoint",
        ),
        pytest.param(
            "InheritingChunks",
            "replica.call.save(b''), replica.checkpoint(), g.error_of(replica.call.save, b'a')",
            "()",
            id="lost in an inherited snapshot",
        ),
        pytest.param("StartedChunks", "g.error_of(replica.call.save, b'a')", "()", id="lost from the start"),
    ],
)
@pytest.mark.parametrize("programs", ["0.9.0"], indirect=True)
def test_an_object_with_a_look_alike_of_the_tuple_mark_opens_as_it_was_left(pair, cls, calls, state):
    old, new = pair
    open_in(old, cls)
    assert old(f"({calls},) and replica.call.show()") == state
    old("replica.close()")
    assert_opens_with(new, cls, state)


@pytest.mark.parametrize(
    ("disabled", "position"),
    [pytest.param("has_work", 1, id="before the switch"), pytest.param("_write", 2, id="before the checkpoint")],
)
@pytest.mark.parametrize("programs", ["0.9.0"], indirect=True)
def test_an_inherited_snapshot_keeps_a_look_alike_that_is_still_in_the_log(pair, disabled, position):
    """In the background, 0.9.0 switches formats and publishes a lossy checkpoint. Stop it before either step."""
    old, new = pair
    with checkpointer_without(old, disabled):
        open_in(old, "InheritingChunks")
        old("replica.call.save(b'')")
        eventually("0.9.0 has written its entries", lambda: old("replica.position") == position)
        old("replica.close()")
    assert_opens_with(new, "InheritingChunks", "[(0, b'')]")


@pytest.mark.parametrize("programs", ["0.9.0"], indirect=True)
def test_an_object_opens_whose_lossy_checkpoint_was_never_published(pair, tmp_path):
    old, new = pair
    dump = tmp_path / "dump"
    with checkpointer_without(old, "_write"):
        open_in(old, "Chunks")
        old("replica.call.save(b''), [replica.call.add(number) for number in range(4)], replica.close()")
    assert new("len(client.range(name + '/live/log/'))") == 5
    endpoints, name = new("client.status()[0]['endpoint'], name")
    cli(CURRENT_CODE, "-e", endpoints, "objects", "dump", name, dump)
    new(f"import_module('zraft.testing.determinism').check(g.Chunks, [], dump={str(dump)!r})")
    open_in(new, "Chunks")
    assert new("replica.call.show(), replica.checkpoint(), replica.error") == ["(0, 1, 2, 3)", None, None]


@pytest.mark.parametrize("programs", ["0.16.0"], indirect=True)
@pytest.mark.parametrize(("changes", "kind"), [(3, "frozendict"), (4, "dict")])
def test_an_object_whose_frozendict_lost_its_type_opens_as_it_was_left(pair, changes, kind):
    old, new = pair
    open_in(old, "Limits")
    old(f"[replica.call.change(number) for number in range({changes})] and replica.close()")
    assert_opens_with(new, "Limits", [kind, changes - 1, changes])


@pytest.mark.parametrize("programs", ["0.16.0"], indirect=True)
def test_a_log_continues_from_an_unpublished_checkpoint_in_which_a_frozendict_lost_its_type(pair):
    old, new = pair
    with checkpointer_without(old, "has_work"):
        open_in(old, "Limits")
        old("[replica.call.change(number) for number in range(5)] and replica.close()")
    open_in(new, "Limits")
    assert new("replica.call.show(), replica.close()")[0] == ["frozendict", 4, 5]
