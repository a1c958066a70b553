"""`import` of etcd and Consul exports. tests/interop/test_migration.py uses the real etcdctl."""

import json
from base64 import b64encode

import pytest

from tests.unit.cli.fake_client import recording
from tests.unit.cli.programs import outcome, run_cli
from tests.wording import mentions
from zraft.errors import PermissionDenied
from zraft.txn import put

HEADER = {"cluster_id": 14841639068965178418, "member_id": 10276657743932975437, "revision": 5, "raft_term": 2}
REVISIONS = {"create_revision": 2, "mod_revision": 2, "version": 1}
COLOR = {"key": "YXBwL2NvbG9y", **REVISIONS, "value": "Ymx1ZQ=="}
EMPTY = {"key": "YXBwL2VtcHR5", **REVISIONS}
BINARY = {"key": "YXBwL/8=", **REVISIONS, "value": "/wA="}
LEASED = {"key": "YXBwL2xvY2s=", **REVISIONS, "value": "eA==", "lease": 7587899806349534473}
KVS = [COLOR, EMPTY, LEASED, BINARY]


def response(*kvs, **fields):
    return {"header": HEADER, "kvs": kvs, "count": len(kvs), **fields}


def lines(*objects):
    return "".join(json.dumps(data) + "\n" for data in objects)


def puts(*pairs):
    return [put(*pair).fields for pair in pairs]


@pytest.fixture
def stored(client):
    operations = []
    client.txn = recording(operations)
    return operations


@pytest.mark.parametrize(
    ("text", "options"),
    [
        pytest.param(lines(response(*KVS)), [], id="etcdctl"),
        pytest.param(json.dumps(response(*KVS), indent=2, sort_keys=True), [], id="jq -S"),
        pytest.param(lines(response(*KVS)).replace("\n", "\r\n").encode("utf-16"), [], id="PowerShell"),
        pytest.param(lines({"header": HEADER}, response(*KVS[:2]), response(*KVS[2:])), [], id="appended"),
        pytest.param(lines(json.loads(lines(response(*KVS)), parse_int=str)), [], id="HTTP API"),
        pytest.param(lines(KVS), ["--format", "etcd"], id="jq .kvs"),
        pytest.param(lines(*KVS), ["--format", "etcd"], id="jq -c .kvs[]"),
    ],
)
def test_an_etcd_export_is_decoded(stored, text, options):
    result = run_cli("import", *options, "--skip-leased", "--ignore-revisions", stdin=text)
    assert outcome(result) == (0, "imported 3 keys\n", "")
    assert stored == puts(("app/color", "blue"), ("app/empty", ""), (b"app/\xff", b"\xff\0"))


def test_a_consul_export_is_decoded(stored):
    export = [{"key": "app/", "flags": 0, "value": ""}, {"key": "Zm9v", "flags": 2**64 - 1, "value": "/wA="}]
    result = run_cli("import", stdin=json.dumps(export, indent="\t"))
    assert (result.exit_code, stored) == (1, []) and mentions(result.stderr, "flags of 1 key ... Zm9v ... --drop-flags")
    run_cli("import", "--drop-flags", stdin=json.dumps(export, indent="\t"))
    assert stored == puts(("app/", ""), ("Zm9v", b"\xff\0"))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "message"),
    [
        (lines(KVS), "--format etcd"),
        (lines(BINARY), "--format etcd"),
        (json.dumps(KVS, sort_keys=True), "--format etcd"),
        (lines({"key": "a", "value": "1"}, response(COLOR)), "line 2: ... etcd export"),
        (lines(response(COLOR, more=True, count=4)), "only 1 of 4 keys"),
        (lines({"header": HEADER, "count": 4}), "only 0 of 4 keys"),
        (lines(response(COLOR), response(EMPTY)), "--keys-only"),
        (lines(response(*KVS))[:-30], "line 1 ... not JSON"),
        (lines(response(COLOR, {"key": "app-1", "value": ""})), "kvs[1]: key: expected base64"),
        (lines(response(7)), "list of objects"),
        ("app/color\nblue\n", "-w json"),
        (lines([{"key": "a", "flags": 0, "value": "é"}]), "item 1: value: expected base64"),
        (lines([{"LockIndex": 0, "Key": "a", "Flags": 0, "Value": "eA=="}]), "consul kv export"),
    ],
)
def test_ambiguous_or_incomplete_input_writes_nothing(stored, text, message):
    result = run_cli("import", stdin=text)
    assert (result.exit_code, stored) == (2, []) and mentions(result.stderr, message)


def test_an_export_without_values_needs_its_own_option(stored):
    assert "--allow-empty-values" in run_cli("import", "--format", "etcd", stdin=lines(EMPTY)).stderr
    run_cli("import", "--allow-empty-values", stdin=lines(response(EMPTY)))
    assert stored == puts(("app/empty", ""))


@pytest.mark.parametrize(
    ("record", "options"),
    [
        ({"key": "Zm9v", "value": "YmFy"}, []),
        ({"value": "YmFy", "key": "Zm9v"}, []),
        ({"key": "Zm9v", "value": "YmFy", **REVISIONS}, []),
        (COLOR, ["--format", "zraft"]),
    ],
)
def test_native_records_are_never_decoded(stored, record, options):
    assert outcome(run_cli("import", *options, stdin=lines(record))) == (0, "imported 1 keys\n", "")
    assert stored == puts((record["key"], record["value"]))


@pytest.mark.parametrize("separators", [(", ", ": "), (",", ":")])
@pytest.mark.parametrize("data", [{"Zm9v": "Lyon"}, {"key": "Zm9v", "value": "Lyon"}])
def test_values_that_are_valid_base64_are_stored_unchanged_whatever_the_spacing(stored, data, separators):
    assert outcome(run_cli("import", stdin=json.dumps(data, separators=separators))) == (0, "imported 1 keys\n", "")
    assert stored == puts(("Zm9v", "Lyon"))


def test_a_plain_object_is_decoded_on_request(stored):
    run_cli("import", "--format", "consul", stdin=lines({"header": "Ymx1ZQ=="}))
    assert stored == puts(("header", "blue"))


@pytest.mark.parametrize("field", ["namespace", "partition"])
def test_consul_namespaces_are_imported_one_at_a_time(stored, field):
    first, second = ({"key": "db", "flags": 0, "value": "eA==", field: name} for name in ("billing", "shop"))
    result = run_cli("import", stdin=lines([first, second]))
    assert (result.exit_code, stored) == (2, []) and mentions(result.stderr, "item 2 ... namespace ... one at a time")
    run_cli("import", stdin=lines([first, {**first, "key": "web"}]))
    assert stored == puts(("db", "x"), ("web", "x"))


def leased(key, lease, **fields):
    return {"key": b64encode(key).decode(), **REVISIONS, "lease": lease, **fields}


@pytest.mark.parametrize("others", [[], [response(COLOR)]], ids=["alone", "appended"])
def test_leased_keys_without_values_are_refused_unless_they_are_omitted(stored, others):
    text = lines(*others, response(leased(b"services/web", 7)))
    result = run_cli("import", "--leased-ttl", "60", stdin=text)
    assert (result.exit_code, stored) == (2, []) and "--keys-only" in result.stderr
    assert run_cli("import", "--skip-leased", stdin=text).stdout == f"imported {len(others)} keys\n"


@pytest.mark.parametrize(
    ("lease", "written"),
    [(7587899806349534473, 7587899806349534473), (7587899806349534473, 7587899806349534000), (2**63 - 1, 2**63)],
)
def test_the_key_of_a_lock_is_omitted_even_if_jq_has_rounded_its_lease(stored, lease, written):
    lock, other = b"locks/a/%x" % lease, b"locks/a/%x" % (lease - 4096)
    result = run_cli("import", "--leased-ttl", "60", stdin=lines(response(leased(lock, written))))
    assert outcome(result) == (0, "imported 0 keys\n", "")
    records = ({"key": key.decode(), "value": "", "lease": written} for key in (lock, other))
    run_cli("import", "--leased-ttl", "60", stdin=lines(*records))
    assert stored == [put(other, "", ttl=60).fields]


@pytest.mark.parametrize(("options", "advanced"), [([], [1_048_211]), (["--ignore-revisions"], [])])
def test_an_export_without_keys_continues_the_revisions(stored, client, options, advanced):
    client.advance_revision = lambda _self, revision: stored.append(revision)
    result = run_cli("import", *options, stdin=lines({"header": {**HEADER, "revision": 48_211}}))
    assert (outcome(result), stored) == ((0, "imported 0 keys\n", ""), advanced)


def test_continue_revisions_advances_beyond_etcd_before_the_first_put(stored, client):
    client.advance_revision = lambda _self, revision: stored.append(revision)
    export = lines(response(COLOR, header={"revision": "900"}), response(EMPTY, COLOR))
    assert outcome(run_cli("import", "--continue-revisions", stdin=export)) == (0, "imported 3 keys\n", "")
    assert stored[0] == 1_000_900


@pytest.mark.parametrize("options", [[], ["--continue-revisions"]])
@pytest.mark.parametrize("data", [COLOR, [], {"kvs": []}])
def test_revisions_cannot_continue_without_a_header(stored, options, data):
    result = run_cli("import", *options, "--format", "etcd", stdin=lines(data))
    assert (result.exit_code, stored) == (1, []) and mentions(result.stderr, "header ... --ignore-revisions")


AHEAD = lines(response(COLOR, header={"revision": 900}))


def test_an_empty_cluster_continues_the_revisions_by_default(stored, client):
    client.advance_revision = lambda _self, revision: stored.append(revision)
    assert outcome(run_cli("import", stdin=AHEAD)) == (0, "imported 1 keys\n", "")
    assert stored == [1_000_900, *puts(("app/color", "blue"))]


def test_a_cluster_with_keys_needs_a_choice_about_its_revision(stored, client):
    client.data[b"other"] = b""
    result = run_cli("import", stdin=AHEAD)
    assert (result.exit_code, stored) == (1, [])
    assert mentions(result.stderr, "900 ... --continue-revisions ... --ignore-revisions")
    run_cli("import", "--ignore-revisions", stdin=AHEAD)
    assert stored == puts(("app/color", "blue"))


def test_without_the_admin_role_nothing_is_imported_below_the_revision_of_etcd(stored, client):
    def advance_revision(_self, _revision):
        raise PermissionDenied("advance revision: needs the role admin")

    client.advance_revision = advance_revision
    result = run_cli("import", stdin=AHEAD)
    assert (result.exit_code, stored) == (1, []) and mentions(result.stderr, "admin role ... --ignore-revisions")
