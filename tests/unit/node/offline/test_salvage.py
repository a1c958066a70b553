"""Inspection and salvage of damaged data directories, through the library and through zraft-cli."""

import json
import os
from contextlib import closing
from random import Random

import pytest

from tests.unit.cli.programs import assert_error, run_cli
from tests.unit.node.offline.old_cluster import (
    LAST_INDEX,
    OLD_CLUSTER,
    RecoveredNode,
    encoded,
    entry_at,
    in_new_cluster,
    make_node,
    restore,
    state_at,
)
from tests.wording import mentions
from zraft.chaos.damage import inflict
from zraft.errors import SafetyStop, StorageError
from zraft.node.faults.damage import FILES, KINDS
from zraft.node.offline import MARK_NAME, stopped_node
from zraft.node.offline.inspection import DataHealth, inspect_directory
from zraft.node.offline.salvage import salvage
from zraft.protocol.wire.peers import pack_entries
from zraft.storage.disk import RealDisk
from zraft.storage.log.format import BATCH_BODY_BYTES, RECORD_HEADER_BYTES, Batch, HardState
from zraft.storage.log.segment import segment_path
from zraft.storage.log.wal import WriteAheadLog
from zraft.storage.marker import Marker, Stage, save_marker, set_aside


def open_log(data_dir):
    return closing(WriteAheadLog.open(RealDisk(), str(data_dir), "n1", new_store_id=5))


def append(data_dir, first, last, term, reset=None):
    """Append one batch per entry, overwriting the log from `first` on."""
    entries = [(index, entry_at(index)._replace(term=term)) for index in range(first, last + 1)]
    with open_log(data_dir) as log:
        log.append(
            [Batch(index, 1, term, pack_entries([entry])) for index, entry in entries], HardState(9, None), reset
        )


def flip(path, offset):
    with open(path, "r+b") as file:
        file.seek(offset)
        byte = file.read(1)[0]
        file.seek(offset)
        file.write(bytes([byte ^ 1]))


def flip_entries(data_dir, *indexes):
    log = inspect_directory(data_dir).scan.stretches[-1]
    for place in [log.place(log.position_of(index)) for index in indexes]:
        flip(segment_path(str(data_dir), place.segment), place.offset + RECORD_HEADER_BYTES + BATCH_BODY_BYTES)


def flip_snapshot(data_dir, index):
    flip(data_dir / f"{index:016d}.snapshot", 1000)


def salvaged(data_dir):
    """Return the last salvaged entry as (index, term), and what is missing, after checking the state."""
    result = salvage(inspect_directory(data_dir))
    machine, term, _ = result.state
    assert machine.state_hash == state_at(machine.last_applied).state_hash
    return (machine.last_applied, term), " ".join(result.missing)


def condition(data_dir):
    return inspect_directory(data_dir).verdict[0]


def contents(directory):
    return {path: (path.read_bytes(), path.stat().st_mtime_ns) for path in directory.rglob("*") if path.is_file()}


@pytest.fixture
def node(tmp_path):
    return make_node(tmp_path / "n1", snapshots=(30, 60))


def test_an_intact_directory_is_salvaged_completely(node):
    assert (condition(node), salvaged(node)) == (DataHealth.INTACT, ((LAST_INDEX, 2), ""))


@pytest.mark.parametrize("damaged", [(60,), (30, 60)])
def test_an_older_snapshot_or_the_log_alone_is_enough(node, damaged):
    for index in damaged:
        flip_snapshot(node, index)
    assert (condition(node), salvaged(node)) == (DataHealth.DAMAGED, ((LAST_INDEX, 2), ""))


@pytest.mark.parametrize("index", [10, 59, 60])
def test_damage_that_a_snapshot_covers_costs_nothing(node, index):
    flip_entries(node, index)
    assert (condition(node), salvaged(node)) == (DataHealth.DAMAGED, ((LAST_INDEX, 2), ""))


@pytest.mark.parametrize("index", [61, 80, LAST_INDEX])
def test_salvage_leaves_no_gaps(node, index):
    flip_entries(node, index)
    end, missing = salvaged(node)
    assert (condition(node), end) == (DataHealth.NEEDS_REPAIR, (index - 1, 2))
    assert mentions(missing, f"{index} to {LAST_INDEX}")


def test_entries_that_were_overwritten_after_a_gap_are_left_out(node):
    append(node, 90, 95, term=3)
    flip_entries(node, 90)
    # Entry 90 of term 2 cannot be told from a surviving one, but 91 is known to have been replaced.
    end, missing = salvaged(node)
    assert end == (90, 2) and mentions(missing, "91 to 95")


def test_entries_that_were_overwritten_by_those_of_an_earlier_term_are_left_out(node):
    append(node, 101, 103, 3)
    append(node, 101, 106, 2)
    flip_entries(node, 101, 102)
    assert salvaged(node)[0] == (100, 2)


def test_overwritten_entries_are_replaced(node):
    append(node, 90, 95, term=3)
    assert salvaged(node) == ((95, 3), "")


def test_a_log_that_a_received_snapshot_contradicts_is_ignored(node):
    (node / f"{80:016d}.snapshot").write_bytes(encoded(state_at(80), term=3))
    assert salvaged(node) == ((80, 3), "")


@pytest.mark.slow
def test_entries_before_a_reset_are_used_if_its_snapshot_is_damaged(node):
    (node / f"{150:016d}.snapshot").write_bytes(encoded(state_at(150), term=3))
    append(node, 151, 155, term=3, reset=(150, 3))
    assert (condition(node), salvaged(node)) == (DataHealth.INTACT, ((155, 3), ""))
    flip_snapshot(node, 150)
    end, missing = salvaged(node)
    assert (condition(node), end) == (DataHealth.NEEDS_REPAIR, (LAST_INDEX, 2)) and mentions(missing, "101 to 155")


def test_without_a_log_the_end_is_unknown(node):
    os.unlink(segment_path(str(node), 1))
    end, missing = salvaged(node)
    assert (condition(node), end) == (DataHealth.NEEDS_REPAIR, (60, 2)) and mentions(missing, "after 60 ... unknown")


def test_a_marker_of_loss_overrules_intact_files(node):
    save_marker(RealDisk(), str(node), Marker(Stage.LOST, "an older copy", 5, 6))
    assert condition(node) is DataHealth.NEEDS_REPAIR and mentions(salvaged(node)[1], "after 100")
    assert mentions(run_cli("inspect", node).stdout, "repair: lost ... an older copy")


def test_the_data_of_a_safety_stop_is_complete(node):
    save_marker(RealDisk(), str(node), Marker(Stage.LOST, str(SafetyStop("a conflict")), 5, 6))
    assert condition(node) is DataHealth.NEEDS_REPAIR and not salvaged(node)[1]
    assert mentions(run_cli("inspect", node).stdout, "safety stop: a conflict")


@pytest.mark.parametrize("is_stopped", [False, True])
def test_the_most_recent_data_is_not_recommended_after_a_safety_stop(node, tmp_path, is_stopped):
    if is_stopped:
        save_marker(RealDisk(), str(node), Marker(Stage.LOST, str(SafetyStop("a conflict")), 5, 6))
    advice = run_cli("salvage", node, tmp_path / "file").stderr
    assert ("export --backup" in advice, "zraft-cli inspect" in advice) == (is_stopped, not is_stopped)
    assert ("export --backup" in run_cli("inspect", tmp_path / "file", node).stderr) == is_stopped


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("file", FILES)
def test_the_verdict_predicts_whether_the_files_open(node, file, kind):
    assert inflict(node, file, kind, Random(f"{file} {kind}"))
    before, needs_repair = contents(node), condition(node) is DataHealth.NEEDS_REPAIR
    (index, _), missing = salvaged(node)
    assert contents(node) == before and (index == LAST_INDEX or missing)
    try:
        with open_log(node):  # this writes `meta` again, which `stopped_node` requires
            pass
        with stopped_node(node, "n1") as survivor:
            assert not needs_repair and survivor.state.machine.last_applied == index
    except StorageError:
        assert needs_repair


# --- the commands


def test_inspect_counts_a_single_key_in_the_singular(tmp_path):
    node = make_node(tmp_path / "n1", snapshots=())
    flip_entries(node, 4)
    assert ": 1 key at revision 1," in run_cli("inspect", node).stdout


@pytest.mark.slow
def test_inspect_reports_a_directory_in_text_json_and_exit_status(node):
    assert run_cli("inspect", node).exit_code == 0
    (node / "meta").unlink()
    assert run_cli("inspect", node).exit_code == 5
    flip_entries(node, 80)
    result = run_cli("inspect", node)
    assert result.exit_code == 1 and mentions(result.stdout, "needs a repair") and "entries 80 to 100" in result.stdout
    facts = json.loads(run_cli("-o", "json", "inspect", node).stdout)
    assert (facts["condition"], facts["term"], facts["last_index"], facts["last_term"]) == ("needs-repair", 4, 100, 2)
    assert (int(facts["cluster_id"], 16), list(facts["members"])) == (OLD_CLUSTER, ["n1", "n2", "n3"])
    assert [file["index"] for file in facts["snapshots"]] == [60, 30] and len(facts["damage"]) == 2
    assert (facts["salvage"]["index"], facts["salvage"]["complete"]) == (79, False)


def test_an_interrupted_restore_is_reported(node):
    (node / MARK_NAME).touch()
    result = run_cli("inspect", node)
    assert result.exit_code == 1 and mentions(result.stdout, "restore ... again")


@pytest.mark.slow
def test_files_that_a_repair_set_aside_can_be_salvaged_and_restored(node, tmp_path, monkeypatch):
    flip_snapshot(node, 60)
    set_aside(RealDisk(), str(node))
    before, real_open = contents(node), os.open

    def open_read_only(path, flags, *more):  # permissions would not stop root
        assert not str(path).startswith(str(node)) or flags == os.O_RDONLY
        return real_open(path, flags, *more)

    monkeypatch.setattr(os, "open", open_read_only)
    assert_error(run_cli("salvage", node, tmp_path / "file"), 1, f"zraft-cli: ... try {node / 'damaged'}")
    assert run_cli("inspect", node / "damaged").exit_code == 5
    assert run_cli("salvage", node / "damaged", tmp_path / "file").exit_code == 0
    assert contents(node) == before
    assert run_cli("salvage", node / "damaged", "-").stdout_bytes == (tmp_path / "file").read_bytes()
    restore(tmp_path / "file", tmp_path / "new")
    assert RecoveredNode(tmp_path / "new").hash == in_new_cluster()


@pytest.mark.slow
def test_the_most_recent_result_is_not_the_longest(tmp_path):
    longest, newest = make_node(tmp_path / "longest"), make_node(tmp_path / "newest")
    append(newest, 90, 95, term=3)
    flip_entries(newest, 95)
    assert run_cli("salvage", longest, tmp_path / "longest.backup").exit_code == 0
    assert run_cli("salvage", newest, tmp_path / "newest.backup").exit_code == 5
    result = run_cli("-o", "json", "inspect", tmp_path / "longest.backup", tmp_path / "newest.backup")
    assert (result.exit_code, json.loads(result.stdout)["best"]) == (0, str(tmp_path / "newest.backup"))
    assert run_cli("inspect", longest, newest).stdout.endswith(f": {newest}\n")


def test_different_clusters_are_not_compared(node, backup, tmp_path):
    restore(backup, tmp_path / "new")
    assert_error(run_cli("inspect", node, tmp_path / "new"), 1, "zraft-cli: ... different clusters")


@pytest.mark.slow
def test_the_salvage_of_a_running_node_is_incomplete(node, tmp_path):
    assert "running" not in run_cli("inspect", node).stderr
    with open_log(node):
        for result, status in (run_cli("inspect", node), 0), (run_cli("salvage", node, tmp_path / "file"), 5):
            assert result.exit_code == status and mentions(result.stderr, f"warning ... running ... {node}")


def test_mistakes_write_nothing(node, backup, tmp_path):
    (tmp_path / "empty").mkdir()
    flip_entries(node, 1)
    for index in (30, 60):
        flip_snapshot(node, index)
    before, file = contents(tmp_path), tmp_path / "file"
    assert_error(run_cli("salvage", node, file), 1, f"zraft-cli: {node} ... nothing ... keep it")
    assert_error(run_cli("salvage", node, backup), 1, f"zraft-cli: {backup} ... exists")
    assert_error(run_cli("salvage", node, node / "file"), 2, "zraft-cli: ... inside")
    assert_error(run_cli("salvage", tmp_path / "empty", file), 1, "zraft-cli: ... no node data")
    assert_error(run_cli("salvage", tmp_path / "absent", file), 1, "zraft-cli: ... absent ... cannot read")
    assert contents(tmp_path) == before
