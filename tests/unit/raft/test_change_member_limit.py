"""The limit on members does not block the changes that make room."""

import json

import pytest

from zraft.protocol.limits import MAX_MEMBERS
from zraft.raft import Address, Membership
from zraft.raft.change import ChangeRejected, first_step, parse_change, replacement


def address(number):
    return Address(f"tcp://127.0.0.1:{7100 + number}", f"tcp://127.0.0.1:{7200 + number}")


def changed(members, **request):
    return first_step(members, parse_change(members, json.dumps(request).encode()), {})


def test_a_full_cluster_can_replace_a_member_and_add_one_after_a_removal():
    voters = {f"n{number}": address(number) for number in range(3)}
    full = Membership(1, voters, learners={f"n{number}": address(number) for number in range(3, MAX_MEMBERS)})
    addition = {"op": "add", "id": "new", "learner": True, **address(MAX_MEMBERS)._asdict()}
    with pytest.raises(ChangeRejected, match=str(MAX_MEMBERS)):
        changed(full, **addition)
    assert "n1" in first_step(full, replacement(full, "n1"), {}).learners
    assert "new" in changed(changed(full, op="remove", id="n7"), **addition).learners
