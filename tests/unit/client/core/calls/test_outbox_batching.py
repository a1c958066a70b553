"""How queued writes are batched, and how the response to a batch completes each write."""

import pytest

from tests.unit.client.batches import single_id
from tests.unit.client.scripted_cluster import BUSY, NOT_LEADER, UNKNOWN, A, B, Script, ok
from zraft.client import requests
from zraft.client.core.calls.outbox import MAX_BATCH_BYTES, split_request_id
from zraft.errors import InvalidRequest, OutcomeUnknown
from zraft.protocol.codec import (
    MAX_BATCH_COMMANDS,
    MAX_VALUE_BYTES,
    Op,
    ResultCode,
    decode_command,
    encode_result,
    encode_revisions,
)
from zraft.protocol.kinds import RequestKind
from zraft.protocol.wire.clients import WHY_NO_LEADER, ResponseStatus, pack_responses, unpack_requests


class Batches(Script):
    """A script that exposes batches in their wire form. A is the leader."""

    def __init__(self):
        super().__init__()
        self.with_session()

    def items(self, endpoint=A):
        """Return the requests sent now, asserting that they go to `endpoint` unless it is None."""
        self.core.tick(self.now)
        sent = []
        for outgoing in self.core.frames_to_send(self.now):
            found = [item for item in unpack_requests(outgoing.frame) if item[1] != RequestKind.CLUSTER]
            if found[0][1] == RequestKind.ENDPOINTS:
                self._answer_endpoints(outgoing.endpoint, found[0][0])
                continue
            assert endpoint in (None, outgoing.endpoint)
            sent += found
        return sent

    def item(self, endpoint=A):
        (item,) = self.items(endpoint)
        return item

    def answer(self, item, status, body=b"", endpoint=A):
        frame = pack_responses(self.frontend_id[endpoint], [(item[0], int(status), body)])
        self.core.on_frame(endpoint, frame, self.now)


def numbers(item):
    _, first, _, op, arguments = decode_command(item[2])
    return list(range(first, first + (len(arguments[0]) if op == Op.BATCH else 1)))


def values(outcomes):
    assert all(outcome.times == 1 and outcome.error is None for outcome in outcomes)
    return [outcome.value for outcome in outcomes]


def three(script):
    wanted = [requests.set_key(b"a", b"1"), requests.delete_key(b"b"), requests.compare_and_set(b"c", None, b"3")]
    return [script.submit(request) for request in wanted]


OF_THREE = ok([ok(7), ok(False, 7), ok(True, 8)])


@pytest.fixture
def script():
    return Batches()


def test_queued_writes_form_one_command_with_individual_results(script):
    outcomes = three(script)
    item = script.item()
    assert split_request_id(item[0])[1] == 3
    session, first, acknowledged, op, (commands,) = decode_command(item[2])
    assert (session, first, acknowledged, op) == (1000, 2, 1, Op.BATCH)
    assert commands == ((Op.SET, b"a", b"1"), (Op.DELETE, b"b"), (Op.CAS, b"c", None, b"3"))
    script.answer(item, ResponseStatus.OK, OF_THREE)
    assert values(outcomes) == [7, False, True]
    script.set()
    assert decode_command(script.item()[2])[1:4] == (5, 4, Op.SET), "a single write is not batched"


def test_reads_are_not_batched_with_writes(script):
    script.set(), script.get(), script.set()
    read, write = script.items()
    assert (read[1], write[1]) == (RequestKind.READ, RequestKind.WRITE)
    assert split_request_id(read[0])[1] == 1 and numbers(write) == [2, 3]


@pytest.mark.parametrize("status", [BUSY, UNKNOWN, NOT_LEADER])
def test_a_batch_is_retried_with_the_same_sequence_numbers(script, status):
    outcomes = three(script)
    item = script.item()
    there = B if status == NOT_LEADER else A
    script.answer(item, status, B.encode() if status == NOT_LEADER else b"")
    script.now += 0.2
    again = script.item(there)
    assert again[0] != item[0] and numbers(again) == numbers(item) == [2, 3, 4]
    assert decode_command(again[2]) == decode_command(item[2])
    script.answer(again, ResponseStatus.OK, OF_THREE, there)
    assert values(outcomes) == [7, False, True]


def test_errors_distinguish_a_rejected_batch_from_an_unknown_outcome():
    for status, error in ((NOT_LEADER, "not applied"), (UNKNOWN, "may have been applied")):
        script = Batches()
        outcomes = three(script)
        script.answer(script.item(), status)
        script.core.close(script.now, lambda: None)
        assert all(error in str(outcome.error) for outcome in outcomes), status


def test_a_batch_from_an_expired_session_is_retried_in_a_new_session(script):
    outcomes = three(script)
    script.answer(script.item(), ResponseStatus.OK, encode_result(ResultCode.SESSION_UNKNOWN))
    opening = script.item()
    assert decode_command(opening[2])[3] == Op.OPEN_SESSION
    script.answer(opening, ResponseStatus.OK, ok(1001))
    again = script.item()
    assert decode_command(again[2])[:4] == (1001, 1, 0, Op.BATCH)
    script.answer(again, ResponseStatus.OK, OF_THREE)
    assert values(outcomes) == [7, False, True]


def test_an_invalid_command_does_not_fail_the_rest_of_its_batch(script):
    first, second, third = three(script)
    bad = encode_result(ResultCode.BAD_COMMAND, "no such thing")
    script.answer(script.item(), ResponseStatus.OK, ok([ok(7), bad, ok(True, 8)]))
    assert values([first, third]) == [7, True]
    assert isinstance(second.error, InvalidRequest) and "no such thing" in str(second.error)


@pytest.mark.parametrize(
    "body", [b"", ok(), ok(7), ok([ok(7)]), ok([ok(7), ok(False, 7), ok(True, 8), ok(9)]), ok([1, 2, 3])]
)
def test_a_malformed_batch_result_makes_every_outcome_unknown(script, body):
    outcomes = three(script)
    script.answer(script.item(), ResponseStatus.OK, body)
    assert all(isinstance(outcome.error, OutcomeUnknown) and outcome.times == 1 for outcome in outcomes)


def test_responses_to_unknown_request_ids_are_harmless(script):
    outcomes = three(script)
    item = script.item()
    script.answer((item[0] + 5, 0, b""), NOT_LEADER)  # as if the batch had eight calls
    script.answer((single_id(1 << 40), 0, b""), ResponseStatus.OK, ok(1))
    script.now += 0.2
    again = [item for item in script.items(None) if item[2] != WHY_NO_LEADER]
    assert len(again) <= 1 and all(outcome.error is None for outcome in outcomes)


def test_batches_are_bounded_in_number_and_in_bytes(script):
    for _ in range(MAX_BATCH_COMMANDS + 3):
        script.set()
    assert [len(numbers(item)) for item in script.items()] == [MAX_BATCH_COMMANDS, 3]
    script = Batches()
    for _ in range(5):
        script.set(bytes(MAX_BATCH_BYTES // 2 - 1000))
    script.set(bytes(MAX_VALUE_BYTES))
    script.set(b"small")
    items = script.items()
    assert [len(numbers(item)) for item in items] == [2, 2, 1, 1, 1]
    assert [number for item in items for number in numbers(item)] == [2, 3, 4, 5, 6, 7, 8]


def test_only_consecutive_sequence_numbers_are_batched(script):
    outcomes = [script.set() for _ in range(5)]
    item = script.item()
    script.answer(item, BUSY)
    assert outcomes[2].call is not None
    script.core.cancel(outcomes[2].call)
    script.now += 0.2
    again = script.items()
    assert [numbers(one) for one in again] == [[4], [2, 3], [5, 6]], "the canceled one is filled"


def test_a_late_response_to_a_retried_batch_is_accepted(script):
    outcomes = three(script)
    item = script.item()
    script.sign_of_life(A)
    for _ in range(12):  # on a live link, the batch is retried after a second
        script.now += 0.1
        script.items(None)
        script.sign_of_life(A)
    script.answer(item, ResponseStatus.OK, OF_THREE)
    assert values(outcomes) == [7, False, True]


@pytest.mark.parametrize("resent", [False, True])
def test_each_set_in_a_batch_gets_its_own_revision(script, resent):
    outcomes = [script.set() for _ in range(4)]
    item = script.item()
    assert outcomes[1].call is not None
    script.core.cancel(outcomes[1].call)
    script.sign_of_life(A)
    for _ in range(12 * resent):
        script.now += 0.1
        script.items(None)
        script.sign_of_life(A)
    answer = encode_result(ResultCode.OK, encode_revisions(100_000, 4))
    for _ in range(2):  # the duplicate is ignored
        script.answer(item, ResponseStatus.OK, answer)
    assert values([outcomes[0], *outcomes[2:]]) == [100_000, 100_002, 100_003] and not outcomes[1].times
    script.set()
    (item,) = script.items(None)
    _, first, low_water, _, _ = decode_command(item[2])
    assert low_water == first - 1, "all of them are settled"


def test_a_batch_that_failed_to_send_is_reported_as_not_applied(script):
    outcomes = three(script)
    (outgoing,) = script.core.frames_to_send(script.now)
    script.core.on_send_failed(outgoing, script.now)
    script.core.close(script.now, lambda: None)
    assert all("not applied" in str(outcome.error) for outcome in outcomes)
