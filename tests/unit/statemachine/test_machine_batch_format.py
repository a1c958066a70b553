"""The encoding of batches and their results, including malformed input."""

import msgpack
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.sampling import examples, sampled
from tests.unit.statemachine.batch_driver import Pair, send
from tests.unit.statemachine.driver import Driver
from zraft.protocol.codec import (
    MAX_BATCH_COMMANDS,
    CodecError,
    Op,
    ResultCode,
    batch_results,
    decode_command,
    decode_result,
    encode_result,
    encode_revisions,
    pack_batch,
)

MAX_UINT64 = 2**64 - 1


def test_batch_encoding_matches_the_format():
    data = pack_batch(9, 3, 1, [(Op.SET, b"k", b"v"), (Op.DELETE, b"k")])
    assert msgpack.unpackb(data) == [9, 3, 1, 6, [[3, b"k", b"v"], [4, b"k"]]]
    assert decode_command(data) == (9, 3, 1, 6, (((3, b"k", b"v"), (4, b"k")),))
    assert MAX_BATCH_COMMANDS == 256


# ---- malformed batches --- ---------------------------------------------------------------------------------------

VALID = [3, b"k", b"v"]
MALFORMED = {
    "no argument": [],
    "two arguments": [[VALID], [VALID]],
    "empty": [[]],
    "not an array": [b"k"],
    "none": [None],
    "a map": [{}],
    "a command that is not an array": [[VALID, 3]],
    "a command of bytes": [[b"\x03kv"]],
    "a command that is a map": [[{}, VALID]],
    "an empty command": [[VALID, []]],
    "a command without an integer": [[[b"k", b"v"]]],
    "a command with true": [[VALID, [True, b"k", b"v"]]],
    "a command with a float": [[[3.0, b"k", b"v"]]],
    "a command with a float before one without": [[[3.0, b"k", b"v"], VALID]],
    "a command with a float after one without": [[VALID, [3.0, b"k", b"v"]]],
    "a command that begins with an array": [[VALID, [[3], b"k", b"v"]]],
    "a command that begins with a map": [[VALID, [{}, b"k", b"v"]]],
    "a command that begins with an array of a map": [[[[{}], b"k", b"v"]]],
    "OPEN_SESSION": [[VALID, [1]]],
    "CLOSE_SESSION": [[VALID, [2]]],
    "a batch": [[VALID, [6, [VALID]]]],
    "an unknown command": [[VALID, [7, b"k"]]],
    "a negative command": [[[-3, b"k", b"v"]]],
    "too many commands": [[VALID] * (MAX_BATCH_COMMANDS + 1)],
}


def assert_rejected(driver, data):
    """Assert that `data` yields an error result, changes no state, and does not affect the next entry."""
    session = driver.open()
    driver.set(session, 1, b"k", b"before")
    before = driver.machine.state_hash
    code, text = driver.raw(data)
    assert code == ResultCode.BAD_COMMAND
    assert text
    assert "\n" not in text
    assert driver.machine.state_hash == before
    assert driver.set(session, 2, b"k", b"v") == (0, 2)
    assert driver.machine.last_applied == 4
    assert driver.replayed().state_hash == driver.machine.state_hash


@pytest.mark.parametrize("name", MALFORMED)
def test_malformed_batch_is_rejected_without_effect(driver, name):
    assert_rejected(driver, msgpack.packb([1, 2, 0, int(Op.BATCH), *MALFORMED[name]]))


@pytest.mark.parametrize("count", [2, 5, MAX_BATCH_COMMANDS])
def test_batch_with_overflowing_sequence_numbers_is_rejected(driver, count):
    assert_rejected(driver, pack_batch(1, MAX_UINT64 - count + 2, 0, [(Op.SET, b"k", b"v")] * count))


def test_batch_of_maximum_size_is_accepted(driver):
    session = driver.open()
    for first, op in ((1, (Op.SET, b"k", b"v")), (1001, (Op.DELETE, b"absent"))):
        assert len(send(driver, session, first, 0, *[op] * MAX_BATCH_COMMANDS)) == MAX_BATCH_COMMANDS
    assert driver.machine.revision == MAX_BATCH_COMMANDS
    answers = send(
        driver, session, MAX_UINT64 - MAX_BATCH_COMMANDS + 1, 0, *[(Op.SET, b"k", b"v")] * MAX_BATCH_COMMANDS
    )
    assert answers[-1] == (0, 2 * MAX_BATCH_COMMANDS), "the largest sequence number is usable"


scalars = st.none() | st.booleans() | st.integers(-1, 8) | st.binary(max_size=2) | st.text(max_size=2) | st.floats()
anything = st.recursive(scalars | st.just({}), lambda inner: st.lists(inner, max_size=3), max_leaves=4)
nearly_commands = st.lists(st.integers(3, 5) | st.sampled_from([3.0, 4.0, True]), min_size=1, max_size=1).flatmap(
    lambda op: st.lists(st.binary(max_size=2) | anything, max_size=3).map(lambda arguments: [*op, *arguments])
)


@pytest.mark.thorough
@given(st.lists(st.lists(nearly_commands | anything, max_size=3), max_size=4))
@settings(max_examples=examples(150))
def test_arbitrary_batch_is_rejected_or_has_one_result_per_command(batches):
    driver = Driver()
    session = driver.open()
    for first, commands in enumerate(batches):
        code, answers = driver.raw(msgpack.packb([session, 10 * first + 1, 0, int(Op.BATCH), commands]))
        if code == ResultCode.OK:
            assert len(answers) == len(commands)
            assert all(type(command) is list and type(command[0]) is int for command in commands)
        else:
            assert code == ResultCode.BAD_COMMAND
    assert driver.machine.last_applied == 1 + len(batches)
    assert driver.replayed().state_hash == driver.machine.state_hash


# ---- results -----------------------------------------------------------------------------------------------------

BOUNDARIES = [1, 127, 128, 255, 256, 65_535, 65_536, 2**32 - 1, 2**32]


@pytest.mark.slow
@pytest.mark.parametrize("boundary", BOUNDARIES)
@pytest.mark.parametrize("count", sampled([1, 2, 3, MAX_BATCH_COMMANDS], [3]))
def test_encode_revisions_matches_encode_result(boundary, count):
    for first in {
        *range(max(1, boundary - 300), boundary + 301, 37),
        *range(max(1, boundary - count - 2), boundary + 3),
    }:
        expected = [encode_result(ResultCode.OK, revision) for revision in range(first, first + count)]
        assert encode_revisions(first, count) == expected, first


@pytest.mark.parametrize("boundary", BOUNDARIES)
def test_batch_results_are_correct_across_integer_width_boundaries(boundary):
    pair = Pair()
    session = pair.open()
    for each in (pair.batched, pair.single):
        each.machine._store.revision = max(0, boundary - 5)
    pair.send(session, 1, 0, [(Op.SET, b"k%d" % at, b"v") for at in range(10)])


def test_batch_result_is_split_by_command():
    one, two = encode_result(ResultCode.OK, 7), encode_result(ResultCode.ALREADY_ANSWERED)
    result = decode_result(encode_result(ResultCode.OK, [one, two]))
    assert list(batch_results(result, 2)) == [one, two]
    assert list(batch_results((0, (one,)), 1)) == [one]


@pytest.mark.parametrize(
    ("values", "count", "message"),
    [
        ([], 1, "expected the results of 1 commands"),
        ([7], 1, "expected the results of 1 commands"),
        ([None], 2, "expected the results of 2 commands"),
        ([b"\x91\x00"], 2, "expected the results of 2 commands"),
        ([[]], 1, "expected the results of 1 commands"),
        ([[b"", b""]], 1, "expected the results of 1 commands"),
        ([[b""]], 2, "expected the results of 2 commands"),
        ([[b"", None]], 2, "each result in a batch must be bytes"),
        ([["", ""]], 2, "each result in a batch must be bytes"),
        ([[0, [0]]], 2, "each result in a batch must be bytes"),
    ],
)
def test_malformed_batch_result_raises_a_clear_error(values, count, message):
    with pytest.raises(CodecError, match=message):
        batch_results(decode_result(encode_result(ResultCode.OK, *values)), count)
