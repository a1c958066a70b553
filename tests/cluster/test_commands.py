"""zraft-cli commands that need real nodes: leases, transactions and bulk operations."""

import json
from functools import partial

import pytest

from tests.patience import PATIENT_SECONDS
from tests.wording import mentions
from zraft.protocol.levels import HIGHEST_LEVEL

# On a busy machine, the largest transactions outlast the default timeout, so each retry would depose another leader.
CLUSTER_SETTINGS = {"election_timeout_ms": [1500, 3000]}


@pytest.fixture
def run(cluster):
    return partial(cluster.run, "zraft-cli", "--timeout", str(PATIENT_SECONDS))


def test_binary_values_round_trip(run):
    for data in (bytes(range(256)), b"text", b"text\n", b"\xff"):
        run("set", "file", "-", stdin=data)
        assert run("get", "--raw", "file").stdout_bytes == data
    run("set", "file", "-", stdin=bytes(range(256)))
    assert run("get", "file").stdout_bytes == bytes(range(256))


@pytest.mark.essential
def test_export_and_import(run, tmp_path):
    keys = {f"bulk/{number:04}": f"v{number}\t\n" for number in range(5000)}
    lines = "".join(json.dumps({"key": key, "value": value}) + "\n" for key, value in keys.items())
    file = tmp_path / "keys.jsonl"
    file.write_text(lines, encoding="utf-16")
    assert run("import", str(file)).stdout == "imported 5000 keys\n"
    assert run("export", "bulk/").stdout == lines
    assert "not a wildcard" in run("export", "bulk/*", status=2).stderr
    assert run("range", "bulk/", "--count").stdout == "5000\n"
    assert run("range", "bulk/", "--keys-only", "--limit", "2").stdout == "bulk/0000\nbulk/0001\n"
    backup = str(tmp_path / "backup")
    run("backup", backup)
    assert run("delete", "--prefix", "bulk/").stdout == "deleted 5000\n"
    assert run("delete", "--prefix", "bulk/", status=1).stdout == ""
    assert run("export", "--backup", backup, "bulk/").stdout == lines
    facts = json.loads(run("inspect", backup, "-o", "json").stdout)
    assert facts["keys"] >= 5000 and sorted(facts["members"]) == ["n1", "n2", "n3"]


def test_an_invalid_import_writes_nothing(run):
    lines = b'{"key": "x/1", "value": "1"}\n\n{"key": "x/2", "value": 2}\n'
    assert mentions(run("import", stdin=lines, status=2).stderr, "stdin: line 3: value: ... string ... a number")
    assert run("range", "x/").stdout == ""


def test_import_accepts_a_json_list_and_rejects_empty_input(run):
    run("import", stdin=b'{"key": "l/1", "value": "1"}')
    printed = run("range", "l/", "-o", "json").stdout.encode()
    run("delete", "l/1")
    assert run("import", stdin=b"\n " + printed).stdout == "imported 1 keys\n"
    assert (
        "stdin: item 2: value: expected"
        in run("import", stdin=printed[:-2] + b',{"key":"a","value":1}]', status=2).stderr
    )
    assert "stdin is empty" in run("import", status=1).stderr


def test_the_last_duplicate_in_an_import_wins(run):
    run("import", stdin=b'{"key": "twice", "value": "1"}\n{"key": "twice", "value": "2"}\n')
    assert run("get", "twice").stdout == "2\n"


def test_reads_at_an_earlier_revision(run):
    revision = run("set", "old", "1").stdout.strip()
    run("set", "old", "2")
    assert run("get", "old", "--revision", revision).stdout == "1\n"
    assert run("range", "old", "--revision", revision).stdout == "old\t1\n"


@pytest.mark.essential
def test_leases(run):
    lease = run("lease", "grant", "1m").stdout.strip()
    run("set", "--lease", lease, "leased", "1")
    assert run("lease", "renew", lease).stdout == "lasts for 60 s\n"
    assert run("lease", "show", lease).stdout.splitlines()[1:] == ["leased"]
    assert lease in [str(state["id"]) for state in json.loads(run("lease", "list", "-o", "json").stdout)]
    exported = run("export", "leased").stdout
    run("lease", "revoke", lease)
    run("get", "leased", status=1)
    run("lease", "renew", lease, status=1)
    assert run("import", stdin=exported.encode()).stdout == "imported 1 keys\n"
    assert 0 < json.loads(run("get", "leased", "-o", "json").stdout)["left"] <= 60
    run("delete", "leased")


def test_json_output_shows_when_keys_expire(run):
    revision = int(run("set", "--ttl", "10m", "expiring/a", "1").stdout)
    run("set", "expiring/b", "2")
    listed = run("range", "expiring/", "-o", "json").stdout
    leased, permanent = json.loads(listed)
    nested = '{"then": [{"txn": {"then": [{"range": "expiring/"}]}}]}'
    in_txn = json.loads(run("txn", "-o", "json", stdin=nested).stdout)["results"][0]["results"][0][0]
    for entry in (leased, in_txn, json.loads(run("get", "expiring/a", "-o", "json").stdout)):
        assert (entry["lease"], entry["ttl"]) == (leased["lease"], 600) and 0 < entry["left"] <= 600
    assert not permanent.keys() & {"lease", "ttl", "left", "expires_at"}
    watched = run("watch", "--since", str(revision - 1), "-n", "1", "expiring/a", "-o", "json").stdout
    exported = run("export", "expiring/a").stdout
    assert json.loads(watched)["lease"] == json.loads(exported)["lease"] == leased["lease"]

    run("delete", "--prefix", "expiring/")
    past = run("range", "expiring/a", "--revision", str(revision), "-o", "json").stdout
    assert json.loads(past) == [{**leased, "ttl": None, "left": None, "expires_at": None}], "the lease has ended"
    assert "time left is unknown" in run("import", stdin=past, status=1).stderr
    run("import", stdin=listed)
    assert 0 < json.loads(run("get", "expiring/a", "-o", "json").stdout)["left"] <= leased["left"] + 1  # rounded up


def test_import_overwrites_expiring_keys_only_on_request(run, cluster):
    keys = [f"replaced/{number:03}".ljust(4096, "x") for number in range(130)]  # the largest transactions
    text = json.dumps(dict.fromkeys(keys, "-" * 4096))
    fence = f"{int(run('set', 'replaced-holder', '').stdout)}:replaced-holder"
    with cluster.client() as client:
        client.set_many(dict.fromkeys([keys[0], keys[1], keys[-1]], ""), ttl=600)
        client.set(keys[2], "")
        assert mentions(run("import", stdin=text, status=1).stderr, "3 keys ... lease ... --overwrite-leased")
        assert [entry.value for entry in client.range("replaced/")] == [b""] * 4
        result = run("import", "--overwrite-leased", "--fence", fence, stdin=text)
        assert (result.stdout, result.stderr) == ("imported 130 keys\n", "")
        assert [(entry.lease, len(entry.value)) for entry in client.range("replaced/")] == [(0, 4096)] * 130
        client.delete_prefix("replaced/")


def test_a_deleted_prefix_returns_from_a_backup_with_its_ttls(run, tmp_path):
    run("set", "--ttl", "1h", "vouchers/7", "50 EUR")
    run("backup", str(tmp_path / "backup"))
    run("delete", "--prefix", "vouchers/")
    run("import", stdin=run("export", "--backup", str(tmp_path / "backup"), "vouchers/").stdout)
    entry = json.loads(run("get", "vouchers/7", "-o", "json").stdout)
    assert entry["value"] == "50 EUR" and 3000 < entry["left"] <= 3600
    assert "not a wildcard" in run("export", "--backup", str(tmp_path / "backup"), "vouchers/*", status=2).stderr


def test_stale_reads_work_without_a_quorum(make_cluster):
    cluster = make_cluster()
    run = partial(cluster.run, "zraft-cli")
    run("set", "--ttl", "1h", "k", "v")
    lease = int(run("lease", "grant", "1h").stdout)
    run("set", "--lease", str(lease), f"lock/{lease:x}", "")
    cluster.wait_converged()
    cluster.kill_node("n1")
    cluster.kill_node("n2")
    assert "--stale" in run("--timeout", "300ms", "get", "k", status=3).stderr
    assert run("get", "--stale", "k").stdout == "v\n"
    assert run("range", "--stale").stdout.startswith("k\tv\n")
    assert f"lock\tholds\t{lease}\t" in run("locks", "--stale").stdout
    assert run("txn", "--stale", stdin='{"then": [{"get": "k"}]}').stdout.endswith("\nv\n")
    assert run("objects", "list", "--stale").stdout == ""
    entry = json.loads(run("get", "--stale", "k", "-o", "json").stdout)
    assert (entry["lease"], entry["left"]) == (json.loads(run("export", "--stale", "k").stdout)["lease"], None)


@pytest.mark.essential
def test_a_transaction(run):
    run("set", "stock", "1")
    data = b'{"compare": [{"key": "stock", "value": "1"}], "then": [{"put": "stock", "value": "0"}, {"get": "stock"}]}'
    assert run("txn", stdin=data).stdout.endswith("\n0\n")
    run("txn", stdin=data, status=1)


@pytest.mark.essential
def test_watch_runs_a_command_for_each_change(run, tmp_path):
    revision = int(run("set", "site", "one").stdout)
    run("delete", "site")
    script = f'echo "$ZRAFT_WATCH_EVENT $ZRAFT_WATCH_KEY $ZRAFT_WATCH_REVISION $(cat)" >>{tmp_path}/out; exit 3'
    result = run("watch", "--since", str(revision - 1), "-n", "2", "site", "--", "sh", "-c", script, status=1)
    assert (tmp_path / "out").read_text() == f"set site {revision} one\ndeleted site {revision + 1} \n"
    assert mentions(result.stderr, f"sh ... status 3 ... revision {revision}")
    assert run("watch", "--since", str(revision - 1), "-n", "1", "--", "site").stdout == f"{revision}\tset\tsite\tone\n"
    printed = run("watch", "--previous", "--since", str(revision - 1), "-n", "2", "site").stdout
    assert printed == f"{revision}\tset\tsite\tone\n{revision + 1}\tdeleted\tsite\t\tone\n"
    printed = run("watch", "--previous", "--since", str(revision), "-n", "1", "site", "-o", "json").stdout
    assert json.loads(printed)["previous"] == "one"
    run("watch", "site", "sh", status=2)
    run("watch", "--since", str(revision - 1), "site", "--", "no-such-program", status=2)


def test_writes_take_a_ttl_and_a_fence(run, cluster):
    fence = f"{int(run('set', 'fence:holder', '').stdout)}:fence:holder"
    writes = [
        (("set", "--ttl", "600", "fenced/a", "1"), None),
        (("cas", "--ttl", "600", "--absent", "fenced/b", "1"), None),
        (("txn",), '{"then": [{"put": "fenced/c", "value": "1", "ttl": 600}]}'),
        (("import",), '{"key": "imported", "value": "1"}'),
    ]
    for arguments, stdin in writes:
        run(*arguments, "--fence", fence, stdin=stdin)
    run("delete", "fence:holder", "--fence", fence)
    with cluster.client() as client:
        assert [client.show_lease(entry.lease).ttl for entry in client.range("fenced/")] == [600] * 3
        for arguments, stdin in [*writes, (("delete", "fenced/a"), None), (("delete", "--prefix", "fenced/"), None)]:
            assert "the lock was lost" in run(*arguments, "--fence", fence, stdin=stdin, status=1).stderr
        assert [entry.version for entry in client.range("fenced/")] == [1] * 3
        client.delete_prefix("fenced/")
    for invalid in ("", "7", "0:absent"):
        assert "ZRAFT_FENCE" in run("set", "fenced/a", "2", "--fence", invalid, status=2).stderr


def test_import_checks_sizes_before_it_writes(run):
    lines = "".join(f'{{"key": "sized/{name}", "value": ""}}\n' for name in (*range(300), "x" * 100_000))
    assert "line 301: key has" in run("import", stdin=lines, status=2).stderr
    assert run("range", "--count", "sized/").stdout == "0\n"


def test_a_new_cluster_has_all_features_from_its_first_write(make_cluster):
    cluster = make_cluster()
    with cluster.client() as client:
        assert [client.set("colour", colour) for colour in ("red", "blue")] == [1, 2]
        assert client.get("colour", revision=1) == b"red"
        finalized = cluster.run("zraft-cli", "finalize-upgrade")
        assert finalized.stdout == f"the cluster is at feature level {HIGHEST_LEVEL}\n"
        assert client.revision() == 2
