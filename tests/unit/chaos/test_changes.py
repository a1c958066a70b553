"""The checks of watch deliveries and account balances detect each kind of violation."""

import pytest

from zraft.chaos.changes import ChangeWatch, delivered_once
from zraft.chaos.verdict import FinalState, Holds, sum_holds
from zraft.checker.history import RecordedOperation
from zraft.client.values import Change

FINALS = {"k": FinalState("c", 1), "account1": FinalState("4000", 2), "account2": FinalState("6000", 2)}
ACCOUNTS = ["account1", "account2"]


def change(revision, key, value, version):
    return Change(key.encode(), None if value is None else value.encode(), revision, 0, version)


DELIVERED = [
    change(2, "k", "a", 1),
    change(3, "account1", "5000", 1),
    change(3, "account2", "5000", 1),
    change(4, "k", "b", 2),
    change(5, "account1", "4000", 2),
    change(5, "account2", "6000", 2),
    change(6, "k", None, 0),
    change(8, "k", "c", 1),
]


def test_complete_ordered_changes_pass():
    assert delivered_once(DELIVERED, FINALS, ACCOUNTS).holds is Holds.YES


@pytest.mark.parametrize(
    ("left", "why"),
    [
        (range(1, 8), "'k' had version 0, then 2 at revision 4"),
        ((0, 1, 2, 3, 3, 4, 5, 6, 7), "'k' had version 2, then 2 at revision 4"),
        ((0, 3, 1, 2, 4, 5, 6, 7), "revision 3 was delivered after 4"),
        ((0, 1, 2, 3, 4, 6, 7), "after revision 5 the sum is 9000, not 10000: 4000 5000"),
        (
            range(7),
            "'k' is FinalState(value='c', version=1), but the watch delivered FinalState(value=None, version=0)",
        ),
    ],
)
def test_missing_repeated_reordered_or_partial_changes_fail(left, why):
    row = delivered_once([DELIVERED[place] for place in left], FINALS, ACCOUNTS)
    assert (row.holds, row.detail) == (Holds.NO, why)


def test_a_failed_watch_is_a_violation():
    row = delivered_once(DELIVERED, FINALS, ACCOUNTS, "the watch ended: forgotten")
    assert (row.holds, row.detail) == (Holds.NO, "the watch ended: forgotten")


def test_watch_is_caught_up_when_revision_or_final_state_matches():
    watch = ChangeWatch([], "")
    assert not watch.is_at(8, FINALS)
    watch.changes = DELIVERED
    assert watch.is_at(9, FINALS), "another client has written since"
    assert watch.is_at(8, {}), "the state differs, but no more changes will arrive"
    assert not watch.is_at(9, {})


def test_every_read_must_see_the_full_account_total():
    def read(balances):
        return RecordedOperation(1, "get", "account", (), balances, 1.0, 2.0, "ok")

    moved = RecordedOperation(1, "cas", "account", (None, "4000 6000"), True, 1.0, 2.0, "ok")
    assert sum_holds([read(None), moved, read("4000 6000")], "account").holds is Holds.YES
    row = sum_holds([moved, read("4000 6000"), read("3000 6000")], "account")
    assert row.holds is Holds.NO and row.detail.startswith("the sum is 9000, not 10000: 3000 6000  client 1 get")
