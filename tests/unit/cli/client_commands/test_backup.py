"""zraft-cli compact and backup: output, requests, and what is left of a failed backup."""

import errno
import io
import json
import os

import pytest

from tests.unit.cli.fake_client import member, report, silent
from tests.unit.cli.programs import outcome
from tests.unit.cli.programs import run_cli as run
from zraft.cli.client_commands import backup
from zraft.cli.shared import files
from zraft.client.requests import SavedSnapshot
from zraft.errors import InvalidRequest, OutcomeUnknown, PermissionDenied, Unavailable
from zraft.storage import SnapshotEncoder, SnapshotHeader

PIECE_BYTES = 1000


def snapshot(index):
    encoder = SnapshotEncoder(SnapshotHeader(index, 2, b"{}"))
    chunk = bytes(3000 - 100 * index)  # so that later snapshots are smaller
    return encoder.begin() + encoder.add(chunk) + encoder.add(b"%d" % index) + encoder.finish()


class Nodes:
    """The snapshots and the behaviour of the nodes. Tests set `on_compact` and `on_read`, which may raise."""

    def __init__(self):
        self.index = 12
        self.compacted = []
        self.reads = 0
        self.on_compact = lambda endpoint: None
        self.on_read = lambda offset: None

    def compact(self, endpoint, revision=0, timeout=None):
        self.compacted.append((endpoint[-4:], revision))
        self.on_compact(endpoint)
        return SavedSnapshot(self.index, len(snapshot(self.index)))

    def read_snapshot(self, endpoint, index, offset):
        self.reads += 1
        changed = self.on_read(offset)
        data = snapshot(index)[offset : offset + PIECE_BYTES] if changed is None else changed
        return data, len(snapshot(index))


@pytest.fixture
def nodes(client):
    made = Nodes()
    client.compact = staticmethod(made.compact)
    client.read_snapshot = staticmethod(made.read_snapshot)
    client.revision = lambda self: self._fail() or 7
    return made


def raising(error, where=None):
    """Return a function that raises this error, if it is called with `where`, or (None) with anything."""

    def call(*arguments, **named):
        if where in (None, *arguments):
            raise error

    return call


# --- compact


def test_compact_of_all_that_answer_or_of_those_named(client, nodes):
    client.reports.append(silent(3))
    size = len(snapshot(12))
    assert outcome(run("snapshot")) == (0, f"NODE\tSNAPSHOT\tBYTES\nn1\t12\t{size}\nn2\t12\t{size}\n", "")
    assert json.loads(run("-o", "json", "snapshot", "n2", "n2").stdout) == [{"node": "n2", "index": 12, "bytes": size}]
    assert nodes.compacted == [("7101", 0), ("7102", 0), ("7102", 0)]


def test_compact_of_a_node_that_is_not_there(nodes):
    assert outcome(run("snapshot", "n2", "n9")) == (3, "", "zraft-cli: n9 does not answer; nodes that do: n1, n2\n")
    assert nodes.compacted == [], "the mistake is found before anything is done"


@pytest.mark.parametrize(
    ("error", "status"),
    [(InvalidRequest("no snapshot was taken: no space"), 1), (OutcomeUnknown("gone"), 3), (Unavailable("gone"), 3)],
)
def test_compact_that_one_node_refuses_goes_on_with_the_others(nodes, error, status):
    nodes.on_compact = raising(error, "tcp://127.0.0.1:7101")
    size = len(snapshot(12))
    assert outcome(run("snapshot")) == (status, f"NODE\tSNAPSHOT\tBYTES\nn2\t12\t{size}\n", f"zraft-cli: n1: {error}\n")


def test_nobody_answers(client, nodes, tmp_path):
    client.reports[:] = [silent(1)]
    for command in (("snapshot",), ("backup", str(tmp_path / "b")), ("backup", "--stale", str(tmp_path / "b"))):
        words = "zraft-cli: no node answers; are they running, and are these their endpoints?\n"
        assert outcome(run(*command)) == (3, "", words)
    assert list(tmp_path.iterdir()) == []


# --- backup


def test_a_node_that_was_removed_is_not_asked(client, nodes, tmp_path):
    """It would come before the leader, and has what was written before its removal."""
    client.reports[:] = [report("n1", 1, role="leader", members=[member(1)]), report("n2", 2, last_applied=5, term=2)]
    assert "the state of n1 " in run("backup", str(tmp_path / "b")).stdout
    assert run("snapshot").stdout.count("\n") == 2


def test_a_backup_to_stdout_is_whole_or_nothing(nodes, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    result = run("backup", "-")
    assert (result.exit_code, result.stdout_bytes) == (0, snapshot(12))
    assert result.stderr == f"stdout: {len(snapshot(12))} bytes, the state of n2 after log entry 12\n"
    nodes.on_read = lambda offset: b"" if offset else None
    result = run("backup", "-")
    assert (result.exit_code, result.stdout_bytes) == (1, b"")
    assert list(tmp_path.iterdir()) == []


def test_backup_is_a_followers_snapshot_of_at_least_the_present_revision(nodes, tmp_path):
    file = tmp_path / "b"
    size = len(snapshot(12))
    assert outcome(run("backup", str(file))) == (0, f"{file}: {size} bytes, the state of n2 after log entry 12\n", "")
    assert file.read_bytes() == snapshot(12)
    assert nodes.compacted == [("7102", 7)]
    assert file.stat().st_mode & 0o777 == 0o600, "it holds everybody's values"
    answer = json.loads(run("-o", "json", "backup", str(tmp_path / "c")).stdout)
    assert answer == {"file": str(tmp_path / "c"), "node": "n2", "index": 12, "bytes": size}
    assert sorted(path.name for path in tmp_path.iterdir()) == ["b", "c"]


def test_the_node_that_is_furthest_is_asked_and_not_one_that_still_loads(client, nodes, tmp_path):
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
    assert [port for port, _ in nodes.compacted] == ["7103", "7101"]


def test_stale_asks_no_majority(client, nodes, tmp_path):
    client.error = Unavailable("no leader")
    assert outcome(run("backup", str(tmp_path / "b"))) == (3, "", "zraft-cli: no leader\n")
    assert list(tmp_path.iterdir()) == []
    assert run("backup", "--stale", str(tmp_path / "b")).exit_code == 0
    assert nodes.compacted == [("7102", 0)]


def test_a_file_that_exists_is_left_as_it_is(nodes, tmp_path):
    file = tmp_path / "b"
    file.write_text("mine")
    words = f"zraft-cli: {file} exists; name another file, or remove it first\n"
    assert outcome(run("backup", str(file))) == (1, "", words)
    assert nodes.compacted == []
    file.unlink()

    def appear(offset):
        file.write_text("mine")

    nodes.on_read = appear
    assert outcome(run("backup", str(file))) == (1, "", words)
    assert [path.read_text() for path in tmp_path.iterdir()] == ["mine"]


def test_where_no_file_can_be(nodes, tmp_path):
    file = tmp_path / "none" / "b"
    assert outcome(run("backup", str(file))) == (
        1,
        "",
        f"zraft-cli: {file}: cannot write it: No such file or directory\n",
    )
    assert run("backup", str(tmp_path)).exit_code == 2
    assert nodes.compacted == [], "the mistake is found before anything is done"


@pytest.mark.parametrize("failure", [errno.ENOSPC, errno.EIO])
@pytest.mark.parametrize("function", ["fsync", "link"])
def test_a_disk_that_fails_at_the_end_leaves_nothing(nodes, tmp_path, monkeypatch, function, failure):
    error = OSError(failure, os.strerror(failure))
    monkeypatch.setattr(os, function, raising(error))
    if function == "link":
        monkeypatch.setattr(os, "rename", raising(error))
    result = run("backup", str(tmp_path / "b"))
    assert outcome(result) == (1, "", f"zraft-cli: {tmp_path / 'b'}: cannot write it: {os.strerror(failure)}\n")
    assert list(tmp_path.iterdir()) == []


def test_a_file_system_without_links(nodes, tmp_path, monkeypatch):
    monkeypatch.setattr(os, "link", raising(OSError(errno.EPERM, "no links")))
    assert run("backup", str(tmp_path / "b")).exit_code == 0
    assert [path.read_bytes() for path in tmp_path.iterdir()] == [snapshot(12)]
    nodes.on_read = lambda offset: (tmp_path / "c").write_text("mine") and None
    assert "exists" in run("backup", str(tmp_path / "c")).stderr
    assert (tmp_path / "c").read_text() == "mine"


def test_it_begins_again_when_a_newer_snapshot_takes_the_place_or_an_actor_dies(nodes, tmp_path):
    troubles = [None, InvalidRequest("gone"), None, OutcomeUnknown("restarted")]

    def read(offset):
        trouble = troubles.pop(0) if troubles else None
        if trouble is not None:
            nodes.index += 5
            raise trouble

    nodes.on_read = read
    assert run("backup", str(tmp_path / "b")).exit_code == 0
    assert (tmp_path / "b").read_bytes() == snapshot(22)
    assert len(nodes.compacted) == 3


def test_it_gives_up_after_some_tries(nodes, tmp_path):
    nodes.on_read = raising(InvalidRequest("no such snapshot"))
    result = run("backup", str(tmp_path / "b"))
    assert (result.exit_code, "try again later" in result.stderr) == (3, True)
    assert (len(nodes.compacted), list(tmp_path.iterdir())) == (backup.TRIES, [])


def test_a_node_that_can_take_no_snapshot_is_not_asked_again(nodes, tmp_path):
    nodes.on_compact = raising(InvalidRequest("no snapshot was taken: no space"))
    words = "zraft-cli: n2: no snapshot was taken: no space\n"
    assert outcome(run("backup", str(tmp_path / "b"))) == (1, "", words)
    assert (len(nodes.compacted), list(tmp_path.iterdir())) == (1, [])


@pytest.mark.parametrize("offset", [0, 1000])
def test_what_is_altered_or_missing_on_its_way_is_no_backup(nodes, tmp_path, offset):
    for changed in (b"", b"x" * PIECE_BYTES):
        nodes.on_read = lambda at, changed=changed: changed if at == offset else None
        status, stdout, stderr = outcome(run("backup", str(tmp_path / "b")))
        assert (status, stdout, stderr.count("\n"), list(tmp_path.iterdir())) == (1, "", 1, [])
        assert stderr.startswith("zraft-cli: what n2 sent is no whole snapshot: ")


def test_ctrl_c_leaves_nothing(nodes, tmp_path):
    nodes.on_read = raising(KeyboardInterrupt, 1000)
    assert outcome(run("backup", str(tmp_path / "b"))) == (130, "", "zraft-cli: interrupted\n")
    assert list(tmp_path.iterdir()) == []


def test_a_terminal_sees_the_progress():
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
    nodes.on_compact = raising(PermissionDenied("snapshot: denied"))
    message = "zraft-cli: permission denied: backup requires credentials with the admin role\n"
    assert outcome(run("backup", tmp_path / "b")) == (1, "", message)
