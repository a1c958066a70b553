"""`export`, `import` and `range` against a state machine: expiry, locks, queues and streaming."""

import json
import time
from contextlib import nullcontext
from datetime import UTC, datetime

import pytest

from tests.unit.cli.programs import assert_error, outcome, run_cli
from tests.unit.client.direct_client import DirectClient
from tests.wording import mentions
from zraft import txn
from zraft.cli.client_commands.copying import import_checks
from zraft.errors import InvalidRequest, Unavailable
from zraft.node.offline.backup_stamp import Stamp, stamped
from zraft.protocol.limits import MAX_LARGE_VALUE_BYTES
from zraft.raft import Address, Membership
from zraft.recipes.queue.layout import Layout
from zraft.storage.snapshots.format import SnapshotEncoder, SnapshotHeader

DAY = 86_400
QUEUE = Layout(b"jobs")


@pytest.fixture
def store(monkeypatch):
    with DirectClient() as client:
        monkeypatch.setattr("zraft.cli.shared.session.CliSession.connect", lambda session: nullcontext(client))
        yield client


@pytest.fixture
def wait(store, monkeypatch):
    """Stop the wall clock, and return a function that advances it together with the cluster's."""

    def advance(seconds):
        now = time.time() + seconds
        monkeypatch.setattr(time, "time", lambda: now)
        store.advance(seconds)

    advance(0)
    return advance


def lines(*records):
    return "".join(json.dumps(record) + "\n" for record in records)


def left(store, key):
    lease = store.get_entry(key).lease
    return store.show_lease(lease).left if lease else None


def export_and_delete(store):
    text = run_cli("export").stdout
    store.delete_prefix("jobs/"), store.delete_prefix("app/")
    return text


def put_job(store, delay=0, layout=QUEUE):
    name = layout.later_position(layout.new_name(), delay)
    delays = [txn.put(layout.claims + name, "delayed", ttl=delay)] if delay else []
    store.txn([], [txn.put(layout.items + name, "job"), *delays])
    return name


def test_a_key_returns_with_the_time_that_it_had_left(store):
    store.set("app/voucher", "1", ttl=1000), store.set("app/plain", "2")
    store.advance(400)
    assert outcome(run_cli("import", stdin=export_and_delete(store))) == (0, "imported 2 keys\n", "")
    assert (left(store, "app/voucher"), left(store, "app/plain")) == (pytest.approx(600, abs=5), None)


def export_of_a_backup(store, path, stale=False, is_stamped=True):
    members = Membership(1, {"n1": Address("tcp://127.0.0.1:7101", "tcp://127.0.0.1:7201")})
    header = SnapshotHeader(store.machine.last_applied, 1, members.encode())
    stamp = Stamp(datetime.fromtimestamp(time.time(), UTC), "n1", stale)
    encoder = SnapshotEncoder(stamped(header, stamp) if is_stamped else header)
    parts = [encoder.begin(), *map(encoder.add, iter(store.machine.freeze().next_chunk, None)), encoder.finish()]
    path.write_bytes(b"".join(parts))
    return lambda: run_cli("export", "--backup", str(path)).stdout


@pytest.mark.parametrize("source", ["export", "range -o json", "backup"])
def test_a_key_keeps_its_time_of_expiry_however_old_the_file_is(store, wait, tmp_path, source):
    store.set("app/link", "1", ttl=500), store.set("app/voucher", "1", ttl=1000)
    wait(400)
    from_backup = export_of_a_backup(store, tmp_path / "backup")
    text = "" if source == "backup" else run_cli(*source.split()).stdout
    wait(200)
    store.delete_prefix("app/")
    result = run_cli("import", "-o", "json", stdin=text or from_backup())
    assert json.loads(result.stdout) == {"imported": 1, "skipped": 1}
    assert (store.get("app/link"), left(store, "app/voucher")) == (None, pytest.approx(400, abs=5))


@pytest.mark.parametrize("options", [{"stale": True}, {"is_stamped": False}])
def test_a_backup_of_unknown_age_needs_a_choice(store, tmp_path, options):
    store.set("app/voucher", "1", ttl=1000)
    store.advance(400)
    text = export_of_a_backup(store, tmp_path / "backup", **options)()
    record = json.loads(text)
    assert (record["ttl"], record["left"], record["expires_at"]) == (1000, pytest.approx(600, abs=5), None)
    assert_error(run_cli("import", stdin=text), 1, "zraft-cli: nothing ... --leased-ttl ... --skip-leased")


def test_a_slow_export_does_not_postpone_the_expiry(store, wait, monkeypatch):
    def scan(*arguments, scan=store.scan, **options):
        for entry in scan(*arguments, **options):
            yield entry
            wait(100)

    lease, end = store.grant_lease(1000).id, time.time() + 1000
    store.set("a", "", lease=lease), store.set("b", "", lease=lease)
    monkeypatch.setattr(store, "scan", scan)
    times = [json.loads(line)["expires_at"] for line in run_cli("export").stdout.splitlines()]
    assert times == pytest.approx([end, end], abs=5)


@pytest.mark.parametrize(("options", "is_reported"), [((), True), (("--skip-leased",), False)])
def test_expired_keys_are_reported_unless_they_are_unwanted(store, options, is_reported):
    expired = {"value": "1", "lease": 7, "ttl": 60, "left": 30, "expires_at": time.time() - 5}
    records = [{"key": key, **expired} for key in ("lock/7", "a", "b")]
    result = run_cli("import", *options, stdin=lines(*records, {"key": "c", "value": "1"}))
    assert (result.exit_code, result.stdout) == (0, "imported 1 keys\n")
    assert "2 keys ('a', ...)" in result.stderr if is_reported else not result.stderr


def test_an_importer_whose_clock_is_behind_does_not_extend_a_ttl(store):
    record = {"key": "a", "value": "1", "lease": 7, "ttl": 60, "left": 30, "expires_at": time.time() + 3600 + 30}
    run_cli("import", stdin=lines(record))
    assert store.show_lease(store.get_entry("a").lease).ttl == 30


def test_an_interrupted_import_of_an_export_continues_however_late(store, wait):
    store.set("app/a", "1", ttl=1000), store.set("app/b", "1", ttl=1000)
    text = export_and_delete(store)
    run_cli("import", stdin=text.splitlines()[0])
    wait(400)
    assert outcome(run_cli("import", stdin=text)) == (0, "imported 1 keys\n", "")
    assert [left(store, "app/a"), left(store, "app/b")] == pytest.approx([600, 600], abs=5)


def test_more_leases_than_are_looked_up_one_by_one(store):
    for number in range(120):
        store.set(f"app/{number:03}", "", ttl=1000 + number)
    assert [json.loads(line)["ttl"] for line in run_cli("export").stdout.splitlines()] == list(range(1000, 1120))


@pytest.mark.parametrize(("fields", "seconds"), [({"ttl": 60}, 60), ({"lease": 7, "ttl": 60, "left": 0.2}, 1)])
def test_the_ttl_of_a_record(store, fields, seconds):
    run_cli("import", stdin=lines({"key": "a", "value": "1", **fields}))
    assert store.show_lease(store.get_entry("a").lease).ttl == seconds


@pytest.mark.parametrize("fields", [{"lease": 7}, {"lease": -(2**63), "ttl": None, "left": None}])
def test_an_unknown_time_left_needs_a_choice(store, fields):
    text = lines({"key": "a", "value": "1"}, {"key": "b", "value": "1", **fields})
    assert_error(run_cli("import", stdin=text), 1, "zraft-cli: nothing ... 'b' ... --leased-ttl ... --skip-leased")
    assert not store.range("")
    assert json.loads(run_cli("import", "--skip-leased", "-o", "json", stdin=text).stdout) == {
        "imported": 1,
        "skipped": 1,
    }
    assert dict(store.range("")) == {b"a": b"1"}
    run_cli("import", "--leased-ttl", "1h", stdin=text)
    assert (left(store, "a"), left(store, "b")) == (None, pytest.approx(3600, abs=5))


def test_skip_leased_omits_keys_whose_time_left_is_known(store):
    leased = {"key": "session", "value": "1", "lease": 7, "ttl": 60, "left": 30}
    result = run_cli("import", "--skip-leased", "-o", "json", stdin=lines({"key": "a", "value": "1"}, leased))
    assert json.loads(result.stdout) == {"imported": 1, "skipped": 1}
    assert dict(store.range("")) == {b"a": b"1"}


def test_keys_that_end_or_change_during_an_export_can_be_imported(store, monkeypatch):
    def show_lease(lease, show=store.show_lease, **options):
        if store.delete("app/ended"):
            store.set("app/ended-not", "", ttl=500)
        return show(lease, **options)

    store.set("app/ended", "", ttl=60), store.set("app/ended-not", "", ttl=70)
    monkeypatch.setattr(store, "show_lease", show_lease)
    assert run_cli("import", stdin=export_and_delete(store)).stdout == "imported 1 keys\n"
    assert left(store, "app/ended-not") == pytest.approx(500, abs=5)


@pytest.mark.parametrize("command", ["export", "range -o json"])
def test_a_failed_lookup_of_a_lease_is_an_error(store, monkeypatch, command):
    def show_lease(*_arguments, **_options):
        raise Unavailable("show lease: timed out")

    store.set("a", "", ttl=60)
    monkeypatch.setattr(store, "show_lease", show_lease)
    assert run_cli(*command.split()).exit_code == 3


@pytest.mark.parametrize("fields", [("lease", "ttl", "left"), ("lease",)], ids=["with the time left", "without"])
def test_delays_return_but_locks_and_claims_do_not(store, fields):
    delayed, running = put_job(store, 30 * DAY), put_job(store)
    lease = store.grant_lease(DAY).id
    for key in (b"app/lock/%x" % lease, QUEUE.claims + running, b"jobs/.idle/%016x-%x" % (1, lease)):
        store.set(key, "", lease=lease)
    records = map(json.loads, export_and_delete(store).splitlines())
    text = lines(*({name: each[name] for name in ("key", "value", *fields) if name in each} for each in records))
    assert outcome(run_cli("import", stdin=text)) == (0, "imported 3 keys\n", "")
    assert set(dict(store.range(""))) == {QUEUE.claims + delayed, QUEUE.items + delayed, QUEUE.items + running}
    assert left(store, QUEUE.claims + delayed) == pytest.approx(30 * DAY, abs=600)


def test_a_job_that_became_due_after_the_export_is_not_postponed(store):
    key = (QUEUE.claims + QUEUE.later_position(QUEUE.new_name(), -60)).decode()
    text = lines({"key": key, "value": "delayed", "lease": 7, "ttl": DAY, "left": DAY})
    assert run_cli("import", stdin=text).stdout == "imported 0 keys\n"


def test_data_that_is_only_named_like_a_claim_returns(store):
    store.set("app/claims/17", "delayed", ttl=DAY)
    run_cli("import", stdin=export_and_delete(store))
    assert left(store, "app/claims/17") == pytest.approx(DAY, abs=5)


@pytest.mark.parametrize(("options", "written"), [([], []), (["--overwrite-leased"], [b"app/service"])])
def test_a_repeated_import_leaves_jobs_and_claims_alone_and_leases_unless_told(store, options, written):
    name = put_job(store, DAY)
    lease = store.grant_lease(60).id
    store.set("app/service", "up", lease=lease)
    lock = f"app/lock/{lease:x}"
    text = run_cli("export").stdout + lines({"key": lock, "value": "other"})
    store.set(QUEUE.claims + name, "worker", lease=lease), store.set(lock, "holder", lease=lease)
    before = store.range("")
    assert outcome(run_cli("import", *options, stdin=text)) == (0, f"imported {len(written)} keys\n", "")
    assert [entry.key for entry in store.range("") if entry.mod_revision > before.revision] == written


@pytest.mark.parametrize(("ttl", "elapsed"), [(3, 0), (400, 397), (400, 50), (DAY, 0)])
def test_the_same_value_with_another_expiry_is_not_taken_for_imported(store, ttl, elapsed):
    store.set("a", "1", ttl=ttl)
    store.advance(elapsed)
    text = lines({"key": "a", "value": "1", "ttl": 400})
    assert_error(run_cli("import", stdin=text), 1, "zraft-cli: nothing ... 'a' ... --overwrite-leased")
    assert outcome(run_cli("import", "--overwrite-leased", stdin=text)) == (0, "imported 1 keys\n", "")
    assert left(store, "a") == pytest.approx(400, abs=5)


def test_an_interrupted_import_continues_minutes_later(store):
    first, second = ({"key": key, "value": "1", "ttl": 3600} for key in "ab")
    run_cli("import", stdin=lines(first))
    store.advance(300)
    assert outcome(run_cli("import", stdin=lines(first, second))) == (0, "imported 1 keys\n", "")
    assert [left(store, "a"), left(store, "b")] == pytest.approx([3300, 3600], abs=5)


def test_the_last_record_of_a_key_decides(store):
    store.set("a", "old", ttl=300)
    text = lines(*({"key": "a", "value": value, "ttl": 300} for value in ("old", "new")))
    assert_error(run_cli("import", stdin=text), 1, "zraft-cli: nothing ... 1 key ... --overwrite-leased")
    assert run_cli("import", "--overwrite-leased", stdin=text).exit_code == 0 and store.get("a") == b"new"
    assert outcome(run_cli("import", stdin=text)) == (0, "imported 0 keys\n", "")


def test_the_last_record_of_a_job_decides(store):
    key = QUEUE.items + put_job(store)
    run_cli("import", stdin=lines(*({"key": key.decode(), "value": value} for value in ("job", "edited"))))
    assert store.get(key) == b"edited"


@pytest.mark.parametrize("key", ['quote"d', "backslash\\", '\\"}'])
def test_an_export_of_base64_values_needs_no_option_whatever_the_key(store, key):
    store.set(f"app/{key}", "aGVsbG8gd29ybGQ=")
    assert outcome(run_cli("import", stdin=export_and_delete(store))) == (0, "imported 1 keys\n", "")
    assert store.get(f"app/{key}") == b"aGVsbG8gd29ybGQ="


@pytest.mark.parametrize("keys", [("app/a", "app/b"), ("app/b", "app/a"), ("app/a", "other"), ("app/ab", "app/a")])
def test_a_lease_is_protected_wherever_its_key_is_in_the_file(store, keys):
    store.set(keys[-1], "leased", ttl=60)
    result = run_cli("import", stdin=lines(*({"key": key, "value": "new"} for key in keys)))
    assert_error(result, 1, "zraft-cli: nothing ... --overwrite-leased")
    assert [entry.value for entry in store.range("")] == [b"leased"]


@pytest.mark.parametrize("limit", [None, "LISTED_KEYS_PER_RECORD", "MAX_PROTECTED_KEYS"])
def test_leases_and_jobs_are_protected_however_the_existing_keys_are_found(store, monkeypatch, limit):
    monkeypatch.setattr(import_checks, "PAGE_KEYS", 2)
    if limit:
        monkeypatch.setattr(import_checks, limit, 0)
    job = QUEUE.items + put_job(store)
    store.set_many(dict.fromkeys("abcxy", "old"))
    text = run_cli("export").stdout.replace('"old"', '"new"')
    for key in "acy":
        store.set(key, "leased", ttl=60)
    assert_error(run_cli("import", stdin=text), 1, "zraft-cli: nothing ... 3 keys ... --overwrite-leased")
    assert store.get("b") == b"old"
    assert run_cli("import", "--overwrite-leased", stdin=text).stdout == "imported 5 keys\n"
    assert store.get_entry(job).version == 1


@pytest.mark.parametrize(("others", "listed", "looked_up"), [(0, 4, [b"k/job"]), (100, 0, [b"k/a", b"k/b", b"k/job"])])
def test_existing_keys_are_listed_unless_they_far_outnumber_the_input(store, monkeypatch, others, listed, looked_up):
    def counting_range(*arguments, read=store.range, **options):
        seen.extend(entries := read(*arguments, **options))
        return entries

    def existing(client, batch, look_up=import_checks._existing):
        asked.extend(record.key for record in batch)
        return look_up(client, batch)

    seen, asked = [], []
    store.set_many({"k/a": "", "k/b": "", **{f"k/other{number}": "" for number in range(others)}})
    store.set("k/job", "", ttl=60), store.set("k/not-in-the-input", "", ttl=60)
    monkeypatch.setattr(store, "range", counting_range)
    monkeypatch.setattr(import_checks, "_existing", existing)
    result = run_cli("import", "--overwrite-leased", stdin=json.dumps(dict.fromkeys(["k/a", "k/b", "k/job"], "new")))
    assert (result.stdout, len(seen), asked) == ("imported 3 keys\n", listed, looked_up)


def test_a_byte_order_mark_between_joined_files_is_named():
    line = lines({"key": "a", "value": "1"})
    assert_error(run_cli("import", stdin=f"{line}\ufeff{line}"), 2, r"zraft-cli: stdin: line 2 ... \ufeff")


def test_an_edited_job_and_another_value_are_not_taken_for_imported(store):
    name = put_job(store)
    store.set("app/voucher", "1", ttl=60)
    text = run_cli("export").stdout.replace('"job"', '"edited"').replace('"1"', '"2"')
    assert_error(run_cli("import", stdin=text), 1, "zraft-cli: nothing ... 'app/voucher' ... --overwrite-leased")
    run_cli("import", "--overwrite-leased", stdin=text)
    assert store.get_many([QUEUE.items + name, "app/voucher"]) == [b"edited", b"2"]


def test_a_rejected_transaction_names_the_limit_on_its_size(store):
    for key in "abc":
        store.set(key, bytes(MAX_LARGE_VALUE_BYTES))
    with pytest.raises(InvalidRequest, match="4 MiB, counting the values that it replaces"):
        store.txn([], [txn.put(key, "") for key in "abc"])


# --- streaming

KEYS = [f"k{number}" for number in range(6)]


@pytest.fixture
def during_the_output(store, monkeypatch):
    """Return a function that schedules a change, and a compaction, for when the first page has been printed."""
    monkeypatch.setattr("zraft.client.pages.PAGE_ENTRIES", 2)
    for key in KEYS:
        store.set(key, "v")

    def schedule(change):
        def scan(*arguments, scan=store.scan, **options):
            for entry in scan(*arguments, **options):
                yield entry
                if entry.key == b"k1":
                    change()
                    store.compact_history(store.set("other", ""))

        monkeypatch.setattr(store, "scan", scan)

    return schedule


@pytest.mark.parametrize("command", ["range", "range -o json", "export"])
def test_a_stream_outlasts_a_compaction_if_the_remaining_keys_are_unchanged(store, during_the_output, command):
    expected = outcome(run_cli(*command.split(), "k"))
    during_the_output(lambda: store.delete("k0"))
    assert outcome(run_cli(*command.split(), "k")) == expected and expected[1].count("k5") == 1
    assert store.get("k0") is None


@pytest.mark.parametrize("operation", [txn.delete("k2"), txn.put("k2", "new"), txn.put("k20", "")])
def test_a_stream_never_mixes_revisions(store, during_the_output, operation):
    during_the_output(lambda: store.txn([], [operation]))
    result = run_cli("range", "k")
    assert (result.exit_code, result.stdout) == (1, "k0\tv\nk1\tv\n")
    assert mentions(result.stderr, "incomplete ... export --backup")


@pytest.mark.parametrize("command", ["range", "range --count", "range --limit 1", "range -o json", "export"])
def test_a_pattern_that_matches_nothing_is_an_error(store, command):
    store.set("app/a", ""), store.set("a*/b", "")
    assert_error(run_cli(*command.split(), "app/*"), 2, "zraft-cli: nothing ... not a wildcard")
    assert [run_cli(*command.split(), prefix).exit_code for prefix in ("a*", "absent")] == [0, 0]
