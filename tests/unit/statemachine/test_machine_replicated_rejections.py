"""Rejected commands must produce the same state in every version, because sessions cache their error messages.

The messages and hashes are pinned to released versions. If a test here fails, revert the change to the message, limit
or check; `zraft/protocol/limits.py` explains why. Never update the expected values.
"""

import itertools
from hashlib import blake2b
from random import Random

import msgpack
import pytest

from tests.unit.statemachine.driver import chunks_of
from tests.unit.statemachine.random_commands import LEASES as RANDOM_LEASES
from tests.unit.statemachine.random_commands import Draw
from zraft.protocol.codec import ResultCode
from zraft.protocol.permissions import Permissions
from zraft.statemachine.write_set import AtomicChanges

SET, DELETE, CAS, BATCH = 3, 4, 5, 6
KEY, VALUE = b"k" * 4096, b"v" * (1 << 20)

KNOWN = "1 (OPEN_SESSION), 2 (CLOSE_SESSION), 3 (SET), 4 (DELETE), 5 (CAS), 6 (BATCH)"
CACHED = [
    ([0], f"unknown command 0; known are {KNOWN}"),
    ([7, b"k"], f"unknown command 7; known are {KNOWN}"),
    ([-1], f"unknown command -1; known are {KNOWN}"),
    ([2**64 - 1], f"unknown command {2**64 - 1}; known are {KNOWN}"),
    ([2, b""], "opening or closing a session takes 0 arguments (none), not 1"),
    ([SET], "set takes 2 arguments (key, value), not 0"),
    ([SET, b"k", b"v", 1], "set takes 2 arguments (key, value), not 3"),
    ([SET, "k", b"v"], "key must be bytes, not str"),
    ([SET, None, None], "key must be bytes, not NoneType"),
    ([SET, b"k", [b"v"]], "value must be bytes, not tuple"),
    ([SET, b"k", 1.5], "value must be bytes, not float"),
    ([SET, KEY + b"k", VALUE + b"v"], "key has 4097 bytes; the limit is 4096"),
    ([SET, KEY, VALUE + b"v"], "value has 1048577 bytes; the limit is 1048576"),
    ([DELETE], "get or delete takes 1 arguments (key), not 0"),
    ([DELETE, 7], "key must be bytes, not int"),
    ([DELETE, KEY + b"k"], "key has 4097 bytes; the limit is 4096"),
    ([CAS, b"k", b"v"], "cas takes 3 arguments (key, expected, new), not 2"),
    ([CAS, True, None, b"v"], "key must be bytes, not bool"),
    ([CAS, KEY + b"k", None, b"v"], "key has 4097 bytes; the limit is 4096"),
    ([CAS, b"k", "v", b"v"], "value must be bytes, not str"),
    ([CAS, b"k", VALUE + b"v", b"v"], "value has 1048577 bytes; the limit is 1048576"),
    ([CAS, b"k", None, None], "value must be bytes, not NoneType"),
    ([CAS, b"k", None, VALUE + b"v"], "value has 1048577 bytes; the limit is 1048576"),
]
"""The fields after [session, number, acknowledged], and the error message that the session caches."""

NOT_CACHED = [
    ([], "a command has at least 4 fields (session, number, acknowledged, op), not 0"),
    ([-1, 1, 0, SET], "session must be an integer from 0 to 18446744073709551615"),
    ([1, True, 0, SET], "number must be an integer from 0 to 18446744073709551615"),
    ([1, 1, -1, SET], "acknowledged must be an integer from 0 to 18446744073709551615"),
    ([1, 1, 0, "3"], "op must be an integer"),
    ([1, 500, 500, SET, b"k", b"v"], "number must be above acknowledged, not 500 with 500 acknowledged"),
    ([1, 1, 0, 1], "opening a session takes session 0, number 0 and acknowledged 0"),
    ([0, 0, 0, 1, b""], "opening or closing a session takes 0 arguments (none), not 1"),
    ([1, 500, 0, BATCH], "a batch takes 1 arguments ([command, ...]), not 0"),
    ([1, 500, 0, BATCH, []], "a batch takes an array of commands, each an array that begins with what it does"),
    ([1, 500, 0, BATCH, [[7, b"k"]]], "a batch takes SET, DELETE and CAS alone"),
    ([1, 2**64 - 1, 0, BATCH, [[DELETE, b"k"]] * 2], "numbers must be at most 18446744073709551615"),
]
"""Commands with an invalid envelope, whose error messages are not cached in any session."""


def apply_rejections(driver, monkeypatch):
    """Apply every kind of rejected command, and commands that are just within the limits."""

    def send(*fields):
        return driver.raw(msgpack.packb(fields))

    first, second = driver.open(), driver.open()
    for number, (fields, text) in enumerate(CACHED, start=1):
        assert send(first, number, 0, *fields) == (2, text)
    for fields, text in NOT_CACHED:
        assert send(*fields) == (2, text)
    assert send(first, 500, 0, BATCH, [[DELETE, b"k"]] * 257)[0] == 2, "too many commands"
    assert send(second, 1, 0, SET, KEY, VALUE) == (0, 1)

    commands = [fields for fields, _ in CACHED if fields[0] in (SET, DELETE, CAS)]
    others = [[CAS, KEY, VALUE, b""], *[[DELETE, b"k"]] * (255 - len(commands))]
    _, answers = send(second, 2, 0, BATCH, commands + others)
    assert [msgpack.unpackb(answer)[0] for answer in answers] == [2] * len(commands) + [0] * len(others)

    with monkeypatch.context() as patch:
        patch.delattr(AtomicChanges, "delete")
        assert send(first, 100, 0, DELETE, b"k") == (2, "the command failed: AttributeError")
    assert send(first, 101, 2, DELETE, b"k")[0] == 0
    assert send(first, 2, 0, DELETE, b"k") == (3,), "already answered"


def test_state_hash_after_rejections_is_pinned(driver, monkeypatch):
    apply_rejections(driver, monkeypatch)
    assert driver.machine.state_hash == "ecc10e61a1cf3994"


@pytest.mark.slow
def test_session_limits_are_pinned(driver):
    session = driver.open()
    for first in range(1, 8192, 256):
        driver.raw(msgpack.packb([session, first, 0, BATCH, [[DELETE, b"k"]] * 256]))
    assert driver.raw(msgpack.packb([session, 8193, 0, DELETE, b"k"])) == (4,), "too many unanswered"
    second = driver.open()
    driver.time_ms += 15 * 60 * 1000 - 1
    for _ in range(9_999):
        last = driver.open()
    assert driver.raw(msgpack.packb([session, 8193, 1, DELETE, b"k"])) == (1,), "the oldest session was evicted"
    driver.time_ms += 1
    assert driver.raw(msgpack.packb([second, 1, 0, DELETE, b"k"])) == (1,), "not used for 15 minutes"
    assert driver.raw(msgpack.packb([last, 1, 0, DELETE, b"k"]))[0] == 0
    assert driver.machine.state_hash == "8b1821d35e068d54"


@pytest.mark.slow
def test_snapshot_bytes_are_pinned(driver, monkeypatch):
    """A follower resumes a snapshot transfer from a new leader, which may run a different version."""
    apply_rejections(driver, monkeypatch)
    session = driver.open()
    for number in range(1, 1000):
        driver.set(session, number, b"%d" % (number % 700), b"%d" % number * 2000, acknowledged=number // 2)
    for number in range(1000, 1010):  # these exceed MAX_WEIGHT, which affects how much history is saved
        driver.set(session, number, b"%d" % number, bytes(200_000), acknowledged=number // 2)
    frozen = driver.machine.freeze()
    hasher = blake2b(digest_size=8)
    while chunk := frozen.next_chunk():
        hasher.update(chunk)
    assert hasher.hexdigest() == "c093330f451f2fa3"


# ---- from feature level 2 on -------------------------------------------------------------------------------------

TRANSACTION, GRANT, RENEW, REVOKE, FORGET = 7, 8, 9, 10, 11
SHAPE = "a transaction takes [comparison, ...], [operation, ...], [operation, ...]"
READS = "a read takes start, end or nil, limit or nil, order, descending, keys_only, [condition, ...]"
LEASES = "a lease is an integer from -9223372036854775808 to 9223372036854775807"
LEVEL_2_CACHED = [
    ([12], "unknown command 12"),
    ([TRANSACTION], SHAPE),
    ([TRANSACTION, [], [], 7], SHAPE),
    ([TRANSACTION, [7], [], []], "a comparison is [start, end or nil, field, operator, operand]"),
    ([TRANSACTION, [[b"a", None, 7, 1, 0]], [], []], "no comparison of field 7 with operator 1"),
    ([TRANSACTION, [[b"a", None, 0, 1, b""]], [], []], "no comparison of field 0 with operator 1"),
    ([TRANSACTION, [[b"a", None, 1, 5, b""]], [], []], "no comparison of field 1 with operator 5"),
    (
        [TRANSACTION, [[b"a", None, 2, 1, b""]], [], []],
        "values are compared with bytes, all other fields with integers",
    ),
    ([TRANSACTION, [[b"k" * 4098, None, 2, 1, 0]], [], []], "range start has 4098 bytes; the limit is 4097"),
    ([TRANSACTION, [], [7], []], "an operation is an array that begins with what it does"),
    ([TRANSACTION, [], [[5]], []], "unknown operation 5 in a transaction"),
    ([TRANSACTION, [], [], [[1, b"k"]]], "a put is [1, key, value, lease, previous]"),
    ([TRANSACTION, [], [[1, b"k", b"", True]], []], "a put is [1, key, value, lease, previous]"),
    ([TRANSACTION, [], [[1, KEY + b"k", b""]], []], "key has 4097 bytes; the limit is 4096"),
    ([TRANSACTION, [], [[1, b"k", b"", 2**63]], []], LEASES),
    ([TRANSACTION, [], [[2, b"k"]], []], "a delete is [2, start, end or nil, previous]"),
    ([TRANSACTION, [], [[3, b"k"]], []], READS),
    ([TRANSACTION, [], [[3, b"k", None, -1]], []], "the limit of a read cannot be negative"),
    ([TRANSACTION, [], [[3, b"k", None, None, 1]], []], "a read cannot be sorted by field 1"),
    ([TRANSACTION, [], [[3, b"k", None, 1, 0, False, False, [7]]], []], "a condition is [field, operator, operand]"),
    (
        [TRANSACTION, [], [[3, b"k", None, 1, 0, False, False, [[2, 1, 1]] * 129]], []],
        "a read has at most 128 conditions",
    ),
    (
        [TRANSACTION, [], [[1, b"k", b""], [2, b"", None]], []],
        "a transaction cannot put a key twice, or put and delete it",
    ),
    ([TRANSACTION, [], [[2, b"", None]] * 129, []], "a transaction has at most 128 elements in a list and 1024 in all"),
    ([GRANT, 1], "a grant takes 2 arguments (lease or 0, ttl_ms), not 1"),
    ([GRANT, 1, 999], "ttl_ms must be an integer from 1000 to 9000000000000"),
    ([GRANT, 2**63, 1000], LEASES),
    ([RENEW, 7], "a renewal takes an array of leases"),
    ([RENEW, [0]], f"{LEASES}, but not 0"),
    ([REVOKE], "revoke takes 1 arguments (lease), not 0"),
    ([FORGET, -1], "revision must be an integer from 0 to 9223372036854775807"),
]


def test_state_hash_after_level_2_rejections_is_pinned(driver):
    """Level 1 rejections keep their messages at level 2, except for the list of known commands."""
    driver.skip(level=2)
    session = driver.open()
    level_1 = [(fields, text) for fields, text in CACHED if "unknown command" not in text]
    for number, (fields, text) in enumerate([*level_1, *LEVEL_2_CACHED], start=1):
        assert driver.raw(msgpack.packb([session, number, 0, *fields])) == (2, text)
    batched = [fields for fields, _ in LEVEL_2_CACHED if fields[0] < 12]
    _, answers = driver.raw(msgpack.packb([session, 100, 0, BATCH, batched]))
    assert {msgpack.unpackb(answer)[0] for answer in answers} == {2}
    assert driver.raw(msgpack.packb([session, 200, 0, BATCH, [[12]]]))[0] == 2
    assert driver.machine.state_hash == "2ef4296ef751dd1d"


@pytest.mark.thorough
def test_state_and_snapshot_after_random_level_2_commands_are_pinned(driver):
    driver.skip(level=2)
    session = driver.open()
    codes = set()
    for number in range(1, 1001):
        draw = Draw(Random(number), 0, driver.machine.revision)
        codes.add(driver.command(session, number, number - 1, *draw.command())[0])
        driver.time_ms += 97
    assert codes == {0, 5, 7, 8, 9}
    frozen = driver.machine.freeze()
    hasher = blake2b(digest_size=8)
    while chunk := frozen.next_chunk():
        hasher.update(chunk)
    assert (driver.machine.state_hash, hasher.hexdigest()) == ("26b84367c49372dc", "7b7a171122d9045d")


@pytest.mark.slow
def test_state_and_snapshot_after_random_level_3_commands_are_pinned(driver):
    """Adds what level 3 introduced: restricted credentials, a quota, leases that end with their keys, larger values."""
    driver.skip(level=3)
    driver.machine.set_quota(2_000)
    headers = [b"", Permissions("app", (b"a", b"b"), (b"c",)).header]
    sessions = [driver.raw(header + msgpack.packb([0, 0, 0, 1]))[1] for header in headers]
    too_large = (SET, b"a", bytes(1536 * 1024 + 1))
    results = []
    for number in range(1, 1001):
        rng = Random(number)
        auto_revoke = (GRANT, rng.choice(RANDOM_LEASES), 9_000, True)
        drawn = Draw(rng, 0, driver.machine.revision).command()
        command = too_large if number % 499 == 0 else auto_revoke if number % 11 == 0 else drawn
        client = number % 2
        results.append(driver.raw(headers[client] + msgpack.packb([sessions[client], number, number - 1, *command])))
        driver.time_ms += 97
    texts = repr(results)
    assert all(text in texts for text in ("permission denied", "quota exceeded", "the limit is 1572864"))
    parts = (texts.encode(), b"".join(chunks_of(driver.machine)))
    digests = [blake2b(part, digest_size=8).hexdigest() for part in parts]
    assert [driver.machine.state_hash, *digests] == ["cdbd52977a63347e", "e74e475bebf112f1", "6ae02e35afa2d16e"]


# ---- from feature level 4 on -------------------------------------------------------------------------------------

PUT, INCREMENT = 1, 5
PROCESS = "the last argument of a grant must be its process, a text of 1 to 80 bytes"
LEVEL_4_CACHED = [
    ([TRANSACTION, [], [[INCREMENT, b"k"]], []], "an increment is [5, key, amount]"),
    ([TRANSACTION, [], [[INCREMENT, b"k", True]], []], "an increment is [5, key, amount]"),
    ([TRANSACTION, [], [[INCREMENT, KEY + b"k", 1]], []], "key has 4097 bytes; the limit is 4096"),
    (
        [TRANSACTION, [], [[INCREMENT, b"k", 2**63]], []],
        "amount must be an integer from -9223372036854775808 to 9223372036854775807",
    ),
    (
        [TRANSACTION, [], [[INCREMENT, b"k", 1], [PUT, b"k", b""]], []],
        "a transaction cannot put a key twice, or put and delete it",
    ),
    (
        [TRANSACTION, [], [[INCREMENT, b"padded", 1]], []],
        "not a 64-bit decimal integer: the value of 'padded'; set it to one, such as 0, or delete it",
    ),
    (
        [TRANSACTION, [], [[INCREMENT, b"largest", 1]], []],
        "integer overflow: 'largest' holds 9223372036854775807, and adding 1 would exceed 64 bits",
    ),
    ([TRANSACTION, [], [[6]], []], "unknown operation 6 in a transaction"),
    ([GRANT, 1, 1000, False, ""], PROCESS),
    ([GRANT, 1, 1000, False, "é" * 40 + "p"], PROCESS),
    ([GRANT, 1, 1000, False, "p", "p"], PROCESS),
    ([GRANT, 1, 1000, "p"], "a grant takes a lease or 0, ttl_ms and optionally the boolean auto_revoke"),
]
QUOTA_REJECTIONS = [
    ([b"a"], "malformed quota change"),
    (["a", 1], "the prefix must be bytes, not str"),
    ([b"", 1], "the prefix must not be empty: the setting `quota_bytes` limits the whole store"),
    ([b"a" * 1025, 1], "the prefix has 1025 bytes; the limit is 1024"),
    ([b"a", 0], "the size in bytes must be an integer from 1 to 9007199254740992"),
    ([b"q/", 1], "the prefix 'q/' overlaps 'q/000', which has a quota: remove that one first"),
    ([b"a", 1], "at most 1000 prefixes can have a quota: remove one first"),
]


def change_quota(driver, *fields):
    return driver.raw(b"\xc1P\0\0\0\0" + msgpack.packb(fields))


def clients_of(driver, *owners):
    """Return a function that applies commands for each owner of the prefixes a and b. "" is an unrestricted client."""

    def client(header):
        _, session = driver.raw(header + msgpack.packb([0, 0, 0, 1]))
        numbers = itertools.count(1)
        return lambda *command: driver.raw(header + msgpack.packb([session, n := next(numbers), n - 1, *command]))

    return [client(Permissions(owner, (b"a", b"b"), (b"c",)).header if owner else b"") for owner in owners]


def hashes_of(driver, results):
    """Return the hashes of the state, the results and the snapshot."""
    parts = (repr(results).encode(), b"".join(chunks_of(driver.machine)))
    return [driver.machine.state_hash, *(blake2b(part, digest_size=8).hexdigest() for part in parts)]


def test_state_and_snapshot_after_level_4_rejections_are_pinned(driver):
    driver.skip(level=4)
    (send,) = clients_of(driver, "")
    results = [send(SET, b"padded", b"01"), send(SET, b"largest", b"%d" % (2**63 - 1))]
    results += [change_quota(driver, b"q/%03d" % number, 2**53) for number in range(1000)]
    results.append(send(GRANT, 1, 1000, False, "é" * 40))
    assert {result[0] for result in results} == {0}
    for fields, text in LEVEL_4_CACHED:
        assert send(*fields) == (2, text)
    for fields, text in QUOTA_REJECTIONS:
        assert change_quota(driver, *fields) == (2, text)
    assert hashes_of(driver, results) == ["492bfe25f8f2a9eb", "7aeaa402a9ed3c30", "12c897086f008a4a"]


@pytest.mark.slow
def test_state_and_snapshot_after_random_level_4_commands_are_pinned(driver):
    """Adds increments, quotas for prefixes, the processes of leases, the limit for an owner, and revision jumps."""
    driver.skip(level=4)
    driver.machine.set_quota(4_000)
    clients, results = clients_of(driver, "", "app"), []
    for number in range(1, 1001):
        rng = Random(number)
        send = clients[number % 2]
        if number % 300 == 0:
            machine = driver.machine
            machine.skip(machine.last_applied + 1, driver.time_ms, 4, base_revision=machine.revision + 1000)
        elif number % 23 == 0:
            results.append(change_quota(driver, rng.choice([b"a", b"b"]), rng.choice([None, 100, 300, 600])))
        elif number % 11 == 0:
            results.append(send(GRANT, rng.choice([0, *RANDOM_LEASES]), 9_000, rng.random() < 0.5, f"host:{number}"))
        elif number % 7 == 0:
            results.append(
                send(TRANSACTION, [], [[INCREMENT, rng.choice([b"a", b"a1", b"d"]), rng.randint(-9, 9)]], [])
            )
        else:
            results.append(send(*Draw(rng, 0, driver.machine.revision).command()))
        driver.time_ms += 97
    texts = ("not a 64-bit", "the prefix 'a' is", "app is limited to", "revoke leases, or")
    assert [text for text in texts if text not in repr(results)] == []
    assert hashes_of(driver, results) == ["9a1863ce50f8e15d", "c580b0e40ab4650d", "3b38d40f27b8b966"]


@pytest.mark.slow
def test_the_reserves_of_level_4_are_pinned(driver):
    """An owner takes locks until the reserve of a prefix is used up, and then its share of the store's reserve."""
    driver.skip(level=4)
    driver.machine.set_quota(1 << 20)
    admin, app = clients_of(driver, "", "app")
    results = [change_quota(driver, b"a", 1), admin(SET, b"filler", bytes((1 << 20) - 300))]
    leases = itertools.count(1)
    for name, text in ((b"a", "the prefix 'a' is limited"), (b"b", "app has used its share of the reserve")):
        for lease in itertools.islice(leases, 200):
            results.append(app(GRANT, lease, 9_000))
            results.append(app(TRANSACTION, [], [[PUT, b"%s/%x" % (name, lease), bytes(4000), lease]], []))
            if results[-1][0]:
                break
        assert text in repr(results[-2:])
    results.append(admin(TRANSACTION, [], [[PUT, b"queue/claims/without-item", b"", 1]], []))
    assert "delete keys, or raise `quota_bytes`; `zraft-cli usage` shows" in results[-1][1]
    assert hashes_of(driver, results) == ["6e82fd7871554ec0", "8c48139e45107a62", "4d96a8d1bd73251a"]


@pytest.mark.slow
def test_the_steps_in_which_a_quota_counts_existing_keys_are_pinned(driver):
    driver.skip(level=4)
    session = driver.open()
    for first in range(1, 18_000, 256):
        sets = [[SET, b"a%d" % number, b""] for number in range(first, first + 256)]
        driver.raw(msgpack.packb([session, first, first - 1, BATCH, sets]))
    results = [change_quota(driver, b"a", 1 << 20), driver.set(session, 20_000, b"b", b"", acknowledged=19_999)]
    assert results[0][1][-1] is False, "the quota has not counted all keys yet"
    assert hashes_of(driver, results) == ["da52e3083e544fdd", "7997bb05fc870fd1", "0d43dfbb55056780"]


# ---- from feature level 5 on -------------------------------------------------------------------------------------

DELETE_RANGE, NESTED, CLAIM = 2, 4, 6
CLAIM_SHAPE = "a claim is [6, queue, lease, place or nil]"
GRANT_SHAPE = "a grant in a put is [lease or 0, ttl_ms, auto_revoke, process]"
CLAIM_IS_LAST = "a claim must be the last operation of its branch, and cannot be nested"
TTLS = "ttl_ms must be an integer from 1000 to 9000000000000"
LEVEL_5_CACHED = [
    ([[CLAIM]], CLAIM_SHAPE),
    ([[CLAIM, "q", 1]], CLAIM_SHAPE),
    ([[CLAIM, b"q", 1, None, None]], CLAIM_SHAPE),
    ([[CLAIM, b"q", [0, 1000]]], CLAIM_SHAPE),
    ([[CLAIM, KEY + b"k", 1]], "key has 4097 bytes; the limit is 4096"),
    ([[CLAIM, b"q", 1, KEY + b"k"]], "key has 4097 bytes; the limit is 4096"),
    ([[CLAIM, b"q", 0]], f"{LEASES}, but not 0"),
    ([[CLAIM, b"q", 1], [PUT, b"k", b""]], CLAIM_IS_LAST),
    ([[NESTED, [], [[CLAIM, b"q", 1]], []]], CLAIM_IS_LAST),
    ([[7]], "unknown operation 7 in a transaction"),
    ([[PUT, b"k", b"", "lease"]], "a put is [1, key, value, lease, previous]"),
    ([[PUT, b"k", b"", [0]]], GRANT_SHAPE),
    ([[PUT, b"k", b"", [0, 1000, 1]]], GRANT_SHAPE),
    ([[PUT, b"k", b"", [0, 1000, False, "p", "p"]]], GRANT_SHAPE),
    ([[PUT, b"k", b"", [2**63, 1000]]], LEASES),
    ([[PUT, b"k", b"", [0, 999]]], TTLS),
    ([[PUT, b"k", b"", [0, 9 * 10**12 + 1]]], TTLS),
    ([[PUT, b"k", b"", [0, 1000, False, "é" * 40 + "p"]]], "the process of a lease is a text of at most 80 bytes"),
]
"""The operations of a transaction, and the error message that the session caches."""


def test_state_and_snapshot_after_level_5_rejections_are_pinned(driver):
    driver.skip(level=5)
    (send,) = clients_of(driver, "")

    def transact(*operations):
        return send(TRANSACTION, [], operations, [])

    longest_item = b"q/items/".ljust(len(KEY), b"0")  # its claim would exceed the limit, so it is never available
    results = [
        transact([PUT, b"k", b"", [1, 9 * 10**12, False, "é" * 40]]),
        transact([PUT, longest_item, b""], [PUT, b"q/items/1", b"job"], [PUT, b"q/.idle/1", b"", [0, 1000, True]]),
        transact([CLAIM, b"q", 1, b"q/.idle/1"]),
        transact([CLAIM, b"q", 1, b"k"]),
    ]
    assert {result[0] for result in results} == {0}
    results += [transact([CLAIM, b"q", 77]), transact([PUT, b"k", b"", [1, 1000]])]
    assert [result[0] for result in results[-2:]] == [ResultCode.LEASE_UNKNOWN, ResultCode.LEASE_EXISTS]
    for operations, text in LEVEL_5_CACHED:
        assert transact(*operations) == (2, text)
    assert hashes_of(driver, results) == ["12164be242366e77", "04449ff40a493e75", "c7d9d44ad649291a"]


def draw_queue_operations(rng):
    """Return the operations of a producer or a worker, which may also be invalid or forbidden."""
    queue = rng.choice([b"a", b"a", b"b", b"c"])
    item, claim, place = (b"%s/%s/%d" % (queue, kind, rng.randrange(7)) for kind in (b"items", b"claims", b".idle"))
    lease = rng.choice(RANDOM_LEASES)
    grant = [rng.choice([0, 0, lease]), rng.randint(1_000, 9_000), rng.random() < 0.5, rng.choice(["", "host:7"])]
    take = [CLAIM, queue, lease, rng.choice([None, place])]
    return rng.choice(
        [
            [[PUT, item, bytes(rng.randrange(90))]],
            [[PUT, item, b"delayed", rng.choice([0, grant])], [PUT, claim, b"", grant]],
            [[PUT, item, b"new"], take],
            [[PUT, place, b"", [lease, *grant[1:]]], take],
            [take],
            [[DELETE_RANGE, claim, claim + b"\0"], take],
            [[DELETE_RANGE, item, item + b"\0"], [DELETE_RANGE, claim, claim + b"\0"], take],
        ]
    )


@pytest.mark.slow
@pytest.mark.parametrize(
    ("epoch", "hashes"),
    [
        (0, ["402a325b2529d12d", "5de265370bb1a178", "cbaefddd086e77cb"]),
        (7_000_003, ["49b785ec58f6551c", "641920f74d42fa78", "b7fdf5fb6153e869"]),
    ],
    ids=["no epoch", "epoch"],
)
def test_state_and_snapshot_after_random_level_5_commands_are_pinned(driver, epoch, hashes):
    """Adds claims and grants in puts, under quotas. Without an epoch, the ids of leases are assigned differently."""
    driver.machine.start_epoch(epoch)
    driver.skip(level=5)
    driver.machine.set_quota(23_000)
    clients, results = clients_of(driver, "", "app"), []
    for number in range(1, 1001):
        rng = Random(number)
        send = clients[number % 2]
        if number == 701:
            driver.machine.set_quota(3_300)
        elif number % 23 == 0:
            results.append(change_quota(driver, rng.choice([b"a", b"b"]), rng.choice([None, 700, 3_100])))
        elif number % 7 == 0:
            results.append(send(*Draw(rng, 0, driver.machine.revision).command()))
        else:
            results.append(send(TRANSACTION, [], draw_queue_operations(rng), []))
        driver.time_ms += 97
    texts = ("permission denied", "the prefix 'a' is", "app is limited to", "the store is", "b'a/items/", "b'delayed'")
    assert [text for text in texts if text not in repr(results)] == []
    assert {ResultCode.LEASE_UNKNOWN, ResultCode.LEASE_EXISTS} < {result[0] for result in results}
    assert hashes_of(driver, results) == hashes


# ---- from feature level 6 on -------------------------------------------------------------------------------------

OPEN, SHARED = 1, "shared"
LEVEL_6_CACHED = [
    *LEVEL_5_CACHED,
    ([[CLAIM, b"q", [0, 1000, False]]], CLAIM_SHAPE),
    ([[CLAIM, b"q", [0]]], GRANT_SHAPE),
    ([[CLAIM, b"q", [0, 999, True]]], TTLS),
    ([[CLAIM, b"q", [2**63, 1000, True]]], LEASES),
    ([[CLAIM, b"q", [0, 1000, True, "p" * 81]]], "the process of a lease is a text of at most 80 bytes"),
]


def test_state_and_snapshot_after_level_6_rejections_are_pinned(driver):
    driver.skip(level=6)
    (send,) = clients_of(driver, "")
    results = [send(SET, b"q/items/%d" % number, b"") for number in range(2)]
    results += [send(TRANSACTION, [], [[CLAIM, b"q", [7, 1000, True]]], []) for _ in range(2)]
    assert [result[0] for result in results] == [0, 0, 0, ResultCode.LEASE_EXISTS]
    for operations, text in LEVEL_6_CACHED:
        assert send(TRANSACTION, [], operations, []) == (2, text)
    for options in ([0], [None], [True, True]):
        text = f"opening or closing a session takes 0 arguments (none), not {len(options)}"
        assert driver.raw(msgpack.packb([0, 0, 0, OPEN, *options])) == (2, text)
    assert hashes_of(driver, results) == ["beb8f034eca7f14e", "40de43ff0653a7e7", "57f0e72892b07fae"]


@pytest.mark.slow
def test_the_order_of_a_level_6_session_is_pinned(driver):
    """Commands and batches arrive with gaps and twice, in an ordered session and in an unordered one."""
    driver.skip(level=6)
    sessions = [driver.raw(msgpack.packb([0, 0, 0, OPEN, *options]))[1] for options in ([], [True], [False])]
    results = []
    for step in range(900):
        rng = Random(step)
        acknowledged = max(0, step // 6 - rng.randrange(9))
        commands = [rng.choice([[SET, b"k", b"%d" % step], [DELETE, b"k"], [RENEW, [1]]]) for _ in range(3)]
        command = rng.choice([commands[0], [BATCH, commands], [BATCH, [[SET, b"a", b""], [SET, b"b", b"%d" % step]]]])
        number = acknowledged + 1 + rng.randrange(14)
        results.append(driver.raw(msgpack.packb([sessions[step % 3], number, acknowledged, *command])))
    deferred = {step % 3 for step, result in enumerate(results) if result[0] == ResultCode.TOO_MANY_UNANSWERED}
    assert deferred == {0, 1}
    assert hashes_of(driver, results) == ["0511f686e3c76932", "248b43206042f2da", "13dbde98ef306d70"]


def test_a_level_6_session_with_large_results_is_pinned(driver):
    """The oldest command runs, however large the results of later ones are."""
    driver.skip(level=6)
    _, session = driver.raw(msgpack.packb([0, 0, 0, OPEN, False]))
    driver.set(session, 1, b"k", VALUE)
    read = (TRANSACTION, [], [[3, b"k", None]], [])
    codes = [driver.raw(msgpack.packb([session, number, 1, *read]))[0] for number in (3, 4, 5, 6, 7, 2)]
    assert codes == [0, 0, 0, 0, ResultCode.TOO_MANY_UNANSWERED, 0]
    assert hashes_of(driver, codes) == ["92acd8ccb43ac685", "6f57976da50bbe0a", "f18583f3ebc6b729"]


def draw_job_operations(rng):
    """Return a move of a job, whose keys have the form that a deposit requires."""
    queue, number = rng.choice([b"a", b"a", b"a/dead", b"b", b"c"]), rng.randrange(5)
    name = b"%016x-%08x" % (number, number) + rng.choice([b"", b"+1"])
    item, claim = queue + b"/items/" + name, queue + b"/claims/" + name
    record = b"%s/.errors/%08x-%016x" % (queue, number, number)
    shared = [0, rng.choice([1_000, 1_100, 9_000, 70_000]), True, SHARED]
    take = [CLAIM, queue, rng.choice([[0, rng.randint(1_000, 3_000), True, "host:7"], rng.choice(RANDOM_LEASES)])]
    finish = [[DELETE_RANGE, key, key + b"\0"] for key in (item, claim, record)]
    return rng.choice(
        [
            [[PUT, item, bytes(rng.randrange(90))]],
            [[PUT, item, b"new"], take],
            [take],
            [[PUT, claim, b"delayed", shared], [PUT, record, bytes(rng.choice([30, 80, 81, 400]))]],
            [[PUT, queue + b"/result/" + name, bytes(rng.randrange(90)), shared]],
            finish,
            [*finish, [PUT, b"%s/items/%016x-%08x" % (queue, 9, rng.randrange(9)), bytes(rng.randrange(400))]],
            [[DELETE_RANGE, item, item + b"\0"], [DELETE_RANGE, claim, claim + b"\0"], take],
        ]
    )


@pytest.mark.slow
@pytest.mark.parametrize(
    ("epoch", "hashes"),
    [
        (0, ["aa71a07300cd81c4", "4a2f6b85ee715577", "9486da9fbacb1e5b"]),
        (7_000_003, ["a13366df523d6487", "2e28d1f1bb96d9b4", "5a3b9ca56a7a49ee"]),
    ],
    ids=["no epoch", "epoch"],
)
def test_state_and_snapshot_after_random_level_6_commands_are_pinned(driver, epoch, hashes):
    """Adds deposits, shared leases and claims that grant a lease, under quotas. The first jobs are from level 5."""
    driver.machine.start_epoch(epoch)
    driver.skip(level=5)
    driver.machine.set_quota(23_000)
    clients, results = clients_of(driver, "", "app"), []
    for number in range(1, 1501):
        rng = Random(number)
        send = clients[number % 2]
        if number == 101:
            driver.skip(level=6)
        elif number == 1101:
            driver.machine.set_quota(9_000)
        elif number % 23 == 0:
            results.append(change_quota(driver, rng.choice([b"a", b"b"]), rng.choice([None, 2_500, 9_000])))
        elif number % 7 == 0:
            results.append(send(*Draw(rng, 0, driver.machine.revision).command()))
        else:
            results.append(send(TRANSACTION, [], draw_job_operations(rng), []))
        driver.time_ms += 97
    texts = ("permission denied", "the prefix 'a' is", "the store is", "b'a/items/", "b'a/dead/items/")
    assert [text for text in texts if text not in repr(results)] == []
    assert hashes_of(driver, results) == hashes


@pytest.mark.slow
def test_the_leases_that_level_6_shares_are_pinned(driver):
    """One slot gets more keys than three leases hold. Then each owner uses slots of every size."""
    driver.skip(level=6)
    clients, results = clients_of(driver, "", "app"), []
    for first in range(0, 4_000, 50):
        puts = [[PUT, b"a%d" % number, b"", [0, 60_000, True, SHARED]] for number in range(first, first + 50)]
        results.append(clients[0](TRANSACTION, [], puts, []))
    for number, ttl_ms in enumerate([*(1_000 << power for power in range(33)), 9 * 10**12] * 4):
        put = [PUT, b"b%d" % number, b"", [0, ttl_ms, True, SHARED]]
        results.append(clients[number // 68](TRANSACTION, [], [put], []))
    assert {result[0] for result in results} == {0}
    assert hashes_of(driver, results) == ["caa3731ef5ccd581", "dbdcff911cd64345", "c61c39529bca06c2"]


@pytest.mark.slow
def test_the_reserve_beside_the_exempt_leases_of_level_6_is_pinned(driver):
    """An owner's claims exceed its share. The reserve counts only that share, so others get the next quarter."""
    driver.skip(level=6)
    admin, app = clients_of(driver, "", "app")
    results = [app(SET, b"a/items/%016x-00000000" % number, b"") for number in range(2_000)]
    driver.machine.set_quota(driver.machine.store_bytes)
    results += [app(TRANSACTION, [], [[CLAIM, b"a", [0, 9_000, True]]], []) for _ in range(2_000)]
    results += [admin(GRANT, 0, 9_000, True) for _ in range(1_400)]
    assert [result[0] for result in results] == [0] * 5_364 + [2] * 36
    assert hashes_of(driver, results) == ["be0ca0313bca135d", "4bbef96ec201512f", "28f18abd3026ca47"]
