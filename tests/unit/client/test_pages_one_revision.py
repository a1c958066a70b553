"""Reads that take several requests return the state at one revision, whatever happens between the requests."""

import asyncio
import json
from random import Random

import pytest

import zraft
from tests.unit.client.batches import singles
from tests.unit.client.direct_client import DirectClient
from tests.unit.recipes.virtual_node import in_virtual_time
from tests.wording import facts
from zraft.client import pages
from zraft.client.values import Entries, KeyValue
from zraft.protocol.codec import Query, ResultCode, decode_query, encode_result
from zraft.protocol.kinds import RequestKind
from zraft.protocol.txn_schema import Read
from zraft.protocol.wire.clients import ResponseStatus, cluster_text, unpack_requests
from zraft.statemachine.machine import StateMachine
from zraft.txn import delete, entry, put

KEYS = [b"k/%02d" % number for number in range(12)]


class Disturbed(DirectClient):
    """Calls `disturb` with another client before each request of a read. `states` has the keys at each revision."""

    def __init__(self, disturb):
        super().__init__()
        self.disturb, self.requests = disturb, 0
        self.other = DirectClient()
        self.other.session, self.other.machine = self.session, self.machine
        self.states = {}
        self.contents = {}
        self.write(dict.fromkeys(KEYS[:8], b"0"))

    def write(self, values):
        steps = [delete(key) if value is None else put(key, value) for key, value in values.items()]
        self.contents = {key: value for key, value in {**self.contents, **values}.items() if value is not None}
        self.states[self.other.txn([], steps).revision] = self.contents

    def compact(self):
        for _ in range(2):
            self.states[revision := self.other.set("elsewhere", "")] = self.contents
        self.other.compact_history(revision)

    def _execute(self, step, *_):
        if not isinstance(step, list):
            self.requests += 1
            if self.requests > 2000:
                raise zraft.Unavailable("timed out")
            self.disturb(self)
        return super()._execute(step)


@pytest.fixture(autouse=True)
def small_pages(monkeypatch):
    monkeypatch.setattr(pages, "PAGE_ENTRIES", 2)
    monkeypatch.setattr(pages, "CATCH_UP_KEYS", 3)


def at_random(seed):
    rng = Random(seed)

    def disturb(client):
        if rng.random() < 0.5:
            client.write({key: rng.choice([None, b"%d" % client.requests, b"0"]) for key in rng.sample(KEYS, 2)})
        if rng.random() < 0.15:
            client.compact()

    return disturb


@pytest.mark.parametrize("descending", [False, True])
@pytest.mark.parametrize("options", [{}, {"limit": 5}, {"where": [entry.value == "0"]}], ids=["all", "limit", "where"])
def test_a_range_shows_the_state_at_its_revision(descending, options):
    for seed in range(40):
        client = Disturbed(at_random(seed))
        found = client.range("k/", descending=descending, **options)
        state = sorted(client.states[found.revision].items(), reverse=descending)
        expected = [each for each in state if each[1] == b"0" or "where" not in options][: options.get("limit")]
        assert (found, found.total) == (expected, len(state)), seed


@pytest.mark.slow
def test_get_many_shows_the_state_at_one_revision():
    for seed in range(60):
        client = Disturbed(at_random(seed))
        values = client.get_many(KEYS)
        assert any(values == [state.get(key) for key in KEYS] for state in client.states.values()), seed


@pytest.mark.slow
def test_get_many_in_a_transaction_shows_the_snapshot_of_its_other_reads():
    for seed in range(60):
        client = Disturbed(at_random(seed))
        values = client.transact(lambda t: [*t.get_many(KEYS[:5]), t.get(KEYS[5]), *t.get_many(KEYS[6:])])
        assert any(values == [state.get(key) for key in KEYS] for state in client.states.values()), seed


def test_a_range_is_finished_although_no_revision_lasts_for_all_its_pages():
    def disturb(client):
        if client.requests % 4 == 0:
            client.write({KEYS[0]: b"%d" % client.requests})
            client.compact()

    client = Disturbed(disturb)
    assert dict(found := client.range("k/")) == client.states[found.revision]


@pytest.mark.slow
def test_a_range_that_never_finishes_names_the_cause():
    with pytest.raises(zraft.Unavailable, match=facts("timed out ... compaction ... timeout")):
        Disturbed(Disturbed.compact).range("k/")


def test_get_many_reads_again_only_what_may_have_changed():
    client = Disturbed(lambda client: None)
    assert client.get_many(KEYS) == [b"0"] * 8 + [None] * 4 and client.requests == 12
    client = Disturbed(Disturbed.compact)
    assert client.get_many(KEYS[:8]) == [b"0"] * 8 and client.requests == 8
    client = Disturbed(lambda client: client.write({KEYS[7]: b"%d" % client.requests}))
    assert client.get_many(KEYS[:8]) == [b"0"] * 7 + [b"1"] and client.requests == 9


@pytest.mark.parametrize("prefix", ["", "k/"], ids=["client", "namespace"])
@pytest.mark.parametrize("is_present", [False, True])
@in_virtual_time
async def test_get_many_reads_keys_again_in_batches(node, monkeypatch, prefix, is_present):
    keys, queries, start_query = [f"k/{number}" for number in range(600)], [], StateMachine.start_query
    await node.client.set_many(dict.fromkeys(keys if is_present else ["other"], "old"))
    before = await node.client.revision()
    await node.client.set_many(dict.fromkeys(keys if is_present else ["other"], "new"))

    def begin_in_the_past(machine, data, *arguments):
        queries.append(decode_query(data)[0])
        if len(queries) == 1:  # as if the second write had followed this read
            return encode_result(ResultCode.OK, (b"k/0", b"old", 1, 1, 1) if is_present else None, before)
        return start_query(machine, data, *arguments)

    monkeypatch.setattr(StateMachine, "start_query", begin_in_the_past)
    client = node.client.namespace(prefix) if prefix else node.client
    values = await client.get_many([key.removeprefix(prefix) for key in keys])
    assert values == [b"old" if is_present else None] * 600
    assert queries == [Query.GET] * 600 + [Query.VALUES] * 5


def test_get_many_reads_singly_what_no_batch_has_returned(monkeypatch):
    monkeypatch.setattr(pages, "PAGE_BYTES", 100)
    test_get_many_shows_the_state_at_one_revision()


def test_get_many_reads_again_only_in_the_cluster_of_its_first_reads():
    plan = pages.read_values([b"a", b"b"])
    origin = next(plan)[0].origin
    (batch,) = plan.send([(None, 1), (None, 2)])
    (single,) = plan.send([()])  # the value did not fit into the response
    assert origin is not None and batch.origin is origin and single.origin is origin


def test_a_stale_read_does_not_catch_up_with_a_node_that_lags():
    plan = pages.read_pages(Read(b"a", None), stale=True)
    next(plan)
    plan.send(Entries([KeyValue(b"a", b"", 1, 9, 2)], 2, True, 9))
    plan.throw(zraft.RevisionCompacted(11))
    request = plan.send(Entries([], 1, False, 7))
    assert decode_query(request.body)[1][::2] == (0, Read(b"a", None, limit=2))


@pytest.mark.parametrize("method", ["range", "get_many"])
@in_virtual_time
async def test_a_read_starts_again_in_a_restored_cluster(node, method):
    """The keys go back to older values there, which their revisions do not show."""
    await node.client.set_many(dict.fromkeys(KEYS, "old"))
    backup = node.backup()
    await node.client.set_many(dict.fromkeys(KEYS, "new"))
    respond, serve = node._respond, node._serve

    def respond_once(*response):
        node._respond, node.is_down = lambda *_: None, True
        respond(*response)

    def serve_as_new_cluster(frame):
        (first_id, kind, named), *others = singles(unpack_requests(frame))
        own = cluster_text(node.store.cluster_id)
        if kind == RequestKind.STATUS:
            report = {"node": "n1", "role": "leader", "term": 1, "leader": "n1", "members": [], "cluster_id": own}
            respond(first_id, json.dumps(report).encode())
        elif kind == RequestKind.CLUSTER and named != own.encode():
            for request_id, *_ in others:
                respond(request_id, own.encode(), ResponseStatus.OTHER_CLUSTER)
        else:
            serve(frame)

    await asyncio.sleep(1)
    node._respond = respond_once
    reading = asyncio.ensure_future(getattr(node.client, method)("k/" if method == "range" else KEYS, timeout=60))
    await asyncio.sleep(1)
    node.restore(backup)
    node.store.cluster_id += 1
    node.is_down, node._respond, node._serve = False, respond, serve_as_new_cluster
    found = await reading
    assert (found if method == "get_many" else [each.value for each in found]) == [b"old"] * len(KEYS)
