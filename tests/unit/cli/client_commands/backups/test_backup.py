"""zraft-cli snapshot and backup: output, requests, and cleanup after a failure."""

import errno
import io
import json
import os
import threading
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import pytest

from tests.patience import PATIENT_SECONDS
from tests.unit.cli.fake_client import member, report, silent
from tests.unit.cli.programs import assert_error, outcome
from tests.unit.cli.programs import run_cli as run
from tests.wording import mentions
from zraft.cli.client_commands.backups import backup, backup_download
from zraft.cli.shared import files
from zraft.client.requests import SavedSnapshot
from zraft.errors import InvalidRequest, OutcomeUnknown, PermissionDenied, Unavailable
from zraft.node.offline.backup_file import read_header
from zraft.node.offline.backup_stamp import stamp_in
from zraft.raft import Membership
from zraft.storage.snapshots.format import SnapshotEncoder, SnapshotHeader, SnapshotParser

CHUNK_BYTES = 1000
FIRST_INDEX = 12
N1, N2 = "tcp://127.0.0.1:7101", "tcp://127.0.0.1:7102"


def snapshot(index, cluster_id=1):
    encoder = SnapshotEncoder(SnapshotHeader(index, 2, Membership(cluster_id, {}).encode()))
    chunks = [b"%d" % index * 300] * (7 if index == FIRST_INDEX else 1)  # so that later snapshots are smaller
    return encoder.begin() + b"".join(map(encoder.add, chunks)) + encoder.finish()


def contents(data):
    """Verify a snapshot or backup, and return everything but the stamp."""
    parser = SnapshotParser()
    chunks = parser.feed(data)
    assert parser.complete
    return parser.header.index, parser.header.term, Membership.decode(parser.header.config), chunks


class Nodes:
    """Fakes the nodes' snapshot requests. Tests set the hooks `on_snapshot` and `on_read`, which may raise."""

    def __init__(self):
        self.index = FIRST_INDEX
        self.snapshot_requests = []
        self.cluster_id = 1
        self.reads = 0
        self.source = ""  # of the latest read
        self.this_read = threading.local()  # reads run concurrently
        self.recorded = []
        self.on_snapshot = lambda endpoint: None
        self.on_read = lambda offset: None

    def snapshot(self, endpoint, revision=0, timeout=None):
        self.snapshot_requests.append((endpoint[-4:], revision))
        self.on_snapshot(endpoint)
        return SavedSnapshot(self.index, len(snapshot(self.index, self.cluster_id)))

    def read_snapshot(self, endpoint, index, offset):
        self.reads += 1
        self.source = self.this_read.source = endpoint
        changed = self.on_read(offset)
        whole = snapshot(index, self.cluster_id)
        return whole[offset : offset + CHUNK_BYTES] if changed is None else changed, len(whole)


@pytest.fixture
def nodes(client):
    made = Nodes()
    client.snapshot = staticmethod(made.snapshot)
    client.read_snapshot = staticmethod(made.read_snapshot)
    client.record_backup = lambda self, endpoint, timeout: made.recorded.append(endpoint)
    client.revision = lambda self: self._fail() or 7
    return made


def raising(error, where=None):
    """Return a function that raises `error`: always, or only if `where` is among its arguments."""

    def call(*arguments, **named):
        if where in (None, *arguments):
            raise error

    return call


# --- snapshot


def test_snapshot_targets_the_named_or_all_responding_nodes(client, nodes):
    client.reports.append(silent(3))
    size = len(snapshot(12))
    assert outcome(run("snapshot")) == (0, f"NODE\tSNAPSHOT\tBYTES\nn1\t12\t{size}\nn2\t12\t{size}\n", "")
    assert json.loads(run("-o", "json", "snapshot", "n2", "n2").stdout) == [{"node": "n2", "index": 12, "bytes": size}]
    assert nodes.snapshot_requests == [("7101", 0), ("7102", 0), ("7102", 0)]


def test_snapshot_fails_if_it_has_skipped_a_member(client, nodes):
    client.reports[1] = silent(2)
    result = run("snapshot")
    assert (result.exit_code, nodes.snapshot_requests) == (3, [("7101", 0)]) and "n2: no response" in result.stderr
    assert run("snapshot", "n1").exit_code == run("-e", "tcp://127.0.0.1:7101", "snapshot").exit_code == 0


def test_snapshot_rejects_an_unknown_or_unresponsive_node(client, nodes):
    assert_error(run("snapshot", "n2", "n9"), 3, "zraft-cli: unknown node 'n9' ... n1, n2\n")
    client.reports[1] = silent(2)
    assert_error(run("snapshot", "n1", "n2"), 3, "zraft-cli: n2 ... not responding ... n1\n")
    client.reports[0] = silent(1)
    assert_error(run("snapshot", "n9"), 3, "zraft-cli: no node responded")
    assert_error(run("snapshot", "restore", "b"), 2, "zraft-cli: ... 'restore' ... -c CONFIG restore FILE")
    assert nodes.snapshot_requests == [], "the mistake is found before anything is done"


@pytest.mark.parametrize(
    ("error", "status"),
    [(InvalidRequest("no snapshot was taken: no space"), 1), (OutcomeUnknown("gone"), 3), (Unavailable("gone"), 3)],
)
def test_snapshot_continues_after_one_node_fails(nodes, error, status):
    nodes.on_snapshot = raising(error, "tcp://127.0.0.1:7101")
    size = len(snapshot(12))
    assert outcome(run("snapshot")) == (status, f"NODE\tSNAPSHOT\tBYTES\nn2\t12\t{size}\n", f"zraft-cli: n1: {error}\n")


def test_an_unreachable_cluster_exits_with_3(client, nodes, tmp_path):
    client.reports[:] = [silent(1)]
    for command in (("snapshot",), ("backup", str(tmp_path / "b")), ("backup", "--stale", str(tmp_path / "b"))):
        assert_error(run(*command), 3, "zraft-cli: no node responded ... running ... endpoints")
    assert list(tmp_path.iterdir()) == []


# --- backup


def test_a_removed_node_is_not_used(client, nodes, tmp_path):
    """As a follower it would be preferred, but its data is stale."""
    client.reports[:] = [report("n1", 1, role="leader", members=[member(1)]), report("n2", 2, last_applied=5, term=2)]
    assert "the state of n1 " in run("backup", str(tmp_path / "b")).stdout
    assert run("snapshot").stdout.count("\n") == 2


def test_a_failed_backup_writes_nothing_to_stdout(nodes, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    result = run("backup", "-")
    assert (result.exit_code, contents(result.stdout_bytes)) == (0, contents(snapshot(12)))
    assert mentions(result.stderr, f"stdout: {len(result.stdout_bytes)} bytes ... n2 ... entry 12\n")
    nodes.on_read = lambda offset: b"" if offset else None
    result = run("backup", "-")
    assert (result.exit_code, result.stdout_bytes) == (1, b"")
    assert list(tmp_path.iterdir()) == []


def test_backup_copies_an_up_to_date_snapshot_from_a_follower(nodes, tmp_path):
    file = tmp_path / "b"
    result = run("backup", str(file))
    size = file.stat().st_size
    assert outcome(result) == (0, f"{file}: {size} bytes, the state of n2 after log entry 12\n", "")
    assert contents(file.read_bytes()) == contents(snapshot(12))
    assert nodes.snapshot_requests == [("7102", 7)]
    assert file.stat().st_mode & 0o777 == 0o600, "a backup contains all data"
    answer = json.loads(run("-o", "json", "backup", str(tmp_path / "c")).stdout)
    stamp = stamp_in(read_header(tmp_path / "c"))
    assert abs(stamp.time - datetime.now(UTC)) < timedelta(minutes=1)
    assert (stamp.node, stamp.stale) == ("n2", False)
    facts = {"file": str(tmp_path / "c"), "node": "n2", "index": 12, "bytes": size, "time": stamp.time.isoformat()}
    assert answer == {**facts, "failures": {}, "deleted": []}
    assert sorted(path.name for path in tmp_path.iterdir()) == ["b", "c"]


def test_backup_prefers_the_most_current_loaded_follower(client, nodes, tmp_path):
    recovering = {"node": "n4", "role": "recovering", "endpoint": "tcp://127.0.0.1:7104"}
    client.reports[:] = [
        recovering,
        report("n5", 5, loading=True, last_applied=99),
        report("n1", 1, role="leader", last_applied=50, members=[member(number) for number in range(1, 6)]),
        report("n2", 2, last_applied=40),
        report("n3", 3, last_applied=45),
    ]
    endpoints = [part for node in client.reports for part in ("-e", node["endpoint"])]
    run(*endpoints, "backup", str(tmp_path / "b"))
    client.reports[:] = [recovering, client.reports[1], client.reports[2]]
    run(*endpoints, "backup", str(tmp_path / "c"))
    assert [port for port, _ in nodes.snapshot_requests] == ["7103", "7101"]


@pytest.mark.parametrize("fault", [{"last_applied": None}, {"loading": True}, {"disk_full": True}, {"leader": ""}])
def test_backup_prefers_the_leader_to_an_impaired_follower(client, nodes, tmp_path, fault):
    client.reports[:] = [report("n1", 1, role="leader"), report("n2", 2, **fault)]
    assert (run("backup", str(tmp_path / "b")).exit_code, nodes.source) == (0, N1)


def test_a_stale_backup_needs_no_quorum(client, nodes, tmp_path):
    client.error = Unavailable("no leader")
    assert outcome(run("backup", str(tmp_path / "b"))) == (3, "", "zraft-cli: no leader\n")
    assert list(tmp_path.iterdir()) == []
    assert run("backup", "--stale", str(tmp_path / "b")).exit_code == 0
    assert nodes.snapshot_requests == [("7102", 0)]


def test_an_existing_file_is_not_overwritten(nodes, tmp_path):
    file = tmp_path / "b"
    file.write_text("mine")
    words = f"zraft-cli: {file} ... exists ... another name"
    assert_error(run("backup", str(file)), 1, words)
    assert nodes.snapshot_requests == []
    file.unlink()

    def appear(offset):
        file.write_text("mine")

    nodes.on_read = appear
    assert_error(run("backup", str(file)), 1, words)
    assert [path.read_text() for path in tmp_path.iterdir()] == ["mine"]


def test_an_unwritable_path_fails_before_the_snapshot(nodes, tmp_path):
    file = tmp_path / "none" / "b"
    assert_error(run("backup", str(file)), 1, f"zraft-cli: {file}: ... write ... No such file")
    assert_error(run("backup", f"{tmp_path}/none/"), 2, f"zraft-cli: {tmp_path}/none/ ... not a directory")
    assert_error(run("backup", "--keep", 2, file.parent), 2, f"zraft-cli: {file.parent} ... not a directory ... --keep")
    assert_error(run("backup", "--keep", 2, "--stale", tmp_path), 2, "zraft-cli: --keep ... --stale")
    assert nodes.snapshot_requests == [], "the mistake is found before anything is done"


@pytest.mark.parametrize("failure", [errno.ENOSPC, errno.EIO])
@pytest.mark.parametrize("function", ["fsync", "link"])
def test_a_disk_that_fails_at_the_end_leaves_nothing(nodes, tmp_path, monkeypatch, function, failure):
    error = OSError(failure, os.strerror(failure))
    monkeypatch.setattr(os, function, raising(error))
    if function == "link":
        monkeypatch.setattr(os, "rename", raising(error))
    result = run("backup", str(tmp_path / "b"))
    assert_error(result, 1, f"zraft-cli: {tmp_path / 'b'}: ... write ... {os.strerror(failure)}")
    assert list(tmp_path.iterdir()) == []


def test_a_file_system_without_links(nodes, tmp_path, monkeypatch):
    monkeypatch.setattr(os, "link", raising(OSError(errno.EPERM, "no links")))
    assert run("backup", str(tmp_path / "b")).exit_code == 0
    assert [contents(path.read_bytes()) for path in tmp_path.iterdir()] == [contents(snapshot(12))]
    nodes.on_read = lambda offset: (tmp_path / "c").write_text("mine") and None
    assert "exists" in run("backup", str(tmp_path / "c")).stderr
    assert (tmp_path / "c").read_text() == "mine"


@pytest.mark.parametrize("offset", range(0, len(snapshot(FIRST_INDEX)), CHUNK_BYTES))
@pytest.mark.parametrize(
    "failure", [InvalidRequest("gone"), OutcomeUnknown("restarted"), b"corrupt"], ids=["replaced", "crash", "corrupt"]
)
def test_a_download_that_is_interrupted_at_any_chunk_starts_over(nodes, tmp_path, offset, failure):
    """The second snapshot is smaller, so bytes of the first would remain after its end."""

    def read(at):
        if (nodes.index, at) != (FIRST_INDEX, offset):
            return None
        nodes.index += 5
        if isinstance(failure, Exception):
            raise failure
        return failure * 9

    nodes.on_read = read
    assert run("backup", str(tmp_path / "b")).exit_code == 0
    assert [contents(path.read_bytes()) for path in tmp_path.iterdir()] == [contents(snapshot(FIRST_INDEX + 5))]
    assert len(nodes.snapshot_requests) == 2


def test_a_node_is_tried_again_after_a_replaced_snapshot_or_actor_crash(nodes, tmp_path):
    errors = [InvalidRequest("gone"), OutcomeUnknown("restarted")]
    nodes.on_read = lambda offset: raising(errors.pop())() if errors else None
    assert run("backup", str(tmp_path / "b")).exit_code == 0
    assert [port for port, _ in nodes.snapshot_requests] == ["7102", "7101", "7102"]


def test_backup_attempts_are_limited(nodes, tmp_path):
    nodes.on_read = raising(InvalidRequest("no such snapshot"))
    result = run("backup", str(tmp_path / "b"))
    assert (result.exit_code, "replaced" in result.stderr) == (3, True)
    assert (len(nodes.snapshot_requests), list(tmp_path.iterdir())) == (2 * backup_download.MAX_ATTEMPTS, [])


def test_a_rejected_snapshot_is_not_retried(nodes, tmp_path):
    error = InvalidRequest("no snapshot was taken: no space")
    nodes.on_snapshot = raising(error)
    result = run("backup", str(tmp_path / "b"))
    assert result.exit_code == 1 and mentions(result.stderr.splitlines()[-1], f"n2: {error} ... n1: {error}")
    assert (len(nodes.snapshot_requests), list(tmp_path.iterdir()), nodes.recorded) == (2, [], [])


@pytest.mark.parametrize("offset", [0, 1000])
def test_a_corrupt_or_truncated_transfer_is_rejected(nodes, tmp_path, offset):
    for changed in (b"", b"x" * CHUNK_BYTES):
        nodes.on_read = lambda at, changed=changed: changed if at == offset else None
        assert_error(run("-e", N2, "backup", str(tmp_path / "b")), 1, "zraft-cli: ... n2 ... corrupt ... snapshot")
        assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize(
    ("chunk_seconds", "counts"), [(0, [1, 2, 4, 8, 8]), (0.2, [1, 2, 4, 2, 4]), (3, [1, 1, 1, 1, 1])]
)
def test_the_chunks_in_flight_adapt_to_the_link(nodes, tmp_path, monkeypatch, chunk_seconds, counts):
    rounds = []

    class Pool(backup_download.ThreadPoolExecutor):
        def map(self, read, offsets):
            rounds.append(len(offsets))
            all_requested = threading.Barrier(len(offsets), timeout=PATIENT_SECONDS)

            def wait_for_the_others(offset):
                all_requested.wait()

            nodes.on_read = wait_for_the_others
            return super().map(read, offsets)

    monkeypatch.setitem(globals(), "CHUNK_BYTES", 100)
    monkeypatch.setattr(backup_download, "ThreadPoolExecutor", Pool)
    monkeypatch.setattr(backup_download, "time", SimpleNamespace(monotonic=lambda: sum(rounds) * chunk_seconds))
    assert run("backup", str(tmp_path / "b")).exit_code == 0
    assert contents((tmp_path / "b").read_bytes()) == contents(snapshot(FIRST_INDEX))
    assert rounds[:5] == counts


def test_ctrl_c_does_not_wait_for_the_chunks_in_flight(nodes, tmp_path):
    requested, exited, responded = threading.Event(), threading.Event(), threading.Event()

    def read(offset):
        if offset == CHUNK_BYTES:
            requested.wait(PATIENT_SECONDS)
            raise KeyboardInterrupt
        if offset:
            requested.set()
            exited.wait(PATIENT_SECONDS)
            responded.set()

    nodes.on_read = read
    assert run("backup", "--timeout", "600", str(tmp_path / "b")).exit_code == 130
    assert requested.is_set() and not responded.is_set()
    exited.set()


def test_ctrl_c_leaves_nothing(nodes, tmp_path):
    nodes.on_read = raising(KeyboardInterrupt, 1000)
    assert outcome(run("backup", str(tmp_path / "b"))) == (130, "", "zraft-cli: interrupted\n")
    assert list(tmp_path.iterdir()) == []


def test_progress_is_shown_on_a_terminal():
    terminal = io.StringIO()
    terminal.isatty = lambda: True
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("sys.stderr", terminal)
        with files.progress_bar("n2 -> b") as show:
            show(1000, 4000)
            show(4000, 4000)
            show(500, 5000)  # copied again from the start
            show(5000, 5000)
    assert all(text in terminal.getvalue() for text in ("n2 -> b", "25%", "100%"))


def test_a_denied_backup_names_the_required_role(nodes, tmp_path):
    nodes.on_snapshot = raising(PermissionDenied("snapshot: denied"))
    assert_error(run("backup", tmp_path / "b"), 1, "zraft-cli: permission denied ... backup ... admin role")


def test_only_a_linearizable_backup_is_reported_to_the_nodes(client, nodes, tmp_path):
    run("backup", "--stale", tmp_path / "a")
    assert nodes.recorded == [] and stamp_in(read_header(tmp_path / "a")).stale
    run("backup", tmp_path / "b")
    assert sorted(nodes.recorded) == [N1, N2]
    client.record_backup = raising(InvalidRequest("no request of kind 17 in this version"))
    assert run("backup", tmp_path / "c").exit_code == 0


# --- a source that fails


@pytest.mark.parametrize("fault", [Unavailable("gone"), InvalidRequest("no such snapshot"), b"", b"x" * CHUNK_BYTES])
def test_a_failure_in_the_middle_of_the_copy_does_not_mix_two_sources(nodes, fault):
    def read(offset):
        if nodes.this_read.source == N2 and offset:
            nodes.index = 20
            return fault if isinstance(fault, bytes) else raising(fault)()
        return None

    nodes.on_read = read
    result = run("backup", "-")
    assert (result.exit_code, contents(result.stdout_bytes)) == (0, contents(snapshot(20)))
    assert mentions(result.stderr, "n2: ... trying n1\n ... the state of n1")


@pytest.fixture
def pending(nodes, monkeypatch):
    """Make n2 respond to a snapshot request only once the returned event is set."""
    monkeypatch.setattr(backup_download, "POLL_SECONDS", 0.002)
    done = threading.Event()
    nodes.on_snapshot = lambda endpoint: endpoint == N2 and done.wait()
    yield done
    done.set()


def polled(client, on_poll):
    """Replace n2's status with `on_poll(number)`."""
    leader = client.reports[0]
    client.status = lambda self, all_members: (
        client.asked_all.append(all_members) or [leader, on_poll(len(client.asked_all))]
    )


def test_later_writes_do_not_hide_a_stalled_snapshot(client, pending, tmp_path):
    polled(client, lambda number: report("n2", 2, last_applied=12 + number, revision=7 + number))
    result = json.loads(run("--timeout", 0.01, "-o", "json", "backup", tmp_path / "b").stdout)
    assert result["node"] == "n1" and "no progress" in result["failures"]["n2"]


@pytest.mark.parametrize("phase", ["catching up", "writing"])
@pytest.mark.usefixtures("stall_free_clock")
def test_a_slow_source_is_kept_while_it_makes_progress(client, pending, tmp_path, phase):
    def status(number):
        if number == 30:
            pending.set()
        if phase == "writing":
            return report("n2", 2, snapshots_unfinished={"local": {"index": 12, "bytes": number}})
        return report("n2", 2, revision=1, last_applied=number)

    polled(client, status)
    assert "the state of n2" in run("--timeout", 0.01, "backup", tmp_path / "b").stdout


def test_the_last_source_may_pause_but_not_die(client, pending, tmp_path):
    client.reports[:] = [report("n2", 2)]
    client.script += [[report("n2", 2)]] * 30 + [[{**silent(2), "error": f"status: {N2} cannot be reached"}]]
    assert_error(run("--timeout", 0.001, "backup", tmp_path / "b"), 3, "zraft-cli: ... n2: ... cannot be reached")
    assert client.script == [] and list(tmp_path.iterdir()) == []


# --- directories


@pytest.fixture
def rotate(nodes, tmp_path, monkeypatch):
    """Return a function that backs up the state at a log index into `tmp_path` on a day of March."""

    def back_up(index, day, keep=2):
        now = datetime(2026, 3, day, tzinfo=UTC)
        monkeypatch.setattr(backup, "datetime", type("Clock", (), {"now": lambda zone: now}))
        nodes.index = index
        return run("backup", "--keep", keep, tmp_path)

    return back_up


def days_in(directory):
    return sorted(int(path.name[12:14]) for path in directory.glob("zraft-202603??T00000?Z.backup"))


def test_the_newest_backups_are_kept(rotate, tmp_path):
    results = [rotate(day, day) for day in (1, 2, 3)]
    assert days_in(tmp_path) == [2, 3]
    assert results[-1].stdout.endswith(f"deleted {tmp_path}/zraft-20260301T000000Z.backup\n")
    assert rotate(3, 3).stderr == "" and days_in(tmp_path) == [3, 3], "an idle cluster, twice in one second"
    assert rotate(4, 4, keep=1).exit_code == 0 and days_in(tmp_path) == [4]


def test_a_backup_that_cannot_be_read_back_is_a_failure(rotate, tmp_path, monkeypatch):
    rotate(1, 1)
    monkeypatch.setattr("zraft.cli.client_commands.backups.backup_directory.stamp_in", lambda header: None)
    assert_error(rotate(2, 2, keep=1), 1, "zraft-cli: ... cannot be read back")
    assert days_in(tmp_path) == [1, 2]


def test_a_failed_backup_deletes_nothing(nodes, rotate, tmp_path):
    rotate(1, 1), rotate(2, 2)
    nodes.on_read = lambda offset: b""
    assert rotate(3, 3, keep=1).exit_code == 1 and days_in(tmp_path) == [1, 2]


def test_files_that_backup_did_not_name_are_never_deleted(rotate, tmp_path):
    rotate(1, 1)
    [first] = tmp_path.iterdir()
    (tmp_path / "zraft-before-the-upgrade.backup").write_bytes(first.read_bytes())
    (tmp_path / "zraft-20250101T000000Z.backup").write_bytes(snapshot(1))
    (tmp_path / "zraft-20250102T000000Z.backup").write_text("mine")
    (tmp_path / "zraft-20250103T000000Z.backup").mkdir()
    os.mkfifo(tmp_path / "zraft-20250104T000000Z.backup")
    run("backup", tmp_path / "zraft-20250105T000000Z.backup")
    others = set(tmp_path.iterdir()) - {first}
    assert rotate(20, 20, keep=1).exit_code == 0
    assert days_in(tmp_path) == [20] and len(others) == 6 and others < set(tmp_path.iterdir())


def test_a_wrong_clock_does_not_change_the_order(rotate, tmp_path):
    rotate(1, 30), rotate(2, 29)
    assert mentions(rotate(3, 1).stderr, "warning: zraft-20260330T000000Z.backup ... clock")
    assert days_in(tmp_path) == [1, 29]
    rotate(4, 2)
    assert days_in(tmp_path) == [1, 2]


@pytest.mark.parametrize(("cluster_id", "index"), [(2, 1), (2, 20), (1, 1)])
def test_a_new_or_rolled_back_cluster_displaces_no_backups(nodes, rotate, tmp_path, cluster_id, index):
    rotate(11, 1), rotate(12, 2)
    nodes.cluster_id = cluster_id
    results = [rotate(index + day, day) for day in (3, 4, 5)]
    assert days_in(tmp_path) == [1, 2, 4, 5]
    assert mentions(results[-1].stderr, "warning: ... another cluster ... 2, including zraft-20260302T")


def test_the_temporary_file_of_a_killed_backup_is_deleted_with_the_backups_of_its_age(rotate, tmp_path):
    rotate(1, 1), rotate(2, 2)
    second = max(tmp_path.iterdir())
    part = second.rename(f"{second}.a1b2c3d4.part")
    rotate(3, 3)
    assert part.exists() and days_in(tmp_path) == [1, 3], "it does not count as a backup"
    rotate(4, 4)
    assert not part.exists()


def test_a_backup_that_cannot_be_deleted_fails_the_command(rotate, tmp_path, monkeypatch):
    rotate(1, 1)
    monkeypatch.setattr("pathlib.Path.unlink", raising(PermissionError(errno.EACCES, "Permission denied")))
    result = rotate(2, 2, keep=1)
    old, new = sorted(tmp_path.glob("*.backup"))
    assert_error(result, 1, f"zraft-cli: {new} was written ... {old} ... Permission denied")


def test_a_backup_is_durable_before_an_older_one_is_deleted(nodes, tmp_path, monkeypatch):
    def sync(handle, ordinary_sync):
        if os.path.isdir(handle):
            durable_files.append(len(os.listdir(handle)))

    durable_files = []
    monkeypatch.setattr("zraft.storage.sync._sync", sync)
    for _ in range(2):
        assert run("backup", "--keep", 1, tmp_path).exit_code == 0
    assert durable_files == [1, 2, 1]
