"""The leader lists many queues in few requests."""

import asyncio
from itertools import product
from random import Random

import msgpack
import pytest

from tests.unit.recipes.virtual_node import in_virtual_time
from zraft.protocol.codec import Query, ResultCode, decode_result, encode_query
from zraft.protocol.key_layout import MAX_NAME_BYTES
from zraft.protocol.limits import MAX_BOUND_BYTES, MAX_KEY_BYTES
from zraft.protocol.query_schema import MAX_QUEUE_NAMES
from zraft.recipes import AsyncQueue, QueueCounts
from zraft.recipes.adapters import awaited
from zraft.recipes.queue.admin import listing, summaries
from zraft.recipes.queue.admin.listing import count_items, list_items
from zraft.recipes.queue.admin.summaries import Summary, summarize, summarize_all, summarize_one
from zraft.recipes.queue.layout import Layout

UNIX_NS = 1_767_000_000_123_000_000


@pytest.fixture(autouse=True)
def unix_time(monkeypatch):
    """Virtual time starts at 0, before which no job can be due."""
    monkeypatch.setattr(Layout, "_due_time", lambda _, delay, priority: b"%016x" % (UNIX_NS + round(delay * 1e9)))
    monkeypatch.setattr(summaries, "seconds_until_due", lambda name: (int(name[:16], 16) - UNIX_NS) / 1e9)


def jobs(queue, count, due_in=-1.0, claim=None):
    layout = Layout(queue)
    names = [layout.later_position(layout.new_name(), due_in + number / 1000) for number in range(count)]
    claims = {} if claim is None else {layout.claims + name: claim for name in names}
    return {layout.items + name: b"" for name in names} | claims


@pytest.mark.slow
@in_virtual_time
async def test_two_thousand_busy_queues_take_two_requests(node):
    names = sorted(b"customers/%d/mail" % number for number in range(2_000))
    keys = {}
    for name in names:
        keys |= jobs(name, 1, -9, b"") | jobs(name, 2) | jobs(name + b"/dead", 1)
    await node.client.set_many(keys)
    frames, expected = node.frames, Summary(QueueCounts(2, 0, 1, 1), 1, 0, 0)
    assert await summarize_all(awaited(node.client), b"") == dict.fromkeys(names, expected)
    assert node.frames - frames == 2


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
@in_virtual_time
async def test_any_mixture_of_queues_and_other_keys_is_found(node, seed):
    random = Random(seed)
    parts = [b"", b"a", b"a/", b"-", b"0", b"\0", b"\xff", b"e/", b"z"]
    names = {b"".join(random.choices(parts, k=4)) for _ in range(41)}
    keys = {}
    for name in sorted(names):
        claim = random.choice([None, b"", b"delayed"])
        keys |= jobs(name + random.choice([b"", b"/dead"]), random.choice([1, 2, 19]), claim=claim)
        keys |= {name + random.choice(parts[1:]) + b"%d" % at: b"" for at in range(random.choice([0, 0, 1, 151]))}
    await node.client.set_many(keys)
    client = awaited(node.client)
    queues = await summarize_all(client, b"")
    expected = [(name, await count_items(client, name)) for name in sorted(names)]
    assert [(name, each.counts) for name, each in queues.items()] == expected
    limit = random.choice([1, 7])
    found, start = await summarize(client, b"", b"", limit)
    while start:
        page, start = await summarize(client, b"", start, limit)
        assert len(page) <= limit
        found |= page
    assert found == queues


@pytest.mark.slow
@in_virtual_time
async def test_the_longest_names_fit_into_the_responses(node):
    longest = MAX_NAME_BYTES - len(node.client.namespace_prefix)
    names = [(b"%04d" % number).rjust(longest, b"q") for number in range(1_001)]
    await node.client.set_many({key: value for name in names for key, value in jobs(name, 1).items()})
    assert list(await summarize_all(awaited(node.client), b"")) == names


@pytest.mark.parametrize("claimed", [0, 3, 261])
@in_virtual_time
async def test_the_oldest_due_job_is_the_first_one_without_a_claim(node, claimed):
    delayed = 2 if claimed else 0
    keys = jobs(b"q", claimed, -900, b"") | jobs(b"q", 3, -313) | jobs(b"q", delayed, 600, b"delayed")
    await node.client.set_many(keys | jobs(b"early", 1, 600))
    queues = await summarize_all(awaited(node.client), b"")
    assert queues[b"q"] == Summary(QueueCounts(3, delayed, claimed, 0), 313, 0, 0)
    assert queues[b"early"].oldest_due_seconds == 0


@in_virtual_time
async def test_claims_of_deleted_jobs_do_not_make_a_claimed_job_look_waiting(node):
    deleted = {key: b"" for key in jobs(b"q", 32, -9_000, b"") if b"/claims/" in key}
    await node.client.set_many(deleted | jobs(b"q", 1, -900, b"") | jobs(b"q", 33, -313))
    assert (await summarize_one(awaited(node.client), b"q")).oldest_due_seconds == 313


@in_virtual_time
async def test_other_data_among_the_claims_does_not_make_a_job_look_claimed(node):
    await node.client.set_many(jobs(b"q", 2) | {"q/claims/2024-17": "water damage"})
    assert (await summarize_one(awaited(node.client), b"q")).counts == QueueCounts(2, 0, 0, 0)


@in_virtual_time
async def test_one_queue_is_summarized_whatever_is_nested_in_it(node):
    await node.client.set_many(jobs(b"q/a", 5) | jobs(b"q/dead", 2) | jobs(b"q", 1))
    found = [(await summarize_one(awaited(node.client), name)).counts for name in (b"q", b"q/dead", b"none", b"")]
    assert found == [QueueCounts(1, 0, 0, 2), QueueCounts(2, 0, 0, 0), *[QueueCounts(0, 0, 0, 0)] * 2]


@in_virtual_time
async def test_a_namespace_lists_only_its_own_queues(node):
    app = node.client.namespace("app/")
    await node.client.set_many(jobs(b"app", 1) | jobs(b"app/dead", 2) | jobs(b"app/q", 3) | jobs(b"apps/q", 4))
    waiting = asyncio.gather(AsyncQueue(app, "idle").take(1), AsyncQueue(node.client, "outside").take(1))
    await asyncio.sleep(0.1)
    found, start = await summarize(awaited(app), b"", b"", 1)
    while start:
        page, start = await summarize(awaited(app), b"", start, 1)
        found |= page
    rows = {name: (each.counts.waiting, each.waiting_clients) for name, each in found.items()}
    assert rows == {b"dead": (2, 0), b"idle": (0, 1), b"q": (3, 0)}
    assert await summarize_one(awaited(app), b"q") == found[b"q"]
    await waiting


@in_virtual_time
async def test_waiting_clients_are_counted_for_a_queue_without_keys(node):
    client, idle = awaited(node.client), Summary(QueueCounts(0, 0, 0, 0), None, 1, 0)
    take = asyncio.create_task(AsyncQueue(node.client, "idle").take(1))
    await asyncio.sleep(0.1)
    assert await summarize_all(client, b"") == {b"idle": idle}
    await take


@pytest.mark.slow
@in_virtual_time
async def test_queues_without_keys_come_in_pages_too(node, monkeypatch):
    client, names = awaited(node.client), [b"q%04d" % number for number in range(2_511)]
    waiters = [(node.client.namespace_prefix + name, 1) for name in names]
    monkeypatch.setattr(node.polls.waiters, "counts", lambda: waiters)
    page, following = await summarize(client, b"", names[1_207], 50)
    assert (list(page), following) == (names[1_207:1_257], names[1_257] + b"/")
    assert list(await summarize_all(client, b"")) == names


@pytest.mark.slow
@in_virtual_time
async def test_a_large_census_runs_in_short_steps(node):
    others = {b"other/%d" % number: b"" for number in range(5_000)}
    records = {b"q/.errors/%08x-%016x" % (number, 1): b"" for number in range(1_000)}
    await node.client.set_many(others | records | jobs(b"q", 5_000, -9, b"delayed") | jobs(b"q", 1, 600))
    steps = list(node.store.machine.start_query(encode_query(Query.QUEUES, b"", b"", b"", 9)))
    assert sum(steps) > 80_000 and max(steps) < 6_000


@in_virtual_time
async def test_no_argument_of_the_query_raises_in_the_applier(node):
    await node.client.set_many(jobs(b"q", 2))

    def code_of(*arguments):
        return decode_result(node.store.machine.query(msgpack.packb([Query.QUEUES, *arguments])))[0]

    valid = [b"", b"", b"", 9]
    wrong_keys = [None, 7, "q", [b"q"], b"q" * (MAX_BOUND_BYTES + 1)]
    wrong_limits = [None, b"", True, 1.0, -1, MAX_QUEUE_NAMES + 1]
    for at, wrong in enumerate([wrong_keys, wrong_keys, wrong_keys, wrong_limits]):
        for argument in wrong:
            assert code_of(*valid[:at], argument, *valid[at + 1 :]) == ResultCode.BAD_COMMAND, (at, argument)
    assert code_of(*valid[:3]) == code_of(*valid, 0) == ResultCode.BAD_COMMAND
    unusual = [b"", b"/", b"q", b"q/items/", b"\xff" * MAX_KEY_BYTES]
    assert {code_of(*each) for each in product(unusual, unusual, unusual, (0, 1))} == {ResultCode.OK}


@pytest.mark.slow
@pytest.mark.parametrize("waiting_at", [(), (-313,), (-313, 1_800, 9_000)])
@in_virtual_time
async def test_polling_the_waiting_jobs_stops_after_the_last_one(node, monkeypatch, waiting_at):
    keys = jobs(b"q", 2, -900, b"") | jobs(b"q", 301, 600, b"delayed") | jobs(b"q", 3_001, 10_000, b"delayed")
    waiting = [key for due_in in waiting_at for key in jobs(b"q", 1, due_in)]
    await node.client.set_many(keys | dict.fromkeys(waiting, b""))
    client, read_page, pages = awaited(node.client), listing.read_page, []

    async def record_page(*arguments, **options):
        pages.append(await read_page(*arguments, **options))
        return pages[-1]

    monkeypatch.setattr(listing, "read_page", record_page)
    items, following = await list_items(client, b"q", "waiting", b"", 50, estimates=True)
    assert ([item.entry.key for item in items], following) == (waiting, b"")
    assert sum(map(len, pages)) < (1_100 if len(waiting) > 1 else 100)


@in_virtual_time
async def test_a_queue_below_one_that_has_jobs_is_listed(node):
    await node.client.set_many(jobs(b"mail", 1) | jobs(b"mail/urgent", 1))
    assert list(await summarize_all(awaited(node.client), b"")) == [b"mail", b"mail/urgent"]
