"""zraft-cli snapshot and backup: output, requests, and cleanup after a failure."""

import errno
import io
import json
import os

import pytest

from tests.unit.cli.fake_client import member, report, silent
from tests.unit.cli.programs import assert_error, outcome
from tests.unit.cli.programs import run_cli as run
from tests.wording import mentions
from zraft.cli.client_commands import backup
from zraft.cli.shared import files
from zraft.client.requests import SavedSnapshot
from zraft.errors import InvalidRequest, OutcomeUnknown, PermissionDenied, Unavailable
from zraft.storage import SnapshotEncoder, SnapshotHeader

CHUNK_BYTES = 1000


def snapshot(index):
    encoder = SnapshotEncoder(SnapshotHeader(index, 2, b"{}"))
    chunk = bytes(3000 - 100 * index)  # so that later snapshots are smaller
    return encoder.begin() + encoder.add(chunk) + encoder.add(b"%d" % index) + encoder.finish()


class Nodes:
    """Fakes the nodes' snapshot requests. Tests set the hooks `on_snapshot` and `on_read`, which may raise."""

    def __init__(self):
        self.index = 12
        self.snapshot_requests = []
        self.reads = 0
        self.on_snapshot = lambda endpoint: None
        self.on_read = lambda offset: None

    def snapshot(self, endpoint, revision=0, timeout=None):
        self.snapshot_requests.append((endpoint[-4:], revision))
        self.on_snapshot(endpoint)
        return SavedSnapshot(self.index, len(snapshot(self.index)))

    def read_snapshot(self, endpoint, index, offset):
        self.reads += 1
        changed = self.on_read(offset)
        data = snapshot(index)[offset : offset + CHUNK_BYTES] if changed is None else changed
        return data, len(snapshot(index))


@pytest.fixture
def nodes(client):
    made = Nodes()
    client.snapshot = staticmethod(made.snapshot)
    client.read_snapshot = staticmethod(made.read_snapshot)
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


def test_snapshot_rejects_an_unknown_node(nodes):
    assert_error(run("snapshot", "n2", "n9"), 3, "zraft-cli: n9 ... not responding ... n1, n2\n")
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
    assert (result.exit_code, result.stdout_bytes) == (0, snapshot(12))
    assert mentions(result.stderr, f"stdout: {len(snapshot(12))} bytes ... n2 ... entry 12\n")
    nodes.on_read = lambda offset: b"" if offset else None
    result = run("backup", "-")
    assert (result.exit_code, result.stdout_bytes) == (1, b"")
    assert list(tmp_path.iterdir()) == []


def test_backup_copies_an_up_to_date_snapshot_from_a_follower(nodes, tmp_path):
    file = tmp_path / "b"
    size = len(snapshot(12))
    assert outcome(run("backup", str(file))) == (0, f"{file}: {size} bytes, the state of n2 after log entry 12\n", "")
    assert file.read_bytes() == snapshot(12)
    assert nodes.snapshot_requests == [("7102", 7)]
    assert file.stat().st_mode & 0o777 == 0o600, "a backup contains all data"
    answer = json.loads(run("-o", "json", "backup", str(tmp_path / "c")).stdout)
    assert answer == {"file": str(tmp_path / "c"), "node": "n2", "index": 12, "bytes": size}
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


def test_a_stale_backup_needs_no_quorum(client, nodes, tmp_path):
    client.error = Unavailable("no leader")
    assert outcome(run("backup", str(tmp_path / "b"))) == (3, "", "zraft-cli: no leader\n")
    assert list(tmp_path.iterdir()) == []
    assert run("backup", "--stale", str(tmp_path / "b")).exit_code == 0
    assert nodes.snapshot_requests == [("7102", 0)]


def test_an_existing_file_is_not_overwritten(nodes, tmp_path):
    file = tmp_path / "b"
    file.write_text("mine")
    words = f"zraft-cli: {file} ... exists ... remove"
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
    assert run("backup", str(tmp_path)).exit_code == 2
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
    assert [path.read_bytes() for path in tmp_path.iterdir()] == [snapshot(12)]
    nodes.on_read = lambda offset: (tmp_path / "c").write_text("mine") and None
    assert "exists" in run("backup", str(tmp_path / "c")).stderr
    assert (tmp_path / "c").read_text() == "mine"


def test_backup_restarts_after_a_replaced_snapshot_or_actor_crash(nodes, tmp_path):
    errors = [None, InvalidRequest("gone"), None, OutcomeUnknown("restarted")]

    def read(offset):
        error = errors.pop(0) if errors else None
        if error is not None:
            nodes.index += 5
            raise error

    nodes.on_read = read
    assert run("backup", str(tmp_path / "b")).exit_code == 0
    assert (tmp_path / "b").read_bytes() == snapshot(22)
    assert len(nodes.snapshot_requests) == 3


def test_backup_attempts_are_limited(nodes, tmp_path):
    nodes.on_read = raising(InvalidRequest("no such snapshot"))
    result = run("backup", str(tmp_path / "b"))
    assert (result.exit_code, "try again later" in result.stderr) == (3, True)
    assert (len(nodes.snapshot_requests), list(tmp_path.iterdir())) == (backup.MAX_ATTEMPTS, [])


def test_a_rejected_snapshot_is_not_retried(nodes, tmp_path):
    error = InvalidRequest("no snapshot was taken: no space")
    nodes.on_snapshot = raising(error)
    assert outcome(run("backup", str(tmp_path / "b"))) == (1, "", f"zraft-cli: n2: {error}\n")
    assert (len(nodes.snapshot_requests), list(tmp_path.iterdir())) == (1, [])


@pytest.mark.parametrize("offset", [0, 1000])
def test_a_corrupt_or_truncated_transfer_is_rejected(nodes, tmp_path, offset):
    for changed in (b"", b"x" * CHUNK_BYTES):
        nodes.on_read = lambda at, changed=changed: changed if at == offset else None
        assert_error(run("backup", str(tmp_path / "b")), 1, "zraft-cli: n2 ... corrupt ... snapshot")
        assert list(tmp_path.iterdir()) == []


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


def test_compact_is_a_silent_alias_of_snapshot(nodes):
    assert outcome(run("compact", "n2")) == (0, run("snapshot", "n2").stdout, "")


def test_a_denied_backup_names_the_required_role(nodes, tmp_path):
    nodes.on_snapshot = raising(PermissionDenied("snapshot: denied"))
    assert_error(run("backup", tmp_path / "b"), 1, "zraft-cli: permission denied ... backup ... admin role")
