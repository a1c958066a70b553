"""The routes of the data view: pagination, search, previews, versions, guarded writes and invalid input."""

import asyncio
import os
import random
import socket
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.cluster.cluster import eventually
from tests.web.data_api import all_pages, delete_folder, encode, versions
from zraft import AsyncClient
from zraft.protocol.limits import MAX_KEY_BYTES
from zraft.recipes import Queue
from zraft.web import data_folders, data_history
from zraft.web.data_reader import DataReader


@pytest.fixture
def client(cluster):
    with cluster.client(15) as client:
        yield client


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


def test_a_search_finds_each_match_once_in_bounded_requests(console, client):
    # Long keys fill the four reads of a request sooner.
    others = {b"hosts/m/%04d" % number + bytes(4000): b"" for number in range(1300)}
    matches = [b"hosts/a/HOST%03d" % number for number in range(120)] + [b"hosts/z\xff/db/host"]
    client.set_many(others | dict.fromkeys([*matches, b"hosts0/host"], b""))
    pages = all_pages(console, f"/api/search?prefix={encode(b'hosts/')}&text={encode(b'hOst')}")
    assert [row["key"] for page in pages for row in page["rows"]] == list(map(encode, matches))
    assert [len(page["rows"]) for page in pages] == [50, 50, 20, 0, 1]
    assert [page["remaining"] for page in pages][:2] == [1371, 1321]
    client.delete_prefix("hosts/")


@pytest.mark.parametrize(("text", "names"), [("ÄR", ["bär"]), (b"\xc3", ["bär"]), (".", ["b.r"]), ("*", [])])
def test_a_search_ignores_case_and_has_no_wildcards(console, client, text, names):
    client.set_many({"case/bär": "", "case/b.r": "", "case/bar": text})
    text = text if isinstance(text, bytes) else text.encode()
    rows = console.get(f"/api/search?prefix={encode(b'case/')}&text={encode(text)}")["rows"]
    assert [row["key"] for row in rows] == [encode(f"case/{name}".encode()) for name in names]


@pytest.mark.parametrize(("text", "matches"), [("config/db/Host", 1), ("fig/D", 1), ("/", 1), ("config", 0)])
def test_a_search_may_begin_in_the_name_of_the_folder(console, client, text, matches):
    client.set_many({"config/db/Host": "", "config/port": ""})
    rows = console.get(f"/api/search?prefix={encode(b'config/')}&text={encode(text.encode())}")["rows"]
    assert [row["key"] for row in rows] == [encode(b"config/db/Host")] * matches


def test_a_request_for_previews_ends_after_a_large_value(console, client):
    client.set_many({"preview/empty": "", "preview/large": bytes(1_000_000), "preview/later": "v"})
    keys = ",".join(encode(b"preview/" + name) for name in (b"missing", b"empty", b"large", b"later"))
    assert console.get(f"/api/previews?keys={keys}")["previews"] == [
        None,
        {"start": "", "size": 0},
        {"start": encode(bytes(200)), "size": 1_000_000},
    ]


def test_versions_span_pages_and_deletions_until_compaction(make_cluster, make_console):
    cluster = make_cluster(1)
    console = make_console(cluster)
    with cluster.client(15) as client:
        assert versions(console, b"k") == ([], None)
        client.set("other", "")
        first = client.set("k", "first")
        oldest = client.set("other", "")
        client.delete("k")
        client.set("k", "second")
        client.delete("k")
        client.set_many({f"other/{number}": "" for number in range(data_history.WINDOW_REVISIONS + 100)})
        values = [b"%d" % number for number in range(25)]
        for value in values:
            client.set("k", value)
        client.delete("k")
        expected = [None, *reversed(values), None, b"second", None, b"first"]
        assert versions(console, b"k") == (expected, None)
        client.compact_history(oldest)  # the write of "first" is compacted, but its value is still readable
        assert versions(console, b"k") == (expected, str(oldest))
        assert console.request("GET", f"/api/entry?key={encode(b'k')}&revision={first}").json["code"] == "compacted"
        client.compact_history(oldest + 4)  # after the second deletion
        assert versions(console, b"k") == (expected[:26], str(oldest + 4))


def test_deleting_a_folder_keeps_newer_keys_and_its_neighbors(console, client):
    neighbors = [b"doomed", b"doomed.", b"doomed0"]
    keys = [b"doomed/", b"doomed/\xff\xff", *(b"doomed/%d/%d" % (number % 7, number) for number in range(2500))]
    keys += [b"doomed/long/%03d" % number + bytes(4000) for number in range(200)]
    client.set_many(dict.fromkeys(keys + neighbors, b""))
    counted = console.get(f"/api/folder?prefix={encode(b'doomed/')}")
    newer = [b"doomed/0/0/new", b"doomed/new"]
    client.set_many(dict.fromkeys([*newer, keys[5]], b"written after the count"))
    batches = delete_folder(console, b"doomed/", counted["revision"])
    assert counted["keys"] == sum(batch["deleted"] for batch in batches) + 1 == len(keys)
    assert (batches[0]["deleted"], sum(batch["kept"] for batch in batches)) == (299, 3)
    assert [key for key, _ in client.range("doomed")] == sorted([*neighbors, *newer, keys[5]])


def test_searches_and_deletions_continue_after_a_key_of_the_maximum_length(console, client):
    keys = [(b"longest/%03d" % number).ljust(MAX_KEY_BYTES, b"x") for number in range(300)]
    client.set_many(dict.fromkeys(keys, b""))
    pages = all_pages(console, f"/api/search?prefix={encode(b'longest/')}&text={encode(b'299')}")
    assert [row["key"] for page in pages for row in page["rows"]] == [encode(keys[-1])]
    delete_folder(console, b"longest/", str(client.revision()))
    assert client.range("longest/") == []


def test_a_key_that_is_recreated_while_its_batch_is_deleted_is_kept(cluster, client):
    client.set_many({"raced/old": "", "raced/recreated": ""})

    class Overtaken(AsyncClient):
        async def txn(self, *arguments, **options):
            client.delete("raced/recreated")
            client.set("raced/recreated", "new")
            return await super().txn(*arguments, **options)

    async def delete():
        async with Overtaken(cluster.endpoints, 15, cluster.credentials) as overtaken:
            return await data_folders.delete_batch(overtaken, b"raced/", b"raced/", client.revision())

    assert asyncio.run(delete()) == (1, 1, None)
    assert client.range("raced/") == [(b"raced/recreated", b"new")]


@pytest.mark.parametrize("invalid", [{"prefix": ""}, {"prefix": encode(b"safe")}, {"revision": "-1"}, {"cursor": 1}])
def test_only_a_counted_folder_can_be_deleted(console, client, invalid):
    body = {"prefix": encode(b"safe/"), "revision": str(client.set("safe/k", "v"))}
    assert console.request("POST", "/api/folder/delete", body | invalid).status == 400
    assert client.get("safe/k") == b"v"


def test_a_ttl_is_kept_by_an_edit_and_leaves_no_lease_after_a_conflict(console, client):
    def put(revision, **fields):
        body = {"key": encode(b"expiring"), "value": "", "mod_revision": str(revision)}
        return console.request("POST", "/api/entry", body | fields)

    assert {put(0, ttl=ttl).status for ttl in ("0", "-1", "1.5", "", 60, "9" * 19)} == {400}
    created = put(0, ttl="600").json["revision"]
    lease = client.get_entry("expiring").lease
    edited = put(created).json["revision"]
    assert (client.get_entry("expiring").lease, client.show_lease(lease).ttl) == (lease, 600)
    assert not put(created, ttl="777").json["succeeded"]
    assert 777 not in [each.ttl for each in client.leases()]
    put(edited, ttl="900")
    assert client.show_lease(client.get_entry("expiring").lease).ttl == 900


def test_a_listed_lease_has_its_first_key_and_its_process(cluster, console):
    with cluster.client(15) as client, client.lease(47) as held:
        empty = client.grant_lease(53)
        for name in ("web/b", "web/a", "web/c"):
            client.set(name, "up", lease=held)
        rows = {int(row["id"]): row for row in all_rows(console, "/api/leases?")}
    assert (rows[held.id]["key"], rows[held.id]["keys"]) == (encode(b"web/a"), 3)
    assert rows[held.id]["process"] == encode(f"{socket.gethostname()}:{os.getpid()}".encode())
    assert (rows[empty.id]["key"], rows[empty.id]["keys"], rows[empty.id]["process"]) == (None, 0, None)


@pytest.mark.parametrize("is_stale", [False, True])
def test_a_lease_that_ends_while_it_is_listed_has_no_contents(cluster, is_stale):
    async def contents():
        async with AsyncClient(cluster.endpoints, 15, cluster.credentials) as client:
            states = [await client.grant_lease(ttl) for ttl in (59, 61)]
            await client.revoke_lease(states[0])
            return await DataReader(client, cluster.leader().endpoint if is_stale else None).lease_contents(states)

    assert asyncio.run(contents()) == [None, ([], "")]


def test_leases_and_locks_are_paged(cluster, console):
    ids = [2**62 + number for number in range(60)]
    with cluster.client(15) as client:
        for lease in ids:
            client.grant_lease(600, lease)
            client.set(f"locks/{lease}/{lease:x}", "writer", lease=lease)
    assert [int(row["id"]) for row in all_rows(console, "/api/leases?") if int(row["id"]) in ids] == ids
    locks = all_rows(console, f"/api/locks?prefix={encode(b'locks/')}")
    assert [int(lock["contenders"][0]["lease"]) for lock in locks] == ids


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
    with cluster.client() as client:  # on a busy machine, the threads of a node run on for a moment after SIGSTOP
        eventually("two nodes hang", lambda: sum(bool(each.get("error")) for each in client.status(timeout=1)) >= 2)
    key = encode(b"lock/1")
    paths = ["/api/keys", "/api/leases", "/api/locks", f"/api/search?text={key}", f"/api/versions?key={key}"]
    with ThreadPoolExecutor(len(paths)) as pool:
        pages = list(pool.map(console.get, paths))
    assert [(page["stale"], len(page["rows"])) for page in pages] == [(True, 1)] * len(paths)
    for name in hanging:
        cluster.resume(name)


def test_every_key_of_a_queue_but_an_item_is_in_use_and_so_is_its_folder(console, cluster):
    with cluster.client(15) as client:
        queue = Queue(client, "keyed")
        queue.put("job", once="order-7", within=600)
        queue.work(lambda job: "result", keep_results=600, until_empty=True)
        queue.put("job", unique="order-8", delay=600)
        client.set("keyed/notes/.finished/k", "")
        keys = [entry.key for entry in client.range("keyed/")]
    kinds = {
        b".errors": ["record"],
        b".finished": ["finish_time"],
        b".once": ["marker"],
        b".results": ["result"],
        b".unique": ["marker"],
        b"claims": ["delay"],
        b"items": [],
        b"notes": [],
    }
    assert {key.split(b"/")[1] for key in keys} == kinds.keys()
    for key in keys:
        expected = [{"kind": kind, "name": encode(b"keyed")} for kind in kinds[key.split(b"/")[1]]]
        assert console.get(f"/api/entry?key={encode(key)}")["entry"]["in_use"] == expected
        assert console.get(f"/api/in-use?prefix={encode(key.rpartition(b'/')[0] + b'/')}") == expected
    assert console.get(f"/api/in-use?prefix={encode(b'keyed/')}") == []
