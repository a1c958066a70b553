"""A STREAM request stays pending in the applier and the frontend until its credit or its time is used up.

Safety rule: every-change-once.
"""

import random

import pytest

from tests.sampling import sampled
from tests.unit.actors.applier_harness import ApplierHarness, entries
from tests.unit.actors.frontend_harness import OK, PARTIAL, STREAM, A, FrontendHarness
from tests.unit.actors.watch_requests import ALL, changes, one, watch
from zraft.actors.applier import watches
from zraft.flow.limits import STREAM_RESPONSES
from zraft.messages import Responses, Watch
from zraft.protocol import watch_index
from zraft.protocol.codec import ResultCode, decode_result, prefix_end
from zraft.protocol.watch_index import WatchIndex
from zraft.protocol.wire.clients import WATCH_MS, split_partial
from zraft.statemachine import history
from zraft.statemachine.machine import StateMachine

END = "end"


@pytest.fixture
def scene(monkeypatch):
    """An applier whose entry N created revision N - 2, up to revision 8. Its history holds 12 revisions."""
    monkeypatch.setattr(history, "HISTORY_BYTES", 17_500)
    monkeypatch.setattr(history, "SLACK_BYTES", 0)
    scene = ApplierHarness().begin()
    scene.say(entries(1, 10))
    scene.responses()
    return scene


def stream(*requests):
    return Watch(requests, are_streams=True)


def responses(scene):
    """Return (the revision that it continues from or END, the revisions of its changes, its revision) for each."""
    found = []
    for _, status, body in scene.responses():
        since, result = split_partial(body) if status == PARTIAL else (END, body)
        code, *values = decode_result(result)
        found.append((since, [change[2] for change in values[0]] if code == ResultCode.OK else code, values[-1]))
    return found


def test_a_stream_gets_a_response_for_each_change_until_its_credit_is_used_up(scene):
    scene.say(stream(watch(1, 6, *ALL)))
    assert responses(scene) == [(6, [7, 8], 8)]
    for revision in range(9, 7 + STREAM_RESPONSES):
        scene.say(entries(revision + 2, revision + 2))
        assert responses(scene) == [(revision - 1, [revision], revision)]
    scene.say(entries(revision + 3, revision + 3))
    assert responses(scene) == [(revision, [revision + 1], revision + 1), (END, [], 6)]
    assert not scene.applier.watches


def test_a_response_names_the_last_one_that_was_sent_although_other_keys_have_changed(scene):
    scene.say(stream(watch(1, 8, b"key 000012", b"key 000014")))
    for index in (11, 12, 13):
        scene.say(entries(index, index))
    assert responses(scene) == [(8, [10], 10), (10, [11], 11)]


def test_a_large_response_ends_a_stream(scene, monkeypatch):
    monkeypatch.setattr("zraft.flow.limits.STREAM_BYTES", 2_500)
    scene.say(stream(watch(1, 4, *ALL), watch(2, 7, *ALL)))
    assert responses(scene) == [(END, [5, 6, 7, 8], 8), (7, [8], 8)]
    scene.say(entries(11, 12))
    assert responses(scene) == [(8, [9, 10], 10), (END, [], 7)]


def test_a_stream_that_lags_ends_so_that_its_client_sets_the_pace(scene, monkeypatch):
    monkeypatch.setattr(history, "MAX_SCANNED_CHANGES", 3)
    scene.say(stream(watch(1, 0, *ALL)))
    assert responses(scene) == [(END, [1, 2, 3], 3)]


def test_a_stream_ends_on_time_with_the_current_revision(scene):
    began_ms = scene.clock.now_ms
    scene.say(stream(watch(1, 8, *one(11)), watch(2, 8, *one(99))))
    scene.clock.now_ms += 1_000
    scene.say(entries(11, 11), entries(12, 12))
    assert responses(scene) == [(8, [9], 9)]
    scene.wake()
    assert scene.clock.now_ms == began_ms + WATCH_MS
    assert responses(scene) == [(9, [], 10), (END, [], 8), (END, [], 10)]


def test_a_stream_that_has_begun_leaves_its_error_to_the_next_request(scene):
    scene.say(stream(watch(1, 7, *ALL), watch(2, 8, *ALL)))
    scene.responses()
    scene.say(entries(11, 30))
    assert responses(scene) == [(END, [], 7), (END, ResultCode.FORGOTTEN, 16)]


def test_a_stream_that_is_ahead_of_a_replaced_state_does_not_become_a_read(scene):
    """The read would start after the changes that were sent, which the client may have missed."""
    scene.say(stream(watch(1, 7, *ALL)))
    scene.responses()
    scene.applier.use_machine(StateMachine())
    scene.clock.now_ms += WATCH_MS
    scene.wake()
    assert (responses(scene), scene.context.taken_for("consensus")) == ([(END, [], 7)], [])


def test_a_request_for_fragments_gets_one_response(scene):
    scene.say(stream(changes(1, 7, False, False, True, True, 0)))
    assert responses(scene) == [(END, [8], 8)]


def test_a_stream_that_runs_again_starts_over(scene):
    scene.say(stream(watch(1, 7, *ALL)))
    scene.clock.now_ms += 1_000
    scene.say(stream(watch(1, 7, *ALL)))
    assert responses(scene) == [(7, [8], 8), (7, [8], 8)]
    assert scene.applier.wakeup_ms == scene.clock.now_ms + WATCH_MS


def test_a_change_is_encoded_once_however_many_slices_it_takes(scene, monkeypatch):
    monkeypatch.setattr(watches, "MAX_GROUPS", 10)
    scene.say(Watch(tuple(watch(token, 7, *ALL) for token in range(25))))
    scene.wake()
    assert len({id(body) for _, _, body in scene.responses()}) == 1
    scene.say(entries(11, 11))
    scene.wake()
    assert responses(scene) == [(END, [8, 9], 9)] * 5


def test_the_frontend_keeps_a_stream_until_its_final_response():
    scene = FrontendHarness()
    [(_, message)] = scene.ask((7, STREAM, b"query"))
    [(token, _)] = message.watches
    rows = [(PARTIAL, b"1"), (PARTIAL, b"2"), (OK, b"3"), (PARTIAL, b"4")]
    scene.say("applier", Responses(tuple((token, *row) for row in rows)))
    assert message.are_streams and scene.answers(A) == [(7, *row) for row in rows[:3]]
    assert scene.actor.status()["client_watches"] == 0


# ---- matching ------------------------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("seed", sampled(range(5), [0]))
def test_the_index_finds_exactly_the_affected_ranges(seed):
    rng = random.Random(seed)

    def key():
        return bytes(rng.choices(b"\x00ab\xff", k=rng.randrange(5)))

    index, waiting = WatchIndex(), {}
    for token in range(3_000):
        start = key()
        waiting[token] = start, rng.choice([None, key(), start + b"\0", prefix_end(start), prefix_end(start)])
        index.add(token, *waiting[token])
        if rng.random() < 0.2:
            gone = rng.choice(list(waiting))
            index.discard(gone, *waiting.pop(gone))
        if rng.random() < 0.05:
            keys = [key() for _ in range(rng.choice([1, 2, 50]))]
            expected = {
                each
                for each, (start, end) in waiting.items()
                if any(start <= key and (end is None or key < end) for key in keys)
            }
            assert {each for tokens in index.pop_affected(keys) for each in tokens} == expected
            waiting = {each: key_range for each, key_range in waiting.items() if each not in expected}
    for token, key_range in waiting.items():
        index.discard(token, *key_range)
    assert not any(vars(index).values())


@pytest.mark.parametrize("end", [b"jobs/%d0", b"jobs/%d/z"], ids=["prefixes", "ranges"])
def test_a_change_is_not_compared_with_unrelated_ranges(monkeypatch, end):
    compared, has_key_in = [], watch_index.has_key_in
    monkeypatch.setattr(watch_index, "has_key_in", lambda *args: compared.append(args) or has_key_in(*args))
    index = WatchIndex()
    for token in range(5_000):
        index.add(token, b"jobs/%d/" % token, end % token)
    assert (index.pop_affected([b"jobs/77/a"]), len(compared)) == ([{77: None}], 1)
