"""Parsing, validation and activation of JSON fault requests."""

import json

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from tests.wording import facts, mentions
from zraft.bus.encoding import pack_bus, unpack_bus
from zraft.errors import InvalidRequest
from zraft.messages import KillRequest, SetFaults, TraceRequest
from zraft.node.faults.state import HEALTHY_DISK, HEALTHY_LINK, MAX_DELAY_MS, DiskRule, Faults, LinkRule, parse_fault

CUT = {"drop": 1}


def parsed(fault):
    return parse_fault(json.dumps(fault).encode())


def links(rules):
    """Return the rules in the form in which the node gets them."""
    fault = parsed({"op": "links", "rules": rules})
    assert isinstance(fault, SetFaults)
    return fault.faults["links"]


def rejection(fault):
    with pytest.raises(InvalidRequest) as caught:
        parsed(fault)
    return str(caught.value)


# --- accepted faults


def test_each_op_is_parsed():
    assert parsed({"op": "kill-actor", "actor": "applier", "boundary": 3}) == KillRequest(0, "applier", 3)
    assert parsed({"op": "kill-actor", "actor": "applier"}) == KillRequest(0, "applier", 0)
    assert parsed({"op": "disk", "slow_ms": [1, 2.5], "full": True, "fail_sync": True}) == SetFaults(
        0, {"disk": {"slow_ms": [1, 2.5], "full": True, "fail_sync": True}}
    )
    assert parsed({"op": "trace"}) == TraceRequest(0, False, 0, 0)
    assert parsed({"op": "trace", "all": True, "id": 7, "start": 9}) == TraceRequest(0, True, 7, 9)
    assert parsed({"op": "disk"}) == SetFaults(0, {"disk": {}})
    assert parsed({"op": "links", "rules": {}}) == SetFaults(0, {"links": {}})
    assert parsed({"op": "heal"}) == SetFaults(0, {"links": {}, "disk": {}}, end_stalls=True)


def test_fields_without_effect_are_omitted():
    assert links({"n2": {"in": {}, "out": {"drop": 0, "delay_ms": [0, 0]}}, "n3": {"in": CUT, "out": {}}}) == {
        "n3": {"in": CUT}
    }
    assert parsed({"op": "disk", "slow_ms": [0, 0], "full": False, "fail_sync": False}) == SetFaults(0, {"disk": {}})


def test_empty_rule_exempts_a_peer_from_the_wildcard():
    assert links({"*": {"in": CUT}, "n2": {}}) == {"*": {"in": CUT}, "n2": {}}
    assert links({"*": {"in": {}}, "n2": {}}) == {}


# --- rejected faults


@pytest.mark.parametrize(
    ("fault", "message"),
    [
        (7, "fault ... JSON object ... 7"),
        ({}, "op: ... kill-actor, stall-actor, links, disk ... heal ... None"),
        ({"op": "burn"}, "op: ... kill-actor, stall-actor, links, disk ... heal ... 'burn'"),
        ({"op": "heal", "node": "n1"}, "a fault: unknown field 'node' ... op"),
        ({"op": "trace", "all": 1}, "trace ... true or false for all"),
        ({"op": "trace", "id": "7"}, "trace ... integers for id and start"),
        ({"op": "trace", "start": -1}, "trace ... integers for id and start"),
        ({"op": "trace", "start": 1 << 64}, "trace ... integers for id and start"),
        ({"op": "links"}, "rules: ... JSON object ... None"),
        ({"op": "links", "rules": {"n2": CUT}}, "rules.n2: unknown field 'drop' ... in, out"),
        ({"op": "links", "rules": {"n2": {"in": 1}}}, "rules.n2.in: ... JSON object ... 1"),
        ({"op": "links", "rules": {"n2": {"in": {"lose": 1}}}}, "unknown field 'lose' ... drop, delay_ms"),
        ({"op": "links", "rules": {"": {"in": CUT}}}, "rules: ... name ... ''"),
        ({"op": "links", "rules": {"n" * 65: {"in": CUT}}}, "rules: ... name ... 'nnnn"),
        ({"op": "disk", "slow": 5}, "a fault: unknown field 'slow' ... op, slow_ms, full, fail_sync"),
        ({"op": "disk", "full": 1}, "full: ... true or false ... 1"),
        ({"op": "disk", "fail_sync": "yes"}, "fail_sync: ... true or false ... 'yes'"),
    ],
)
def test_invalid_fault_is_rejected_with_a_reason(fault, message):
    assert mentions(rejection(fault), message)


@pytest.mark.parametrize("drop", ["NaN", "Infinity", "-0.1", "1.01", "1e999", "true", '"1"', "null", "[]", "9" * 400])
def test_drop_must_be_between_0_and_1(drop):
    with pytest.raises(InvalidRequest, match=facts("rules.n2.out.drop: ... 0 ... 1")):
        parse_fault(b'{"op": "links", "rules": {"n2": {"out": {"drop": %s}}}}' % drop.encode())


@pytest.mark.parametrize(
    "span", ["5", "[5]", "[5, 4]", "[-1, 4]", "[0, 60001]", "[0, NaN]", "[NaN, 5]", "[0, 1e999]", "[true, true]", "{}"]
)
def test_delays_must_be_valid_ranges(span):
    words = facts(f"[min, max] ... 0 ... {MAX_DELAY_MS}")
    with pytest.raises(InvalidRequest, match=words):
        parse_fault(b'{"op": "links", "rules": {"*": {"in": {"delay_ms": %s}}}}' % span.encode())
    with pytest.raises(InvalidRequest, match=words):
        parse_fault(b'{"op": "disk", "slow_ms": %s}' % span.encode())


JUNK = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(st.characters(), max_size=5) | st.just(CUT),
    lambda inner: (
        st.lists(inner, max_size=3)
        | st.dictionaries(
            st.sampled_from(["in", "out", "drop", "delay_ms", "n2", "n9", "*"]) | st.text(st.characters(), max_size=3),
            inner,
            max_size=4,
        )
    ),
    max_leaves=12,
)
FIELDS = st.sampled_from(["op", "rules", "slow_ms", "full", "fail_sync", "actor", "boundary", "\ud800"])
OPS = st.sampled_from(["links", "disk", "heal", "kill-actor"])


@pytest.mark.slow
@given(
    st.binary(max_size=40)
    | JUNK.map(lambda junk: json.dumps(junk).encode())
    | st.builds(
        lambda op, fields: json.dumps({**fields, "op": op}).encode(), OPS, st.dictionaries(FIELDS, JUNK, max_size=3)
    )
)
@example(b'{"op": "kill-actor", "actor": "\\ud800"}')
@example(b'{"op": "links", "rules": {"\\ud800": {"in": {"drop": 1}}}}')
@example(b'{"op": "\\ud800"}')
@example(b"[" * 100_000)
@example(b'{"op": "disk", "full": ' + b"9" * 100_000 + b"}")
def test_arbitrary_input_is_accepted_or_cleanly_rejected(body):
    """A valid fault can be serialized and activated. Anything else yields a short, encodable one-line error."""
    faults = Faults()
    faults.peers = {"n2"}
    try:
        fault = parse_fault(body)
    except InvalidRequest as error:
        assert "\n" not in str(error) and 0 < len(str(error).encode()) < 1000
        return
    message = unpack_bus(pack_bus("frontend", 1, 1, fault._replace(token=5))).message
    if isinstance(message, SetFaults):
        faults.set(message.faults).encode()
        json.dumps(faults.in_force(), allow_nan=False)
        assert all(0 <= faults.link(peer, way).drop <= 1 for peer in ("n2", "n3") for way in ("in", "out"))


# --- active faults


def test_peer_rule_overrides_the_wildcard():
    faults = Faults()
    faults.peers = {"n2", "n3"}
    assert faults.set({"links": links({"n2": {"in": CUT}, "*": {"out": {"delay_ms": [1, 2]}}})}) == ""
    assert faults.link("n2", "in") == LinkRule(1, (0, 0))
    assert faults.link("n2", "out") == HEALTHY_LINK, "the wildcard does not apply to a named peer"
    assert faults.link("n3", "in") == HEALTHY_LINK
    assert faults.link("n3", "out") == faults.link("later", "out") == LinkRule(0, (1, 2))


def test_link_and_disk_rules_are_replaced_independently():
    faults = Faults()
    faults.peers = {"n2", "n3"}
    assert (faults.in_force(), faults.any_link) == ({}, False)
    faults.set({"links": {"n2": {"in": CUT}}})
    faults.set({"disk": {"full": True, "slow_ms": [5, 6]}})
    assert faults.in_force() == {"links": {"n2": {"in": CUT}}, "disk": {"full": True, "slow_ms": [5, 6]}}
    assert (faults.disk, faults.any_link) == (DiskRule((5, 6), True, False), True)
    faults.set({"links": {"n3": {"out": CUT}}})
    assert faults.link("n2", "in") == HEALTHY_LINK
    faults.set({"disk": {"fail_sync": True}})
    assert faults.in_force() == {"links": {"n3": {"out": CUT}}, "disk": {"fail_sync": True}}
    faults.set({"links": {}, "disk": {}})
    assert (faults.in_force(), faults.disk, faults.any_link) == ({}, HEALTHY_DISK, False)
    assert faults.link("n3", "out") == HEALTHY_LINK


def test_rule_for_an_unknown_peer_is_rejected_atomically():
    faults = Faults()
    faults.peers = {"n2", "n3"}
    faults.set({"links": {"n2": {"in": CUT}}})
    before = faults.in_force()
    message = faults.set({"links": {"n2": {"in": CUT}, "n1": {"in": CUT}}, "disk": {"full": True}})
    assert mentions(message, "rules: ... 'n1' ... n2, n3")
    assert (faults.in_force(), faults.disk) == (before, HEALTHY_DISK)


@pytest.mark.parametrize("ms", [b"-1", b"1.5", b"true"])
def test_a_stall_needs_a_valid_duration(ms):
    with pytest.raises(InvalidRequest, match="ms: "):
        parse_fault(b'{"op": "stall-actor", "actor": "applier", "ms": %s}' % ms)
