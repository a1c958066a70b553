"""No command may store what a snapshot cannot load, because every node would then fail at its next start.

The limits are checked on a command's arguments and in the snapshot decoder, but not on what a handler stores. Each
command is sent twice, to catch a handler that builds on the stored data, such as one that appends to a value.

Nor may a row of a snapshot exceed a chunk. Only the history combines what several commands of a batch have stored.
"""

import pytest

from tests.unit.statemachine.claim_driver import command as transaction
from tests.unit.statemachine.driver import User, chunks_of, one, restored
from zraft.flow.limits import MAX_REQUEST_BYTES
from zraft.protocol.codec import (
    MAX_CHUNK_BYTES,
    Op,
    ResultCode,
    decode_chunk,
    decode_result,
    encode_command,
    pack_batch,
)
from zraft.protocol.key_layout import CLAIMS, ITEMS, MAX_NAME_BYTES
from zraft.protocol.levels import HIGHEST_LEVEL
from zraft.protocol.limits import (
    MAX_BATCH_COMMANDS,
    MAX_CHANGED_BYTES,
    MAX_KEY_BYTES,
    MAX_LIST,
    MAX_NESTING,
    MAX_OPERATIONS,
    MAX_PROCESS_BYTES,
    MAX_RESPONSE_BYTES,
    MAX_SIGNED,
    MAX_TTL_MS,
    max_value_bytes,
)
from zraft.protocol.txn_schema import Claim, Delete, Grant, Increment, Operation, Put, Read, Transaction
from zraft.statemachine.history import MAX_WEIGHT, SAVED_REPLACED_BYTES, SAVED_WEIGHT, bytes_of
from zraft.statemachine.record import FIELDS_BYTES
from zraft.statemachine.snapshot_encoder import CHUNK_BYTES, SESSIONS
from zraft.statemachine.view import ENTRY_OVERHEAD_BYTES

pytestmark = pytest.mark.slow

KEY = b"k" * MAX_KEY_BYTES
VALUE = b"v" * max_value_bytes(HIGHEST_LEVEL)
LEASE = MAX_SIGNED
GRANT = Grant(LEASE, MAX_TTL_MS, False, "p" * MAX_PROCESS_BYTES)

CASES = {}
"""The cases, by the `repr` of their op, because an `Op` equals the `Operation` with the same number."""


def case(op, may_reject_second=False):
    """Register a function that prepares the state and returns a maximal command. It is called for steps 0 and 1.

    Set `may_reject_second` if the second command would exceed a limit, so that a correct handler rejects it.
    """

    def register(prepare):
        CASES[repr(op)] = prepare, may_reject_second
        return prepare

    return register


def longest_keys(count):
    return [(b"%d" % number).ljust(MAX_KEY_BYTES, b"k") for number in range(count)]


@case(Op.OPEN_SESSION)
def open_session(user, step):
    return (Op.OPEN_SESSION,)


@case(Op.CLOSE_SESSION)
def close_session(user, step):
    user.session, user.number = user.open(), 0
    return (Op.CLOSE_SESSION,)


@case(Op.SET)
def set_key(user, step):
    return Op.SET, KEY, VALUE


@case(Op.DELETE)
def delete_key(user, step):
    user.do(Op.SET, KEY, VALUE)
    return Op.DELETE, KEY


@case(Op.CAS)
def cas(user, step):
    return Op.CAS, KEY, VALUE if step else None, VALUE


@case(Op.BATCH)
def batch(user, step):
    return Op.BATCH, (Op.SET, KEY, VALUE), *[(Op.SET, key, b"") for key in longest_keys(MAX_BATCH_COMMANDS - 1)]


@case(Op.TRANSACTION)
def longest_transaction(user, step):
    return transaction(Put(KEY, VALUE), *[Put(key, b"") for key in longest_keys(MAX_LIST - 1)])


@case(Op.GRANT)
def grant(user, step):
    return Op.GRANT, *GRANT._replace(lease=LEASE - step)


@case(Op.RENEW)
def renew(user, step):
    leases = tuple(LEASE - number for number in range(MAX_BATCH_COMMANDS))  # no array in a request may be longer
    for lease in () if step else leases:
        user.do(Op.GRANT, *GRANT._replace(lease=lease))
    return Op.RENEW, leases


@case(Op.REVOKE)
def revoke(user, step):
    user.do(*transaction(Put(KEY, VALUE, GRANT)))
    return Op.REVOKE, LEASE


@case(Op.FORGET)
def compact_history(user, step):
    user.do(Op.SET, KEY, VALUE)
    return Op.FORGET, user.machine.revision


@case(Operation.PUT)
def put(user, step):
    return transaction(Put(KEY, VALUE, GRANT._replace(lease=LEASE - step), previous=True))


@case(Operation.DELETE)
def delete_range(user, step):
    user.do(Op.SET, KEY, VALUE)
    return transaction(Delete(*one(KEY), previous=True))


@case(Operation.READ)
def read(user, step):
    return transaction(Put(KEY, VALUE), Read(*one(KEY)), Read(*one(KEY)))  # the session stores the results


@case(Operation.TRANSACTION)
def deepest_transaction(user, step):
    operation = Put(KEY, VALUE, previous=True)
    for _ in range(MAX_NESTING - 1):
        operation = Transaction((), (operation,), ())
    return transaction(operation)


@case(Operation.INCREMENT, may_reject_second=True)
def increment(user, step):
    return transaction(Increment(KEY, MAX_SIGNED))


@case(Operation.CLAIM)
def claim(user, step):
    queue = b"q" * MAX_NAME_BYTES
    # A claim's key is longer than its item's, so the first of these items must be skipped.
    user.do(Op.SET, (queue + ITEMS).ljust(MAX_KEY_BYTES, b"0"), VALUE)
    user.do(Op.SET, queue + ITEMS + (b"%d" % (step + 1)) * (MAX_KEY_BYTES - len(queue + CLAIMS)), VALUE)
    user.do(Op.GRANT, *GRANT._replace(lease=LEASE - step))
    return transaction(Claim(queue, LEASE - step, KEY))


def send(user, op, *arguments):
    """Apply a command, and return its result, or those of the commands in a batch."""
    user.time_ms += 1  # or a renewal would change nothing
    envelope = (0, 0, 0) if op is Op.OPEN_SESSION else (user.session, user.number + 1, user.number)
    request = pack_batch(*envelope, arguments) if op is Op.BATCH else encode_command(*envelope, op, *arguments)
    assert len(request) <= MAX_REQUEST_BYTES
    user.number += len(arguments) if op is Op.BATCH else 1
    result = user.raw(request)
    return list(map(decode_result, result[1])) if op is Op.BATCH else [result]


def effects(machine):
    """Return what a successful command changes. The state hash also changes with a rejection, which is cached."""
    leases = machine.lease_count, machine.next_lease_expiry_ms
    return machine.revision, machine.compacted_revision, machine.session_count, leases


@pytest.mark.parametrize("op", [*Op, *Operation], ids=lambda op: f"{type(op).__name__}.{op.name}")
def test_a_snapshot_loads_after_two_maximal_commands(op):
    assert repr(op) in CASES, f"add a case with the largest valid arguments of {op!r}"
    prepare, may_reject_second = CASES[repr(op)]
    user = User(HIGHEST_LEVEL)
    for step in range(2):
        command = prepare(user, step)
        assert (command[0] is op) if isinstance(op, Op) else (op in [fields[0] for fields in command[2]])
        before = effects(user.machine)
        rejections = [result for result in send(user, *command) if result[0] != ResultCode.OK]
        if not (step and may_reject_second):
            assert not rejections
            assert effects(user.machine) != before
        loaded = restored(chunks_of(user.machine))
        assert (loaded.state_hash, effects(loaded)) == (user.machine.state_hash, effects(user.machine))


def write_largest_run(user):
    """Send the batch whose changes merge into the largest run, with nothing left of any limit that bounds it.

    The SETs fill the request. Puts that keep their value double it, as a new and a replaced record, up to the limit of
    transactions. The other changes delete longest keys, by ranges that do not spell them out.
    """
    keys = [(b"%03d" % number).ljust(MAX_KEY_BYTES, b"k") for number in range(MAX_BATCH_COMMANDS - 5)]
    for key in keys:
        user.do(Op.SET, key, b"")
    kept_bytes = min(MAX_CHANGED_BYTES // 2, SAVED_REPLACED_BYTES) - len(keys) * FIELDS_BYTES
    for key in (b"x", b"y"):
        user.do(Op.SET, key, bytes(kept_bytes // 2 - FIELDS_BYTES))
    for _ in range(SAVED_WEIGHT // MAX_WEIGHT):  # or the snapshot would refer to the replaced records in its history
        user.do(Op.SET, b"other", bytes(MAX_WEIGHT))
    commands = [transaction(Put(key, None)) for key in (b"x", b"y")]
    commands += [transaction(Delete(key[:3], key[:3] + b"l")) for key in keys]
    value_bytes = (MAX_REQUEST_BYTES - len(pack_batch(0, 0, 0, commands))) // 3 - 16
    commands += [(Op.SET, key, bytes(value_bytes)) for key in (b"a", b"b", b"c")]
    assert {result[0] for result in send(user, Op.BATCH, *commands)} == {ResultCode.OK}


@pytest.mark.parametrize("max_bytes", [1, CHUNK_BYTES, MAX_CHUNK_BYTES])
def test_a_snapshot_keeps_all_changes_of_a_batch_of_mixed_maximal_commands(max_bytes):
    user = User(HIGHEST_LEVEL)
    write_largest_run(user)
    run = user.machine.history.saved()[-1]
    assert sum(map(bytes_of, (run.keys, run.records, run.replaced))) > MAX_CHUNK_BYTES

    chunks = chunks_of(user.machine, max_bytes)
    assert max(map(len, chunks)) <= MAX_CHUNK_BYTES
    loaded = restored(chunks)
    assert loaded.state_hash == user.machine.state_hash
    assert loaded.history.saved()[-1] == run
    assert chunks_of(loaded, max_bytes) == chunks


def test_a_snapshot_holds_the_largest_cached_result():
    user = User(HIGHEST_LEVEL)
    user.do(Op.SET, KEY, bytes(MAX_RESPONSE_BYTES // 4 - ENTRY_OVERHEAD_BYTES - MAX_KEY_BYTES - FIELDS_BYTES))
    # Reads that find nothing are not charged, but have a result too.
    uncharged = Transaction((), (Read(*one(b"absent")),) * (MAX_LIST - 2), ())
    ((code, *_),) = send(user, *transaction(*[Read(*one(KEY))] * 4, *[uncharged] * (MAX_OPERATIONS // MAX_LIST)))
    assert code == ResultCode.OK
    chunks = chunks_of(user.machine)
    largest = max(len(chunk) for chunk in chunks if decode_chunk(chunk)[0] == SESSIONS)
    assert MAX_RESPONSE_BYTES < largest <= MAX_CHUNK_BYTES
    assert restored(chunks).state_hash == user.machine.state_hash
