"""The process that a lease records, from feature level 4 on."""

import pytest

from tests.unit.statemachine.driver import User, chunks_of, restored
from zraft.protocol.codec import Op, Query, ResultCode, encode_command, pack_command
from zraft.protocol.permissions import Permissions
from zraft.protocol.txn_schema import Put


def send_grant(user, *arguments):
    """Like `User.do`, without the checks of the client."""
    user.number += 1
    return user.raw(pack_command(user.session, user.number, 0, Op.GRANT, arguments))


@pytest.mark.parametrize("auto_revoke", [False, True])
def test_it_survives_renewals_and_snapshots(auto_revoke):
    user = User(level=4)
    user.do(Op.GRANT, 1, 1000, auto_revoke, "h\u00f6st:12")
    user.do(Op.GRANT, 2, 1000)
    for lease in (1, 2):
        user.transact([], (Put(b"a/%x" % lease, b"writer", lease),))
    user.do(Op.RENEW, (1, 2))
    user.machine = restored(chunks_of(user.machine))
    code, entries, total, processes, revision = user.query(Query.CONTENDERS, b"a", 5, True)
    assert processes == ("h\u00f6st:12", "")
    assert user.query(Query.CONTENDERS, b"a", 5) == (code, entries, total, revision)


def test_a_snapshot_keeps_both_the_owner_and_the_process():
    user, header = User(level=4), Permissions("app", (b"a/",), ()).header
    _, session = user.raw(header + encode_command(0, 0, 0, Op.OPEN_SESSION))
    user.raw(header + encode_command(session, 1, 0, Op.GRANT, 1, 1000, False, "host:12"))
    user.raw(header + encode_command(session, 2, 0, Op.TRANSACTION, (), ((1, b"a/1", b"writer", 1),), ()))
    user.machine = restored(chunks_of(user.machine))
    assert user.query(Query.LEASE, 1)[5:] == ("app", "host:12")
    assert user.query(Query.CONTENDERS, b"a", 1, True)[3] == ("host:12",)


def test_it_is_part_of_the_state():
    users = User(level=4), User(level=4)
    for user, process in zip(users, ("a:1", "a:2"), strict=True):
        user.do(Op.GRANT, 1, 1000, False, process)
    assert chunks_of(users[0].machine)[-1] != chunks_of(users[1].machine)[-1]


@pytest.mark.parametrize("level", [2, 3])
def test_lower_levels_reject_it(level):
    user = User(level)
    code, text = send_grant(user, 1, 1000, False, "a:1")
    assert (code, user.machine.lease_count) == (ResultCode.BAD_COMMAND, 0) and text.startswith("a grant takes")


@pytest.mark.parametrize("options", [(False, ""), (False, b"a:1"), (False, "\u00f6" * 41), (False, "a", 1), (1, "a")])
def test_invalid_options_are_rejected(options):
    user = User(level=4)
    assert (send_grant(user, 1, 1000, *options)[0], user.machine.lease_count) == (ResultCode.BAD_COMMAND, 0)
