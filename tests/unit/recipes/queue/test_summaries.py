"""Many queues are found and summarized in few requests, and polling a queue does not read its delayed jobs."""

import asyncio
from random import Random

import pytest

from tests.unit.recipes.virtual_node import in_virtual_time
from zraft.errors import Unsupported
from zraft.recipes import AsyncQueue, QueueCounts
from zraft.recipes.adapters import awaited
from zraft.recipes.queue import hints
from zraft.recipes.queue.admin import discovery, listing, summaries
from zraft.recipes.queue.admin.discovery import all_queues, find_queues
from zraft.recipes.queue.admin.listing import FEW_CLAIMS, count_items, list_items
from zraft.recipes.queue.admin.summaries import HEAD_KEYS, Summary, summarize
from zraft.recipes.queue.layout import MAX_NAME_BYTES, Layout

UNIX_NS = 1_767_000_000_123_000_000


@pytest.fixture(autouse=True)
def unix_time(monkeypatch):
    """Virtual time starts at 0, before which no job can be due."""
    monkeypatch.setattr(Layout, "_due_time", lambda _, delay: b"%016x" % (UNIX_NS + round(delay * 1e9)))
    monkeypatch.setattr(summaries, "seconds_until_due", lambda name: (int(name[:16], 16) - UNIX_NS) / 1e9)


def jobs(queue, count, due_in=-1.0, claim=None):
    layout = Layout(queue)
    names = [layout.new_name(due_in + number / 1000) for number in range(count)]
    claims = {} if claim is None else {layout.claims + name: claim for name in names}
    return {layout.items + name: b"" for name in names} | claims


@pytest.mark.parametrize(
    "name_of", [lambda number: b"customers/%d/mail" % number, lambda number: Random(number).randbytes(8).hex().encode()]
)
@pytest.mark.thorough
@in_virtual_time
async def test_two_thousand_busy_queues_take_a_few_dozen_requests(node, name_of):
    names = sorted(map(name_of, range(2_000)))
    keys = {}
    for name in names:
        keys |= jobs(name, 1, -9, b"") | jobs(name, 17) | jobs(name + b"/dead", 1)
    await node.client.set_many(keys)
    client, frames = awaited(node.client), node.frames
    assert await all_queues(client, b"") == names
    assert {each.counts for each in await summarize(client, names)} == {QueueCounts(17, 0, 1, 1)}
    assert node.frames - frames <= 60


@pytest.mark.parametrize("seed", range(8))
@in_virtual_time
async def test_any_mixture_of_queues_and_other_keys_is_found(node, monkeypatch, seed):
    monkeypatch.setattr(discovery, "SEARCH_KEYS", 37)
    random = Random(seed)
    parts = [b"", b"a", b"a/", b"-", b"0", b"\0", b"\xff", b"e/", b"z"]
    names = {b"".join(random.choices(parts, k=4)) for _ in range(41)}
    keys = {}
    for name in sorted(names):
        keys |= jobs(name + random.choice([b"", b"/dead"]), random.choice([1, 2, 19]), claim=random.choice([None, b""]))
        keys |= {name + random.choice(parts[1:]) + b"%d" % at: b"" for at in range(random.choice([0, 0, 1, 151]))}
    await node.client.set_many(keys)
    assert await all_queues(awaited(node.client), b"") == sorted(names)
    limit = random.choice([1, 7])
    found, start = await find_queues(awaited(node.client), b"", b"", limit)
    while start:
        page, start = await find_queues(awaited(node.client), b"", start, limit)
        found += page
    assert set(found) == names


@in_virtual_time
async def test_the_longest_names_fit_into_the_transactions(node):
    names = [(b"%03d" % number).rjust(MAX_NAME_BYTES, b"q") for number in range(301)]
    await node.client.set_many({key: value for name in names for key, value in jobs(name, 3, claim=b"").items()})
    assert await all_queues(awaited(node.client), b"") == names
    assert {each.counts.claimed for each in await summarize(awaited(node.client), names)} == {3}


@pytest.mark.parametrize("claimed", [0, 3, HEAD_KEYS + 5, FEW_CLAIMS + 5])
@in_virtual_time
async def test_the_oldest_due_job_is_the_first_one_without_a_claim(node, claimed):
    delayed = 2 if claimed else 0
    keys = jobs(b"q", claimed, -900, b"") | jobs(b"q", 3, -313) | jobs(b"q", delayed, 600, b"delayed")
    await node.client.set_many(keys | jobs(b"early", 1, 600))
    busy, early = await summarize(awaited(node.client), [b"q", b"early"])
    assert busy == Summary(QueueCounts(3, delayed, claimed, 0), 313, 0)
    assert early.oldest_due_seconds == 0


@in_virtual_time
async def test_claims_of_deleted_jobs_do_not_make_a_claimed_job_look_waiting(node):
    deleted = {key: b"" for key in jobs(b"q", HEAD_KEYS, -9_000, b"") if b"/claims/" in key}
    await node.client.set_many(deleted | jobs(b"q", 1, -900, b"") | jobs(b"q", HEAD_KEYS + 1, -313))
    [summary] = await summarize(awaited(node.client), [b"q"])
    assert summary.oldest_due_seconds == 313


@in_virtual_time
async def test_waiting_clients_are_counted_if_the_leader_knows_them(node, monkeypatch):
    async def unsupported(*_):
        raise Unsupported("unknown query")

    take = asyncio.create_task(AsyncQueue(node.client, "idle").take(1))
    await asyncio.sleep(0.1)
    assert await summarize(awaited(node.client), [b"idle"]) == [Summary(QueueCounts(0, 0, 0, 0), None, 1)]
    monkeypatch.setattr(hints, "waited_queues", unsupported)
    assert await summarize(awaited(node.client), [b"idle"]) == [Summary(QueueCounts(0, 0, 0, 0), None, None)]
    await take


@in_virtual_time
async def test_a_page_reads_only_its_part_of_the_waited_queues(node, monkeypatch):
    names = [b"q%04d" % number for number in range(3_511)]
    starts = []

    async def waited_queues(client, start, end):
        starts.append(start)
        return [(name, 1) for name in names if name >= start][: discovery.MAX_QUEUE_NAMES]

    monkeypatch.setattr(hints, "waited_queues", waited_queues)
    assert await find_queues(awaited(node.client), b"", names[1_207], 50) == (names[1_207:1_257], names[1_257])
    assert starts == [names[1_207]]
    assert await all_queues(awaited(node.client), b"") == names


@pytest.mark.parametrize("waiting_at", [(), (-313,), (-313, 1_800, 9_000)])
@in_virtual_time
async def test_polling_the_waiting_jobs_reads_few_of_the_delayed_ones(node, monkeypatch, waiting_at):
    keys = jobs(b"q", 2, -900, b"") | jobs(b"q", 3_001, 600, b"delayed") | jobs(b"q", 3_001, 3_600, b"delayed")
    waiting = [key for due_in in waiting_at for key in jobs(b"q", 1, due_in)]
    await node.client.set_many(keys | dict.fromkeys(waiting, b""))
    monkeypatch.setattr("zraft.statemachine.capacity.MAX_SCANNED_KEYS", 10)
    client, read_page, pages = awaited(node.client), listing.read_page, []

    async def record_page(*arguments, **options):
        pages.append(await read_page(*arguments, **options))
        return pages[-1]

    monkeypatch.setattr(listing, "read_page", record_page)
    assert await count_items(client, b"q", estimates=True) == QueueCounts(len(waiting), 6_002, 2, 0)
    items, following = await list_items(client, b"q", "waiting", b"", 50, estimates=True)
    assert ([item.entry.key for item in items], following) == (waiting, b"")
    assert sum(map(len, pages)) < 700


@in_virtual_time
async def test_a_few_claims_that_are_not_due_are_not_taken_for_delays(node):
    await node.client.set_many(jobs(b"q", 3, 600, b""))
    assert await count_items(awaited(node.client), b"q", estimates=True) == QueueCounts(0, 0, 3, 0)
