"""The routes of the data view: pagination, guarded writes and invalid input."""

import asyncio
import base64
import random
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest

from zraft import AsyncClient
from zraft.web.data_reader import DataReader


def encode(data):
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


def all_rows(console, path):
    page = console.get(path)
    rows = page["rows"]
    while page["next"] is not None:
        assert len(page["rows"]) == 50
        page = console.get(f"{path}&cursor={page['next']}")
        rows += page["rows"]
    return rows


def test_pages_list_every_key_and_folder_once(cluster, console):
    rng = random.Random(1)
    keys = {bytes(rng.choices(b"\0./0\xff", k=rng.randrange(6))) for _ in range(1000)}
    keys |= {b"%d/%d" % (folder, number) for folder in range(3) for number in range(120)}
    with cluster.client(15) as client:
        client.set_many({b"pages/" + key: b"" for key in keys})
    counts = Counter(b"".join(key.partition(b"/")[:2]) for key in keys)
    rows = all_rows(console, f"/api/keys?prefix={encode(b'pages/')}")
    assert [(row["key"], row.get("keys", 1)) for row in rows] == [
        (encode(b"pages/" + name), count) for name, count in sorted(counts.items())
    ]


def test_a_page_skips_the_keys_in_folders(cluster):
    sizes = []

    class CountingClient(AsyncClient):
        async def range(self, *args, **options):
            found = await super().range(*args, **options | {"timeout": 15})
            sizes.append(len(found))
            return found

    async def read_page():
        async with CountingClient(cluster.endpoints, 15, cluster.credentials) as client:
            await client.set_many({f"skip/{number % 3}/{number}": "" for number in range(3000)})
            return await DataReader(client).keys(b"skip/", b"skip/")

    rows, total = asyncio.run(read_page())
    assert (len(rows), total) == (3, 3000)
    assert sum(sizes) < 100


def test_leases_and_locks_are_paged(cluster, console):
    ids = [2**62 + number for number in range(60)]
    with cluster.client(15) as client:
        for lease in ids:
            client.grant_lease(600, lease)
            client.set(f"locks/{lease}/{lease:x}", "writer", lease=lease)
    assert [int(row["id"]) for row in all_rows(console, "/api/leases?") if int(row["id"]) in ids] == ids
    locks = all_rows(console, f"/api/locks?prefix={encode(b'locks/')}")
    assert [int(lock["contenders"][0]["lease"]) for lock in locks] == ids

    async def index_and_scan():
        async with AsyncClient(cluster.endpoints, 15, cluster.credentials) as client:
            reader = DataReader(client, cluster.leader().endpoint)
            return await reader.locks(b"locks/", b"locks/"), await reader._scan_locks(b"locks/", b"locks0")

    indexed, scanned = asyncio.run(index_and_scan())
    assert indexed == scanned != []


@pytest.mark.parametrize("path", ["/api/entry", "/api/entry/delete"])
def test_writes_require_the_current_revision(cluster, console, path):
    with cluster.client(15) as client:
        old = client.set("guarded", "same")
        client.delete("guarded")
        current = client.set("guarded", "same")
        body = {"key": encode(b"guarded"), "value": ""}
        for revision in (0, old):
            result = console.post(path, body | {"mod_revision": str(revision)})
            assert (result["succeeded"], result["entry"]["mod_revision"]) == (False, str(current))
        for invalid in ({"mod_revision": None}, {"mod_revision": "-" + "9" * 19}, {"key": 1}, {"key": "é"}):
            assert console.request("POST", path, body | {"mod_revision": str(current)} | invalid).status == 400
        assert client.get_entry("guarded").mod_revision == current


def test_stale_reads_avoid_nodes_that_hang(make_cluster, make_console):
    cluster = make_cluster(3)
    console = make_console(cluster)
    with cluster.client(15) as client:
        client.set("lock/1", "writer", lease=client.grant_lease(600, 1).id)
    cluster.wait_converged()
    console.get("/api/keys")
    hanging = [cluster.leader().name, cluster.followers()[0].name]
    for name in hanging:
        cluster.pause(name)
    with ThreadPoolExecutor() as pool:
        pages = list(pool.map(console.get, ["/api/keys", "/api/leases", "/api/locks"]))
    assert [(page["stale"], len(page["rows"])) for page in pages] == [(True, 1)] * 3
    for name in hanging:
        cluster.resume(name)
