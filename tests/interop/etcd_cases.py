"""The groups of requests that ask_etcd.py sends. All keys are under `pr/`, and each group starts with none."""

import base64
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from tests.interop.etcd_probe import Probe, Stream, encode

RANGE, PUT, DELETE, TXN = "/v3/kv/range", "/v3/kv/put", "/v3/kv/deleterange", "/v3/kv/txn"
GRANT, REVOKE, KEEPALIVE, TTL = "/v3/lease/grant", "/v3/lease/revoke", "/v3/lease/keepalive", "/v3/lease/timetolive"
ALL = {"key": b"pr/", "range_end": b"pr0"}
UNKNOWN = 123456789


def put(key: str, value: str = "", **more: Any) -> dict[str, Any]:
    return {"key": f"pr/{key}".encode(), "value": value.encode(), **more}


def key(name: str, /, end: str = "", **more: Any) -> dict[str, Any]:
    return {"key": f"pr/{name}".encode(), **({"range_end": f"pr/{end}".encode()} if end else {}), **more}


def decode(encoded: str | None) -> bytes:
    return base64.b64decode(encoded or "")


def fill(p: Probe, **values: str) -> None:
    for name, value in values.items():
        p.send(PUT, put(name, value))


def general(p: Probe) -> None:
    p.ask("version", "/version", method="GET")
    p.ask("version by POST", "/version", {}, loose=True)
    p.ask("health", "/health", method="GET")
    p.ask("health by POST", "/health", {}, loose=True)
    p.ask("root", "/", method="GET", loose=True)
    members = p.ask("member list", "/v3/cluster/member/list", {}).get("members") or [{}]
    p.write("a member's fields", [f"{name}: {type(value).__name__}" for name, value in sorted(members[0].items())])
    p.ask("status", "/v3/maintenance/status", {})
    p.ask("alarms", "/v3/maintenance/alarm", {"action": "GET"})
    p.ask("alarms, action left out", "/v3/maintenance/alarm", {})
    p.ask("alarm off, none is on", "/v3/maintenance/alarm", {"action": "DEACTIVATE", "alarm": "NOSPACE"})


def ranges(p: Probe) -> None:
    fill(p, b="1", a="3", c="2")  # r+1, r+2, r+3
    fill(p, a="0", d="")  # r+4 (version 2), r+5
    for name, body in {
        "one key": key("a"),
        "no such key": key("x"),
        "empty value": key("d"),
        "prefix": ALL,
        "half open": key("a", "c"),
        "end before start": key("c", "a"),
        "end equals start": key("a", "a"),
        "from key": {"key": b"pr/c", "range_end": b"\0"},
        "all keys": {"key": b"\0", "range_end": b"\0"},
        "no key": {"range_end": b"pr/z"},
        "limit": ALL | {"limit": 2},
        "limit equals count": ALL | {"limit": 4},
        "limit below zero": ALL | {"limit": -1},
        "limit and order": ALL | {"limit": 1, "sort_order": "DESCEND", "sort_target": "MOD"},
        "count only": ALL | {"count_only": True},
        "count only, limit": ALL | {"count_only": True, "limit": 1},
        "keys only": ALL | {"keys_only": True, "limit": 2},
        "serializable": key("a", serializable=True),
        "by key, descending": ALL | {"sort_order": "DESCEND"},
        "by value, ascending": ALL | {"sort_order": "ASCEND", "sort_target": "VALUE"},
        "by version, descending": ALL | {"sort_order": "DESCEND", "sort_target": "VERSION", "limit": 1},
        "by creation": ALL | {"sort_order": "ASCEND", "sort_target": "CREATE"},
        "by change, order left out": ALL | {"sort_target": "MOD"},
        "order as numbers": ALL | {"sort_order": 2, "sort_target": 3, "limit": 1},
        "at a revision": ALL | {"revision": p.rev(2)},
        "before the key was": key("d", revision=p.rev(1)),
        "at the newest revision": key("a", revision=p.rev(5)),
        "at a future revision": key("a", revision=p.rev(6)),
        "at a revision below zero": key("a", revision=-1),
        "changed since": ALL | {"min_mod_revision": p.rev(4)},
        "changed until": ALL | {"max_mod_revision": p.rev(3)},
        "created since": ALL | {"min_create_revision": p.rev(3)},
        "created until": ALL | {"max_create_revision": p.rev(1)},
        "changed since, limit": ALL | {"min_mod_revision": p.rev(3), "limit": 1},
        "changed since, count only": ALL | {"min_mod_revision": p.rev(4), "count_only": True},
    }.items():
        p.ask(name, RANGE, body)
    p.ask("unknown order", RANGE, ALL | {"sort_order": "SIDEWAYS"}, loose=True)


def puts(p: Probe) -> None:
    lease = p.grant("lease P")
    p.ask("new key", PUT, put("a", "1"))
    p.ask("prev_kv of a new key", PUT, put("b", "1", prev_kv=True))
    p.ask("prev_kv", PUT, put("a", "2", prev_kv=True))
    p.ask("lease", PUT, put("a", "3", lease=lease))
    p.ask("ignore_lease", PUT, put("a", "4", ignore_lease=True))
    p.ask("ignore_value", PUT, {"key": b"pr/a", "ignore_value": True, "lease": lease})
    p.ask("both kept", RANGE, key("a"))
    p.ask("without lease: it is let go", PUT, put("a", "5", prev_kv=True))
    p.ask("the lease has no keys", TTL, {"ID": lease, "keys": True})
    p.ask("ignore_value with a value", PUT, put("a", "6", ignore_value=True))
    p.ask("ignore_lease with a lease", PUT, put("a", "6", ignore_lease=True, lease=lease))
    p.ask("ignore_value of a new key", PUT, put("x", ignore_value=True))
    p.ask("ignore_lease of a new key", PUT, put("x", ignore_lease=True))
    p.ask("unknown lease", PUT, put("a", "6", lease=UNKNOWN))
    p.ask("no key", PUT, {"value": b"1"})
    p.ask("no value", PUT, {"key": b"pr/e"})
    p.ask("binary", PUT, {"key": b"pr/\xff\x00", "value": bytes(range(16)), "prev_kv": True})
    p.ask("binary, read", RANGE, {"key": b"pr/\xff\x00"})
    p.ask("1 MiB", PUT, put("big", "x" * 2**20))
    p.ask("1.6 MiB", PUT, put("big", "x" * 1_600_000))
    p.ask("3 MiB", PUT, put("big", "x" * 3 * 2**20), loose=True)
    p.send(REVOKE, {"ID": lease})


def deletes(p: Probe) -> None:
    fill(p, a="1", b="2", c="3", d="4")
    p.ask("no such key", DELETE, key("x"))
    p.ask("no such key, prev_kv", DELETE, key("x", prev_kv=True))
    p.ask("one", DELETE, key("a"))
    p.ask("one, prev_kv", DELETE, key("b", prev_kv=True))
    p.ask("prefix, prev_kv", DELETE, ALL | {"prev_kv": True})
    p.ask("prefix, nothing left", DELETE, ALL)
    p.ask("still there at an older revision", RANGE, key("a", revision=p.rev(4)))
    p.ask("no key", DELETE, {})
    fill(p, a="again")
    p.ask("made anew: version 1", RANGE, key("a"))


def compares(p: Probe) -> None:
    lease = p.grant("lease C")
    fill(p, a="m", b="n")
    p.send(PUT, put("a", "m", lease=lease))

    def ask(name: str, *parts: dict[str, Any]) -> None:
        p.ask(name, TXN, {"compare": list(parts)})

    for target, field, less, equal, greater in [
        ("VERSION", "version", 1, 2, 3),
        ("CREATE", "create_revision", p.rev(0), p.rev(1), p.rev(2)),
        ("MOD", "mod_revision", p.rev(2), p.rev(3), p.rev(4)),
        ("VALUE", "value", b"l", b"m", b"n"),
        ("LEASE", "lease", lease - 1, lease, lease + 1),
    ]:
        lines = []
        for result in ("EQUAL", "NOT_EQUAL", "GREATER", "LESS"):
            compares = [{**key("a", target=target, result=result), field: part} for part in (less, equal, greater)]
            found = [p.send(TXN, {"compare": [compare]}) for compare in compares]
            lines.append(f"{result}: {', '.join(str(answer.json.get('succeeded', False)) for answer in found)}")
        p.write(f"{target} with a smaller, the same and a greater one", lines)
    ask("all must hold", key("a", target="VERSION", version=2), key("b", target="VERSION", version=2))
    ask("target and result left out", key("a", version=2))
    ask("operand left out", key("x", target="MOD"))
    ask("target as a number", key("a", target=3, result=0, value=b"m"))
    ask("no such key: version 0", key("x", target="VERSION", version=0))
    ask("no such key: created at 0", key("x", target="CREATE", create_revision=0))
    ask("no such key: changed before a revision", key("x", target="MOD", result="LESS", mod_revision=p.rev(9)))
    ask("no such key: empty value", key("x", target="VALUE", value=b""))
    ask("no such key: another value", key("x", target="VALUE", result="NOT_EQUAL", value=b"m"))
    ask("range: holds for all", ALL | {"target": "VERSION", "result": "GREATER", "version": 0})
    ask("range: holds for one", ALL | {"target": "VALUE", "value": b"m"})
    ask("range: no keys", key("x", "z", target="VERSION", version=0))
    ask("range: no keys, value", key("x", "z", target="VALUE", value=b"m"))
    ask("no key", {"target": "VERSION", "version": 0})
    p.send(REVOKE, {"ID": lease})


def txns(p: Probe) -> None:
    def do_put(name: str, value: str = "", **more: Any) -> dict[str, Any]:
        return {"request_put": put(name, value, **more)}

    def do_delete(name: str, end: str = "", **more: Any) -> dict[str, Any]:
        return {"request_delete_range": key(name, end, **more)}

    def do_txn(**parts: Any) -> dict[str, Any]:
        return {"request_txn": parts}

    get, get_all = {"request_range": key("a")}, {"request_range": ALL}
    yes, no = [key("a", target="VERSION", result="GREATER", version=0)], [key("a", target="VERSION", version=0)]
    fill(p, a="1")

    def ask(name: str, **body: Any) -> None:
        p.ask(name, TXN, body)

    ask("empty")
    ask("read only: no new revision", success=[get])
    ask("then", compare=yes, success=[do_put("b", "2")], failure=[do_delete("a")])
    ask("else", compare=no, success=[do_put("b", "2")], failure=[do_put("b", "3", prev_kv=True)])
    ask(
        "in order, in one revision",
        success=[do_put("c", "1"), get_all, do_delete("b", prev_kv=True), get_all, do_put("d", "1")],
    )
    ask("delete of nothing: no new revision", success=[do_delete("x")])
    ask("a put after a delete of another key", success=[do_delete("c"), do_put("b", "4")])
    ask("nested", compare=yes, success=[do_put("e", "1"), do_txn(compare=yes, success=[get, do_put("f", "1")])])
    ask(
        "nested compare sees the state before",
        success=[do_put("g"), do_txn(compare=[key("g", target="VERSION", version=0)], success=[get])],
    )
    ask("same key put twice", success=[do_put("a"), do_put("a")])
    ask("same key put and deleted", success=[do_put("a"), do_delete("a")])
    ask("put within a deleted range", success=[do_delete("a", "c"), do_put("b")])
    ask("put at the end of a deleted range", success=[do_delete("x", "y"), do_put("y")])
    ask("same key deleted twice", success=[do_delete("x"), do_delete("x")])
    ask("same key in both branches", success=[do_put("h")], failure=[do_put("h")])
    ask("same key in a nested txn", success=[do_put("h"), do_txn(success=[do_put("h")])])
    ask("same key in both nested branches", success=[do_txn(success=[do_put("h")], failure=[do_put("h")])])
    ask("same key in two nested txns", success=[do_txn(success=[do_put("h")]), do_txn(success=[do_put("h")])])
    ask("duplicate in the branch not taken", compare=yes, success=[get], failure=[do_put("h"), do_put("h")])
    for count in (128, 129):
        answers = {
            "operations": p.send(TXN, {"success": [get] * count}),
            "compares": p.send(TXN, {"compare": yes * count}),
            "in both branches": p.send(TXN, {"success": [get] * count, "failure": [get] * count}),
        }
        p.write(
            f"{count} parts",
            [f"{name}: {a.status} {a.json.get('message', '')}".rstrip() for name, a in answers.items()],
        )
    ask("no key", success=[{"request_put": {"value": b"1"}}])
    ask("an operation without a request", success=[{}])
    ask("unknown lease", success=[do_put("a", lease=UNKNOWN)])
    ask("unknown lease in the branch not taken", compare=yes, success=[get], failure=[do_put("a", lease=UNKNOWN)])
    ask("ignore_value of a new key", success=[do_put("new", ignore_value=True)])
    ask("future revision", success=[{"request_range": key("a", revision=p.rev(99))}])
    ask("an error undoes the whole", success=[do_put("i", "1"), do_put("a", lease=UNKNOWN)])
    p.ask("nothing of it is there", RANGE, key("i"))


def compaction(p: Probe) -> None:
    fill(p, a="1")
    fill(p, a="2")
    fill(p, a="3", b="1")
    p.ask("compact", "/v3/kv/compaction", {"revision": p.rev(2)})
    p.ask("again", "/v3/kv/compaction", {"revision": p.rev(2)})
    p.ask("older", "/v3/kv/compaction", {"revision": p.rev(1)})
    p.ask("future", "/v3/kv/compaction", {"revision": p.rev(9)})
    p.ask("revision left out", "/v3/kv/compaction", {})
    p.ask("read before it", RANGE, key("a", revision=p.rev(1)))
    p.ask("read at it", RANGE, key("a", revision=p.rev(2)))
    p.ask("read before it in a txn", TXN, {"success": [{"request_range": key("a", revision=p.rev(1))}]})
    p.watch("watch from before it", [{"create_request": key("a", start_revision=p.rev(1))}], expect=2)
    p.watch("watch from it", [{"create_request": key("a", start_revision=p.rev(2))}], expect=3)
    p.ask("physical", "/v3/kv/compaction", {"revision": p.rev(4), "physical": True})
    p.ask("newest values stay", RANGE, ALL)


def leases(p: Probe) -> None:
    one = p.grant("lease 1")
    p.grant("lease 2", 500, case="grant")
    p.ask("grant with an id", GRANT, {"TTL": 700, "ID": 7000})
    p.ask("grant with an id in use", GRANT, {"TTL": 700, "ID": 7000})
    p.ask("grant with an id below zero", GRANT, {"TTL": 700, "ID": -5})
    p.send(REVOKE, {"ID": -5})
    p.ask("largest TTL", GRANT, {"TTL": 9_000_000_000, "ID": 7001})
    p.ask("TTL too large", GRANT, {"TTL": 9_000_000_001, "ID": 7002})
    fill(p, free="")
    p.send(PUT, put("b", lease=one))
    p.send(PUT, put("a", lease=one))
    p.ask("time to live", TTL, {"ID": one})
    p.ask("time to live, keys", TTL, {"ID": 7000, "keys": True})
    answer = p.send(TTL, {"ID": one, "keys": True})
    p.write("keys of a lease, in any order", [str(sorted(map(decode, answer.json.get("keys", []))))])
    p.ask("time to live, unknown", TTL, {"ID": UNKNOWN})
    p.ask("time to live, no id", TTL, {})
    p.ask("keep alive", KEEPALIVE, {"ID": one})
    p.ask("keep alive, unknown", KEEPALIVE, {"ID": UNKNOWN})
    p.ask("keep alive, two in one body", KEEPALIVE, b'{"ID":7000}{"ID":7001}')
    found = p.send("/v3/lease/leases", {})
    ids = [lease.get("ID") for lease in found.json.get("leases", [])]
    p.write(
        "leases",
        [
            f"{found.status} {type(ids[0]).__name__ if ids else 'none'}",
            *(f"{n} {str(n) in ids}" for n in (7000, 7001, 7002)),
        ],
    )
    p.ask("revoke deletes the keys in one revision", REVOKE, {"ID": one})
    p.ask("keys without the lease stay", RANGE, ALL)
    p.ask("revoke again", REVOKE, {"ID": one})
    p.ask("put with it", PUT, put("a", lease=one))
    p.ask("older path: time to live", "/v3/kv/lease/timetolive", {"ID": 7000})
    p.write("older path: leases", [str(p.send("/v3/kv/lease/leases", {}).status)])
    p.ask("older path: revoke", "/v3/kv/lease/revoke", {"ID": 7000})
    p.ask("older path: there is no grant", "/v3/kv/lease/grant", {"TTL": 600}, loose=True)
    p.ask("older path: there is no keep alive", "/v3/kv/lease/keepalive", {"ID": 7001}, loose=True)
    p.send(REVOKE, {"ID": 7001})


def expiry(p: Probe) -> None:
    for name, seconds in {"TTL 0": 0, "TTL below zero": -1, "TTL 1": 1}.items():
        answer = p.send(GRANT, {"TTL": seconds, "ID": 7100 + seconds})
        granted = int(answer.json.get("TTL", 0))
        p.write(
            name,
            [
                f"{answer.status}: the least TTL that the server grants"
                if 1 <= granted <= 5
                else f"{answer.status} {granted}"
            ],
        )
    for number in (7101, 7101 + 1):
        p.send(GRANT, {"TTL": 2, "ID": number + 100})
    for name, number in {"a": 7201, "b": 7201, "kept": 7202}.items():
        p.send(PUT, put(name, lease=number))

    def keep_one() -> None:
        for _ in range(12):
            time.sleep(0.5)
            p.send(KEEPALIVE, {"ID": 7202})

    p.watch("keys go with the lease, at once", [{"create_request": ALL}], keep_one, expect=2)
    p.ask("a lease kept alive keeps its keys", RANGE, ALL)
    p.ask("keep alive after expiry", KEEPALIVE, {"ID": 7201})
    p.ask("time to live after expiry", TTL, {"ID": 7201})
    p.ask("revoke after expiry", REVOKE, {"ID": 7201})
    p.send(REVOKE, {"ID": 7202})


def watches(p: Probe) -> None:
    p.send("/v3/kv/compaction", {"revision": p.rev(0)})
    fill(p, a="1")
    fill(p, a="2", b="1")

    def of(keys: dict[str, Any], **more: Any) -> dict[str, Any]:
        return {"create_request": keys | more}

    def changes() -> None:
        fill(p, a="new")
        p.send(DELETE, key("a"))

    def changes_after_a_put() -> None:
        fill(p, a="x")
        changes()

    def one_txn() -> None:
        requests = {"request_put": put("z", "1")}, {"request_delete_range": key("b")}, {"request_put": put("c", "1")}
        p.send(TXN, {"success": requests})

    a, b = key("a"), key("b")
    p.watch("created", [of(ALL)])
    p.watch("one key", [of(a)], changes, expect=3)
    p.watch("prev_kv", [of(a, prev_kv=True)], changes_after_a_put, expect=4)
    p.watch("from an older revision", [of(ALL, start_revision=p.rev(1))], expect=7)
    p.watch("older and prev_kv", [of(a, start_revision=p.rev(2), prev_kv=True)], expect=6)
    fill(p, b="3")
    p.watch("one txn: one answer", [of(ALL)], one_txn, expect=2)
    newest = int(p.send(RANGE, a).json.get("header", {}).get("revision", 0))
    p.watch("from a future revision", [of(ALL, start_revision=newest + 2)], changes, expect=2)
    p.watch("no puts", [of(ALL, filters=["NOPUT"])], changes, expect=2)
    p.watch("no deletes", [of(ALL, filters=["NODELETE"])], changes, expect=2)
    p.watch("start below zero", [of(ALL, start_revision=-1)])
    p.watch("key left out: the key \\0", [of({})])
    p.watch("from key", [of({"key": b"pr/a", "range_end": b"\0"})], changes, expect=3)
    p.watch("end before start", [of(key("b", "a"))])
    p.watch("own watch id", [of(ALL, watch_id=7)], changes, expect=3)
    p.watch("two watches", [of(a), of(b)], expect=2)
    p.watch("same watch id twice", [of(a, watch_id=7), of(b, watch_id=7)], expect=2)
    p.watch("cancel", [of(ALL), {"cancel_request": {"watch_id": 0}}], changes, expect=2)
    p.watch("cancel an unknown one", [of(ALL), {"cancel_request": {"watch_id": 5}}])
    p.watch("progress", [of(ALL), {"progress_request": {}}], expect=2, any_order=True)
    p.watch("progress_notify says nothing at first", [of(ALL, progress_notify=True)])
    p.ask("by GET", "/v3/watch", method="GET", loose=True)
    p.ask("the server lives on", RANGE, a)


def locks(p: Probe) -> None:
    one, two = p.grant("lease L"), p.grant("lease M")
    lock, unlock, waiters = "/v3/lock/lock", "/v3/lock/unlock", key("l/", "l0")
    held = p.ask("lock", lock, {"name": b"pr/l", "lease": one})
    p.ask("its key", RANGE, waiters)
    p.ask("lock again with the same lease", lock, {"name": b"pr/l", "lease": one})
    second = {"name": b"pr/l", "lease": two}
    waiter = Stream(p.connect(), lock, encode(second))
    time.sleep(0.5)
    waiter.hang_up()
    time.sleep(1)
    p.write("a waiter that hangs up loses its place", [f"{p.send(RANGE, waiters).json.get('count')} key"])
    with ThreadPoolExecutor() as pool:
        answer = pool.submit(p.send, lock, second)
        time.sleep(0.5)
        p.write("another waits", [str(not answer.done()), f"{p.send(RANGE, waiters).json.get('count')} keys"])
        p.ask("unlock", unlock, {"key": decode(held.get("key"))})
        p.note("then the other has it", f"POST {lock}", second, answer.result())
    p.send(REVOKE, {"ID": two})
    p.ask("revoking the lease frees it", RANGE, waiters)
    p.ask("unlock what is not there", unlock, {"key": b"pr/l/1"})
    p.ask("lock with an unknown lease", lock, {"name": b"pr/l", "lease": UNKNOWN})
    status = p.send(lock, {"name": b"pr/m"}).status
    found = p.send(RANGE, key("m/", "m0")).json.get("kvs") or [{}]
    lease = {"ID": found[0].get("lease", 0)}
    p.write("lock without a lease gets one", [f"{status}, granted TTL {p.send(TTL, lease).json.get('grantedTTL')}"])
    p.send(REVOKE, lease)
    p.send(REVOKE, {"ID": one})


def elections(p: Probe) -> None:
    lease = p.grant("lease E")
    path, name = "/v3/election/", {"name": b"pr/e"}
    first = name | {"lease": lease, "value": b"first"}
    leader = p.ask("campaign", path + "campaign", first).get("leader", {})
    mine = name | {"key": decode(leader.get("key")), "rev": leader.get("rev"), "lease": leader.get("lease")}
    second = {"leader": mine, "value": b"second"}
    p.ask("leader", path + "leader", name)
    p.watch("observe", [name], lambda: p.send(path + "proclaim", second), expect=2, path=path + "observe")
    p.ask("proclaim", path + "proclaim", second)
    p.ask("campaign again with another value", path + "campaign", first | {"value": b"third"})
    p.ask("proclaim, but does not lead", path + "proclaim", {"leader": mine | {"rev": p.rev(0)}, "value": b"x"})
    p.ask("proclaim without a leader", path + "proclaim", {"value": b"x"})
    p.ask("resign", path + "resign", {"leader": mine})
    p.ask("resign again", path + "resign", {"leader": mine})
    p.ask("no leader", path + "leader", name)
    p.send(REVOKE, {"ID": lease})


def odd(p: Probe) -> None:
    fill(p, a="1")
    good = b'{"key":"cHIvYQ=="}'
    for name, body in {
        "no body": None,
        "empty object": b"{}",
        "no JSON": b"key=a",
        "half a JSON": b'{"key":',
        "a list": b"[]",
        "null": b"null",
        "a null field": b'{"key":"cHIvYQ==","limit":null}',
        "wrong base64": b'{"key":"%%%"}',
        "base64 without its padding": b'{"key":"cHIvYQ"}',
        "base64 for URLs": b'{"key":"_-8="}',
        "plain base64 of the same": b'{"key":"/+8="}',
        "a key that is a number": b'{"key":1}',
        "unknown field": b'{"key":"cHIvYQ==","colour":"red"}',
        "camelCase": b'{"key":"cHIvYQ==","rangeEnd":"cHIw"}',
        "int64 as a string": b'{"key":"cHIvYQ==","limit":"1"}',
        "int64 as 1.0": b'{"key":"cHIvYQ==","limit":1.0}',
        "int64 as 1.5": b'{"key":"cHIvYQ==","limit":1.5}',
        "int64 too large": b'{"key":"cHIvYQ==","limit":9223372036854775808}',
        "int64 as a word": b'{"key":"cHIvYQ==","limit":"one"}',
        "bool as a string": b'{"key":"cHIvYQ==","count_only":"true"}',
        "more after the JSON": good + b" and more",
        "two JSON objects": good + good,
        "field twice": b'{"key":"eA==","key":"cHIvYQ=="}',
    }.items():
        p.ask(name, RANGE, body, loose=True)
    for method in ("GET", "PUT", "HEAD", "OPTIONS"):
        p.ask(f"by {method}", RANGE, good, method=method, loose=True)
    for path in (
        "/v3/kv/nothing",
        "/v3",
        "/v3/kv/range/",
        "/v3beta/kv/range",
        "/v3alpha/kv/range",
        "/v3/kv/range?limit=1",
        "/v2/keys",
    ):
        p.ask(f"path {path}", path, good, loose=True)
    for kind in ("", "text/plain", "application/x-www-form-urlencoded", "application/json; charset=utf-8"):
        p.ask(f"Content-Type '{kind}'", RANGE, good, headers={"Content-Type": kind} if kind else {})
    p.ask("chunked body", RANGE, iter([good[:7], good[7:]]))
    p.ask("Expect: 100-continue", RANGE, good, headers={"Expect": "100-continue"})
    connection = p.connect()
    connection.connect()
    socket = connection.sock
    seen = [str(p.send(RANGE, body, connection=connection).status) for body in (good, b"{}", b"no JSON", good)]
    p.write(
        "one connection, four requests", [" ".join(seen), f"still the same connection: {connection.sock is socket}"]
    )
    connection.close()


GROUPS: dict[str, Callable[[Probe], None]] = {
    "general": general, "range": ranges, "put": puts, "delete": deletes, "compare": compares, "txn": txns,
    "compaction": compaction, "lease": leases, "expiry": expiry, "watch": watches, "lock": locks,
    "election": elections, "odd": odd,
}  # fmt: skip
