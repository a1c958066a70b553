"""Injecting faults from outside: which rules each node gets, how rules are combined, and how they are sent."""

import itertools
import json
from itertools import count
from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.wording import facts
from zraft.errors import InvalidRequest, OutcomeUnknown, Unavailable
from zraft.messages import SetFaults
from zraft.node.faults import inject
from zraft.node.faults.state import Faults, parse_fault

BOTH = {"in": inject.CUT, "out": inject.CUT}
PEERS = ("n2", "n3", "n4")


def node_with(links):
    """Return a node's faults after it was sent these rules as JSON."""
    faults = Faults()
    faults.peers = PEERS
    fault = parse_fault(json.dumps(inject.links_fault(links)).encode())
    assert isinstance(fault, SetFaults)
    assert faults.set(fault.faults) == ""
    return faults


# --- making rules


def test_a_partition_cuts_between_groups_and_nowhere_else():
    assert inject.partition([["n1"], ["n2", "n3"]]) == {
        "n1": {"n2": BOTH, "n3": BOTH},
        "n2": {"n1": BOTH},
        "n3": {"n1": BOTH},
    }
    assert inject.partition([["n1", "n2"], ["n3"], ["n4"]])["n3"] == {"n1": BOTH, "n2": BOTH, "n4": BOTH}


@given(st.lists(st.lists(st.sampled_from("abcdefgh"), min_size=1, unique=True), min_size=2, max_size=4))
def test_both_ends_of_a_link_agree_on_a_partition(groups):
    seen = set()
    groups = [group for group in ([n for n in g if not (n in seen or seen.add(n))] for g in groups) if group]
    rules = inject.partition(groups)
    for one, other in itertools.permutations(rules, 2):
        together = any(one in group and other in group for group in groups)
        assert (other in rules[one]) is (one in rules[other]) is not together


def test_nodes_accept_the_built_rules():
    assert node_with(inject.isolate()).link("later", "in").drop == 1
    assert node_with(inject.one_way("n2")).in_force() == {"links": {"n2": {"out": {"drop": 1}}}}
    assert node_with(inject.delay(5, 7.5, ["out"])).link("n3", "out").delay_ms == (5, 7.5)
    assert node_with(inject.drop(0.25)).in_force() == {"links": {"*": {"in": {"drop": 0.25}, "out": {"drop": 0.25}}}}
    assert parse_fault(json.dumps(inject.HEAL).encode()) == SetFaults(0, {"links": {}, "disk": {}}, end_stalls=True)
    assert parse_fault(json.dumps(inject.disk_fault({"full": True})).encode()) == SetFaults(0, {"disk": {"full": True}})


# --- combining rules


def test_delay_can_be_added_to_a_partition():
    combined = inject.combine_links(inject.partition([["n1"], ["n2"]])["n1"], inject.delay(30, 30))
    faults = node_with(combined)
    assert faults.link("n2", "in") == (1, (30, 30))
    assert faults.link("n3", "out") == (0, (30, 30))


def test_partition_can_be_added_to_a_wildcard_delay():
    combined = inject.combine_links(inject.delay(30, 30), inject.partition([["n1"], ["n2"]])["n1"])
    faults = node_with(combined)
    assert faults.link("n2", "in") == (1, (30, 30))
    assert faults.link("n3", "in") == (0, (30, 30))


def test_a_cut_link_stays_cut_and_a_loss_is_replaced():
    lossy = inject.combine_links(inject.one_way("n2"), inject.drop(0.5))
    assert node_with(lossy).link("n2", "out").drop == 1
    assert node_with(lossy).link("n2", "in").drop == 0.5
    faults = node_with(inject.combine_links(lossy, inject.drop(0)))
    assert faults.in_force() == {"links": {"n2": {"out": {"drop": 1}}}}


RULES = st.fixed_dictionaries(
    {}, optional={"drop": st.sampled_from([0, 0.25, 1]), "delay_ms": st.sampled_from([[0, 0], [5, 5], [1, 9]])}
)
DIRECTIONS = st.fixed_dictionaries({}, optional={"in": RULES, "out": RULES})
LINKS = st.dictionaries(st.sampled_from([*PEERS[:2], "*"]), DIRECTIONS, max_size=3)


@given(LINKS, LINKS)
def test_combined_rules_apply_to_every_link(old, new):
    before, both = node_with(old), node_with(inject.combine_links(old, new))
    for peer, direction in itertools.product(PEERS, ("in", "out")):
        added = (new.get(peer) if peer in new else new.get("*", {})).get(direction, {})
        was, now = before.link(peer, direction), both.link(peer, direction)
        assert now.drop == (1 if was.drop == 1 else added.get("drop", was.drop))
        assert now.delay_ms == tuple(added.get("delay_ms", was.delay_ms))


@given(LINKS)
def test_combining_with_empty_rules_changes_nothing(links):
    in_force = node_with(links).in_force().get("links", {})
    assert node_with(inject.combine_links(in_force, {})).in_force().get("links", {}) == in_force


def test_disks_combine():
    slow = inject.combine_disk({"full": True}, {"slow_ms": [5, 5]})
    assert slow == {"full": True, "slow_ms": [5, 5]}
    assert inject.combine_disk(slow, {"slow_ms": [9, 9]}) == {"full": True, "slow_ms": [9, 9]}


def test_existing_rule_for_a_removed_peer_is_accepted():
    faults = node_with(inject.isolate() | inject.one_way("n4"))
    faults.peers = ("n2", "n3")
    combined = inject.combine_links(inject.in_force({"faults": faults.in_force()}, "links"), inject.delay(5, 5))
    assert faults.set({"links": combined}) == ""
    assert faults.set({"links": {"n5": BOTH}}) != ""


@pytest.mark.parametrize("report", [{}, {"faults": None}, {"faults": {}}, {"faults": {"disk": {"full": True}}}])
def test_missing_link_faults_are_reported_as_empty(report):
    assert inject.in_force(report, "links") == {}


# --- sending rules


class Script:
    """Acts as a client whose first calls raise these errors. Later calls succeed."""

    def __init__(self, *errors):
        self.errors = list(errors)
        self.calls = []

    def inject_fault(self, endpoint, fault, *, timeout):
        self.calls.append((endpoint, fault, timeout))
        if self.errors:
            raise self.errors.pop(0)


def send(script, timeout_seconds=5.0):
    inject.send(script, "tcp://a:1", inject.HEAL, timeout_seconds)


def test_send_retries_until_it_gets_a_response():
    script = Script(OutcomeUnknown("the frontend died"), Unavailable("it is not back"))
    send(script)
    assert script.calls == [("tcp://a:1", inject.HEAL, inject.RETRY_SECONDS)] * 3


def test_rejection_is_not_retried():
    script = Script(InvalidRequest("no"))
    with pytest.raises(InvalidRequest):
        send(script)
    assert len(script.calls) == 1


def test_timeout_raises_outcome_unknown():
    script = Script(*[OutcomeUnknown("nothing")] * 3)
    with pytest.raises(OutcomeUnknown):
        send(script, 0.0)
    assert len(script.calls) == 1


class SilentClient:
    """A client whose calls raise these errors in turn, and then always the last one."""

    def __init__(self, *errors):
        self.errors = list(errors)

    def inject_fault(self, endpoint, fault, *, timeout):
        raise self.errors.pop(0) if len(self.errors) > 1 else self.errors[0]


def test_outcome_stays_unknown_if_later_attempts_are_unavailable(monkeypatch):
    """A failing fsync can stop a node before it responds, so the first attempt may have succeeded."""
    monkeypatch.setattr(inject, "time", SimpleNamespace(monotonic=count(step=0.004).__next__))
    client = SilentClient(OutcomeUnknown("no answer"), Unavailable("the node is gone"))
    with pytest.raises(OutcomeUnknown, match="may be active"):
        inject.send(client, "tcp://127.0.0.1:1", inject.HEAL, timeout_seconds=0.01)
    client = SilentClient(Unavailable("the node is gone"))
    with pytest.raises(Unavailable, match="the node is gone"):
        inject.send(client, "tcp://127.0.0.1:1", inject.HEAL, timeout_seconds=0.01)


@pytest.mark.parametrize("seconds", [-1, 3601, float("inf"), float("nan"), "1", None, True])
def test_invalid_stall_duration_is_reported_in_seconds(seconds):
    with pytest.raises(InvalidRequest, match=facts("seconds: ... 0 ... 3600")):
        inject.stall_fault("applier", seconds)
