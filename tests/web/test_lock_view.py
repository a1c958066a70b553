"""Long lines of contenders, and partitioners, in a browser."""

import json
import socket
from concurrent.futures import ThreadPoolExecutor

import pytest
from playwright.sync_api import expect

from tests.patience import PATIENT_SECONDS
from tests.unit.cli.programs import run_cli
from tests.web.data_api import all_pages, encode
from tests.web.data_page import MARKUP, browse, button
from zraft.client.adapters import BlockingAdapter
from zraft.client.processes import grant_to_process, this_process
from zraft.client.waiting import finish
from zraft.local.cluster import eventually
from zraft.recipes import Lock, Partitioner
from zraft.recipes.partitioner.assignment import Assignment


@pytest.fixture
def client(cluster):
    with cluster.client(15) as client:
        yield client


def join(client, name, count, identity, numbers):
    """Write the keys of a member that owns these partitions."""
    assignment = Assignment(name.encode(), count, identity)
    lease = finish(BlockingAdapter(client).run(grant_to_process(600))).id
    client.set(assignment.prefix + b"%x" % lease, assignment.member_value(False), lease=lease)
    client.txn([], [assignment.claim(number, lease) for number in numbers])


def test_all_contenders_of_a_large_semaphore_are_counted_and_listed(page, console, client):
    for lease in range(1000, 1055):
        client.set(f"large/{lease:x}", "semaphore 25", lease=client.grant_lease(600, lease).id)
    browse(page, console, "large", "locks")
    expect(page.locator("#data tbody th")).to_contain_text("25 holders, 30 waiters")
    page.get_by_role("link", name="35 more").click()
    expect(page.locator("#data .badge")).to_have_text(["Holder"] * 25 + [f"Waiter {each}" for each in range(1, 26)])
    button(page, "Next").click()
    expect(page.locator("#data .badge")).to_have_text([f"Waiter {each}" for each in range(26, 31)])


def test_a_restarted_handler_is_shown_with_its_current_token(page, console, cluster, client):
    tokens = []

    def handle(partition):
        tokens.append(partition.token)
        if len(tokens) == 1:
            raise ValueError("the first call fails")
        partition.wait()

    partitioner = Partitioner(client, "restarted", 1, ttl=600)
    with ThreadPoolExecutor(1) as pool:
        pool.submit(partitioner.run, handle)
        try:
            eventually("the second call", lambda: len(tokens) == 2, PATIENT_SECONDS)
            page.goto(f"{console.url}#/data/locks?prefix=restarted&lock=restarted/.partitions")
            expect(page.locator("#data tbody td").last).to_have_text(f"{tokens[1]:,}")
            options = ["-e", cluster.endpoints[0], f"--credentials={cluster.credentials or ''}", "-o", "json"]
            assert json.loads(run_cli(*options, "locks", "restarted").stdout)[-1]["token"] == tokens[1]
            assert [each.token for each in Lock(client, "restarted/.partitions/0").holders()] == tokens[1:]
        finally:
            partitioner.stop()


def test_partitions_are_summarized_by_process_and_listed_in_numeric_order(page, console, client, monkeypatch):
    monkeypatch.setattr(socket, "gethostname", lambda: MARKUP[:20])
    join(client, "shards", 13, "aa", [0, 1, 2, 10])
    join(client, "shards", 13, "bb", [3, 4, 5, 6, 7, 8, 11])
    browse(page, console, "shards", "locks")
    expect(page.locator("#data tbody th")).to_contain_text("13 partitions, 2 processes")
    expect(page.locator("#data .lock-value")).to_have_text(["0–2, 10", "3–8, 11", "9, 12"])
    expect(page.locator("#data .badge")).to_have_text(["Owns 4", "Owns 7", "2 unowned"])
    page.get_by_role("link", name="shards/.partitions").click()
    expect(page.locator("#data .badge")).to_have_text([f"Partition {each}" for each in (*range(9), 10, 11)])
    expect(page.get_by_role("cell", name=this_process())).to_have_count(11)


def test_a_partitioner_takes_one_place_on_a_page_of_locks(console, client):
    join(client, "mixed/b", 120, "aa", range(120))
    lease = client.grant_lease(600).id
    names = [b"mixed/a", b"mixed/b/.partitions", *(b"mixed/c%02d" % number for number in range(60))]
    client.set_many({b"%s/%x" % (name, lease): "writer" for name in names if b"." not in name}, lease=lease)
    pages = all_pages(console, f"/api/locks?prefix={encode(b'mixed/')}")
    assert [row["name"] for page in pages for row in page["rows"]] == list(map(encode, names))
    assert len(console.get(f"/api/locks?prefix={encode(b'mixed/b/.partitions/')}")["rows"]) == 1
