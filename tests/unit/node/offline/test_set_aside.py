"""`set-aside`: what it keeps, what it refuses, and crashes at every step."""

import errno
import json
import os
import shutil
import tempfile
from contextlib import suppress
from itertools import count
from pathlib import Path

import pytest

from tests.unit.cli.programs import run_cli
from tests.unit.node.offline.crashes import crash_at_the_commit, crashes, interpose, use_disk
from tests.unit.node.offline.old_cluster import (
    LAST_INDEX,
    MEMBERS,
    NOBODY,
    RecoveredNode,
    error_message,
    force,
    in_new_cluster,
    make_node,
    names,
    replace,
)
from tests.wording import facts, mentions
from zraft.errors import StorageError
from zraft.messages import Entry, EntryKind
from zraft.node import offline
from zraft.node.offline.inspection import DataHealth, inspect_directory
from zraft.node.offline.set_aside import set_aside
from zraft.protocol.wire.peers import pack_entries
from zraft.storage.disk import RealDisk
from zraft.storage.log.format import Batch
from zraft.storage.log.wal import WriteAheadLog
from zraft.storage.repairs import Repairs

pytestmark = pytest.mark.slow


@pytest.fixture
def data_dir(tmp_path):
    return make_node(tmp_path / "n1", snapshots=(30, 60))


def contents(directory):
    files = (path for path in directory.rglob("*") if path.is_file() and path.name != "lock")
    return {path.relative_to(directory): path.read_bytes() for path in files}


def start(data_dir, new_store_id=6):
    """Open the directory as a node does, and return the closed log."""
    offline.settle(data_dir)
    log = WriteAheadLog.open(RealDisk(), str(data_dir), "n1", new_store_id=new_store_id)
    log.close()
    return log


def waits(data_dir):
    log = start(data_dir)
    return log.last_index == log.cluster_id == 0 and bool(log.marker and log.marker.repaired_at)


def append_members(data_dir, change):
    """Append the membership that `change` makes of the current one."""
    members = change(RecoveredNode(data_dir).state.members)
    log = WriteAheadLog.open(RealDisk(), str(data_dir), "n1", new_store_id=6)
    entry = Entry(log.hard_state.term, 0, int(EntryKind.CONFIG), members.encode())
    log.append([Batch(log.last_index + 1, 1, entry.term, pack_entries([entry]), True)], None)
    log.close()


def test_a_repetition_moves_nothing_and_keeps_the_new_store(data_dir):
    before, kept = contents(data_dir), data_dir / "set-aside-1"
    assert set_aside(data_dir, "n1") == (True, kept)
    assert set_aside(data_dir, "n1") == (False, kept)
    assert waits(data_dir)
    assert set_aside(data_dir, "n1") == (False, kept)
    assert start(data_dir, new_store_id=7).store_id == 6
    assert contents(kept) == before and RecoveredNode(kept).is_old

    make_node(data_dir)
    assert set_aside(data_dir, "n1") == (True, data_dir / "set-aside-2")


def test_a_node_that_never_joined_stops_bootstrapping(tmp_path):
    assert set_aside(tmp_path / "missing", "n1") == (False, None)
    assert not waits(tmp_path / "empty")
    assert set_aside(tmp_path / "empty", "n1").moved
    assert waits(tmp_path / "missing") and waits(tmp_path / "empty")


def test_it_is_not_a_repair_and_nothing_expires(data_dir):
    (data_dir / "damaged").mkdir()
    (data_dir / "damaged" / "meta").write_text("from an earlier repair")
    before = contents(data_dir)
    set_aside(data_dir, "n1")
    marker, repairs = start(data_dir).marker, Repairs(RealDisk(), str(data_dir), lambda: 7, lambda: 2_000_000_000, 1)
    assert (repairs.recent(marker), repairs.expire_copy(marker), repairs.make_room()) == (0, False, False)
    assert contents(data_dir / "set-aside-1") == before
    found = inspect_directory(data_dir)
    assert (found.marker, found.verdict) == (None, (DataHealth.INTACT, ""))


def test_inspect_and_salvage_name_the_data_after_the_node_has_started(data_dir, tmp_path):
    kept = set_aside(data_dir, "n1").old_data
    start(data_dir)
    assert f"set aside: {kept}\n" in run_cli("inspect", data_dir).stdout
    for command, other in (("inspect", data_dir), ("salvage", tmp_path / "backup")):
        result = run_cli(command, data_dir, other)
        assert result.exit_code == 1
        assert f"{command} {kept}" in result.stderr and "restore a backup" not in result.stderr
    assert run_cli("salvage", kept, tmp_path / "backup").exit_code == 0


def test_other_commands_name_the_data(data_dir):
    set_aside(data_dir, "n1")
    with pytest.raises(offline.NoData, match="set-aside-1"):
        inspect_directory(data_dir)
    for _ in ("before the node starts", "afterwards"):
        with pytest.raises(offline.NoData, match=facts("salvage ... set-aside-1")):
            force(data_dir)
        start(data_dir)


@pytest.mark.parametrize("pattern", ["meta", "*.wal", "*.snapshot", "*"])
@pytest.mark.parametrize("damage", [Path.unlink, lambda path: path.write_bytes(b"garbage")], ids=["lost", "garbage"])
def test_damaged_data_is_kept_too(data_dir, pattern, damage):
    for path in data_dir.glob(pattern):
        damage(path)
    before = contents(data_dir)
    set_aside(data_dir, "n1")
    assert contents(data_dir / "set-aside-1") == before and waits(data_dir)


def test_a_running_node_and_another_nodes_data_are_refused(data_dir):
    with offline.stopped_node(data_dir, "n1"):
        assert "running node" in error_message(data_dir, lambda: set_aside(data_dir, "n1"))
    assert mentions(error_message(data_dir, lambda: set_aside(data_dir, "n2")), "'n1' ... 'n2' ... `data_dir`")


@pytest.mark.parametrize(
    "growth",
    [{}, {"learners": {"n2": MEMBERS["n2"]}}, {"voters": {name: MEMBERS[name] for name in ("n1", "n2")}}],
    ids=["alone", "with a learner", "with a second voter"],
)
def test_the_survivor_is_refused_unless_its_cluster_is_abandoned(data_dir, growth):
    cluster_id = f"{force(data_dir)[0].cluster_id:016x}"
    if growth:
        append_members(data_dir, lambda members: members._replace(**growth))
    for abandon in ("", "0123456789abcdef"):
        text = error_message(data_dir, lambda abandon=abandon: set_aside(data_dir, "n1", abandon))
        assert mentions(text, f"needs n1 for a quorum ... --abandon {cluster_id}")
    assert set_aside(data_dir, "n1", cluster_id).moved and waits(data_dir)
    assert RecoveredNode(data_dir / "before-recovery-1").is_old


def test_an_outgoing_voter_that_a_joint_quorum_needs_is_refused(data_dir):
    outgoing = {name: MEMBERS[name] for name in ("n1", "n2")}
    voters = {name: MEMBERS[name] for name in ("n2", "n3")}
    append_members(data_dir, lambda members: members._replace(voters=voters, outgoing=outgoing))
    assert "needs n1 for a quorum" in error_message(data_dir, lambda: set_aside(data_dir, "n1"))


def test_the_survivor_of_an_interrupted_recovery_is_refused(data_dir, monkeypatch):
    crash_at_the_commit(monkeypatch, data_dir, commits=True)
    with pytest.raises(StorageError, match="needs n1 for a quorum"):
        set_aside(data_dir, "n1")


@pytest.mark.parametrize(
    "change",
    [lambda members: members._replace(voters=MEMBERS), lambda members: members._replace(stores={"n1": 99})],
    ids=["the cluster has grown", "the log is that of an earlier n1"],
)
def test_the_survivor_of_an_earlier_recovery_is_an_ordinary_member(data_dir, change):
    force(data_dir)
    append_members(data_dir, change)
    assert set_aside(data_dir, "n1").moved and waits(data_dir)


@pytest.mark.parametrize("then", ["set-aside", "restore"])
def test_a_crash_at_any_step(tmp_path, backup, monkeypatch, then):
    """A node finds all its data, waits, or does not start. Either command then keeps the data in one piece."""
    original, data_dir, outcomes = make_node(tmp_path / "original"), tmp_path / "n1", set()
    for at in count(1):
        shutil.copytree(original, data_dir)
        crashed = crashes(monkeypatch, lambda: set_aside(data_dir, "n1"), at)
        try:
            offline.settle(data_dir)
        except StorageError as error:
            assert "`zraft-cli set-aside`" in str(error)
            outcomes.add("refuses")
        else:
            assert contents(data_dir) == contents(original) or waits(data_dir)
            outcomes.add("waits" if (data_dir / "repair").exists() else "has its data")
        if then == "restore":
            replace(backup, data_dir)
            assert RecoveredNode(data_dir).hash == in_new_cluster()
        else:
            set_aside(data_dir, "n1")
            assert waits(data_dir) and not (data_dir / "set-aside-2").exists()
        assert contents(original) in [contents(path) for path in data_dir.glob("*-1")]
        shutil.rmtree(data_dir)
        if not crashed:
            break
    assert outcomes == {"has its data", "refuses", "waits"}


def test_it_completes_a_restore_that_was_interrupted(tmp_path, backup, monkeypatch):
    for at in range(1, 40, 3):
        data_dir = make_node(tmp_path / f"died-{at}")
        before = contents(data_dir)
        crashes(monkeypatch, lambda data_dir=data_dir: replace(backup, data_dir), at)
        set_aside(data_dir, "n1")
        assert waits(data_dir) and before in [contents(path) for path in data_dir.glob("*-1")]


@pytest.mark.parametrize(("failure", "advice"), [(errno.ENOSPC, "disk"), (errno.EACCES, "as root")])
def test_a_disk_error_at_any_step(tmp_path, monkeypatch, failure, advice):
    for at in count(1):

        def fail(number, at=at):
            if number == at:
                raise OSError(failure, os.strerror(failure))

        data_dir = make_node(tmp_path / f"failed-{at}")
        disk = interpose(monkeypatch, fail)
        try:
            set_aside(data_dir, "n1")
        except StorageError as error:
            assert mentions(str(error), f"{os.strerror(failure)} ... {advice} ... repeat")
        use_disk(monkeypatch, RealDisk)
        set_aside(data_dir, "n1")
        assert waits(data_dir) and RecoveredNode(data_dir / "set-aside-1").last_index == LAST_INDEX
        if disk.operations < at:
            break
    assert at > 10


def test_the_owner_is_kept_in_a_mount_point():
    """The owner can neither read `lost+found` nor write the parent. Root acts as that user."""
    with tempfile.TemporaryDirectory() as name:  # unlike `tmp_path`, every user can reach it
        volume, user = make_node(Path(name, "volume")), os.geteuid()
        with suppress(OSError):  # only the machine's real root can give files away
            for path in (volume, *volume.iterdir()):
                os.chown(path, NOBODY, NOBODY)
        (volume / "lost+found").mkdir(mode=0)
        volume.parent.chmod(0o555)
        assert set_aside(volume, "n1").moved and os.geteuid() == user
        assert names(volume) == ["lock", "lost+found", "repair", "set-aside-1"]
        owners = {(path.stat().st_uid, path.stat().st_gid) for path in (volume, *volume.glob("*[!d]"))}
        assert len(owners) == 1


def test_root_acts_as_the_owner_until_the_command_ends(data_dir, monkeypatch):
    """Unlike the test above, this also shows something without privileges."""
    calls, real = [], data_dir.stat()
    owned = os.stat_result((*real[:4], 1234, 5678, *real[6:]))
    monkeypatch.setattr(Path, "stat", lambda path, **options: owned if path == data_dir else os.stat(path, **options))
    for kind in ("euid", "egid"):
        monkeypatch.setattr(os, f"get{kind}", lambda: 0)
        monkeypatch.setattr(os, f"set{kind}", lambda number: calls.append((number, (data_dir / "meta").exists())))
    set_aside(data_dir, "n1")
    assert calls == [(5678, True), (1234, True), (0, False), (0, False)]


@pytest.mark.parametrize("setting", ["n1", "'./n1'", '"{}"'])
def test_the_command_reads_the_configuration(data_dir, setting):
    config = data_dir.with_suffix(".yaml")
    cluster = json.dumps({"n1": MEMBERS["n1"]._asdict()})
    config.write_text(f"node: n1\ndata_dir: {setting.format(data_dir)}\ncluster: {cluster}\n")
    kept = data_dir / "set-aside-1"
    for expected in (f"now in {kept}", f"already in {kept}"):
        result = run_cli("-c", config, "set-aside")
        assert result.exit_code == 0 and expected in result.output and "members add" in result.output
    result = run_cli("-c", config, "-o", "json", "set-aside")
    assert json.loads(result.output) == {"node": "n1", "data_dir": str(data_dir), "moved": False, "old_data": str(kept)}


def test_the_command_needs_a_configuration():
    result = run_cli("set-aside")
    assert result.exit_code == 2 and "-c CONFIG" in result.output
