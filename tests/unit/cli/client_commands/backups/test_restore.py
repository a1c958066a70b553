"""zraft-cli restore: options, output and errors."""

import bz2
import gzip
import json
import lzma
import os
import shutil
import subprocess
import sys
import tracemalloc
from collections.abc import Callable
from compression import zstd
from functools import partial
from pathlib import Path

import pytest

from tests.unit.cli.programs import assert_error
from tests.unit.cli.programs import run_cli as run
from tests.wording import mentions
from zraft.errors import StorageError
from zraft.node import offline
from zraft.raft import Address, Membership
from zraft.statemachine.machine import StateMachine
from zraft.storage.log.wal import WriteAheadLog
from zraft.storage.snapshots.format import SnapshotEncoder, SnapshotHeader

pytestmark = pytest.mark.slow

N1, N2 = "n1=tcp://127.0.0.1:7101,tcp://127.0.0.1:7201", "n2=tcp://127.0.0.1:7102,tcp://127.0.0.1:7202"
CONFIG = """
node: {node}
data_dir: data
cluster:
  n1: {{client: 'tcp://127.0.0.1:7101', peer: 'tcp://127.0.0.1:7201'}}
  n2: {{client: 'tcp://127.0.0.1:7102', peer: 'tcp://127.0.0.1:7202'}}
"""


@pytest.fixture(autouse=True)
def _small_segments(monkeypatch):
    monkeypatch.setattr(WriteAheadLog, "open", partial(WriteAheadLog.open, segment_bytes=64 * 1024))


BackupOf = Callable[..., Path]


@pytest.fixture
def backup_of(tmp_path):
    """Return a function that writes an empty backup, at log index 30, of a cluster with the given nodes."""

    def make(*names):
        machine = StateMachine()
        for index in range(1, 31):
            machine.skip(index, index)
        voters = {name: Address(f"tcp://127.0.0.1:710{name[1]}", f"tcp://127.0.0.1:720{name[1]}") for name in names}
        encoder = SnapshotEncoder(SnapshotHeader(30, 2, Membership(5, voters).encode()))
        frozen, parts = machine.freeze(), [encoder.begin()]
        while (chunk := frozen.next_chunk()) is not None:
            parts.append(encoder.add(chunk))
        file = tmp_path / "backup"
        file.write_bytes(b"".join((*parts, encoder.finish())))
        return file

    return make


@pytest.fixture
def backup(backup_of):
    return backup_of("n1", "n2")


@pytest.fixture
def config(tmp_path):
    """The configuration of n1, with its data in `data`."""
    path = tmp_path / "n1.yaml"
    path.write_text(CONFIG.format(node="n1"))
    return path


def test_restore_by_options(tmp_path, backup):
    options = ("--data-dir", tmp_path / "new", "--node", "n1", "--cluster", N1, "--cluster", N2)
    result = run("restore", backup, *options)
    assert result.exit_code == 0
    assert mentions(result.stdout, f"{tmp_path / 'new'}: n1 ... new cluster")
    assert mentions(result.stderr, "cluster ID ... provisional")
    assert result.stdout.endswith(" (n1, n2), 0 keys at revision 0\n")
    assert_error(run("restore", backup, *options), 1, f"zraft-cli: {tmp_path / 'new'}: ... not empty ... --replace")


def test_restore_from_a_config_and_from_options_agree(tmp_path, backup, config):
    made = json.loads(run("-c", config, "-o", "json", "restore", backup).stdout)
    options = ("--data-dir", tmp_path / "n2", "--node", "n2", "--cluster", N2, "--cluster", N1)
    other = json.loads(run("-o", "json", "restore", backup, *options).stdout)
    assert (made["node"], made["data_dir"], other["node"]) == ("n1", str(tmp_path / "data"), "n2")
    assert made["provisional"] is True
    assert made["cluster_id"] == other["cluster_id"] and len(made["cluster_id"]) == 16
    assert (made["index"], made["term"], made["keys"]) == (30 + offline.INDEX_JUMP, 2, 0)


N4_CONFIG = """
node: n4
data_dir: n4
join: true
cluster: {n4: {client: 'tcp://127.0.0.1:7104', peer: 'tcp://127.0.0.1:7204'}}
"""


def restored(tmp_path, *arguments):
    """Run a restore, delete the new directory, and return the JSON result."""
    result = run("-o", "json", *arguments)
    assert result.exit_code == 0, result.stderr
    made = json.loads(result.stdout)
    shutil.rmtree(str(made["data_dir"]))
    return made


def test_a_configuration_that_was_written_before_members_changed(tmp_path, backup_of):
    """n3 was replaced by n4. The restored nodes must not form separate clusters."""
    backup = backup_of("n1", "n2", "n4")
    config = tmp_path / "n1.yaml"
    n3 = "  n3: {{client: 'tcp://127.0.0.1:7103', peer: 'tcp://127.0.0.1:7203'}}\n"
    config.write_text((CONFIG + n3).format(node="n1"))
    (tmp_path / "n4.yaml").write_text(N4_CONFIG)
    refused = run("-c", config, "restore", backup)
    assert (refused.exit_code, refused.stdout, (tmp_path / "data").exists()) == (2, "", False)
    assert mentions(refused.stderr, "`cluster` ... n1, n2, n3 ... backup ... n1, n2, n4")
    n1 = restored(tmp_path, "-c", config, "restore", backup, "--members", "backup")
    n4 = restored(tmp_path, "-c", tmp_path / "n4.yaml", "restore", backup)
    assert n1["cluster_id"] == n4["cluster_id"]
    chosen = restored(tmp_path, "-c", config, "restore", backup, "--members", "config")
    assert chosen["cluster_id"] != n1["cluster_id"]
    assert run("-c", tmp_path / "n4.yaml", "restore", backup, "--members", "config").exit_code == 2


def test_a_node_that_joined_later_than_the_backup(tmp_path, backup):
    (tmp_path / "n4.yaml").write_text(N4_CONFIG)
    result = run("-c", tmp_path / "n4.yaml", "restore", backup)
    assert result.exit_code == 2 and mentions(result.stderr, "join ... not ... members")


def test_a_configuration_for_other_machines(tmp_path, backup, config):
    config.write_text(config.read_text().replace(":7", ":8"))
    assert restored(tmp_path, "-c", config, "restore", backup)


def test_a_backup_from_stdin(tmp_path, backup):
    new = ["--data-dir", str(tmp_path / "new"), "--node", "n1", "--members", "backup"]
    result = run("restore", "-", *new, stdin=backup.read_bytes())
    assert result.exit_code == 0, result.stderr
    result = run("restore", "-", *new[2:], "--data-dir", str(tmp_path / "other"), stdin=b"no backup")
    assert_error(result, 1, "zraft-cli: stdin: ... valid backup")


COMPRESSIONS = {
    "gzip": gzip.compress,
    "bzip2": partial(bz2.compress, compresslevel=1),
    "xz": partial(lzma.compress, preset=0),
    "zstd": zstd.compress,
}


def pzstd(data):
    """Compress in several frames, each after a skippable frame with its size."""
    frames = [zstd.compress(data[:50]), zstd.compress(data[50:])]
    return b"".join(b"P*M\x18\4\0\0\0" + len(frame).to_bytes(4, "little") + frame for frame in frames)


@pytest.mark.parametrize("compress", [*COMPRESSIONS.values(), pzstd], ids=[*COMPRESSIONS, "pzstd"])
def test_a_compressed_backup_restores_the_same_cluster(tmp_path, backup, config, compress):
    expected = json.loads(run("-c", config, "-o", "json", "restore", backup).stdout)["cluster_id"]
    backup.write_bytes(compress(backup.read_bytes()))
    options = ("--data-dir", tmp_path / "n2", "--node", "n2", "--members", "backup")
    result = run("-o", "json", "restore", "-", *options, stdin=backup.read_bytes())
    assert result.exit_code == 0 and json.loads(result.stdout)["cluster_id"] == expected, result.stderr
    assert run("inspect", backup).stdout.startswith(f"{backup}: whole;")
    assert run("export", "--backup", backup).exit_code == 0


@pytest.mark.parametrize("name", COMPRESSIONS)
def test_a_damaged_compressed_backup_restores_nothing(tmp_path, backup, config, name):
    data = COMPRESSIONS[name](backup.read_bytes())
    for length in (7, len(data) // 2, len(data) - 1):
        backup.write_bytes(data[:length])
        assert_error(run("-c", config, "restore", backup), 1, f"zraft-cli: {backup}: ... {name} file is truncated")
    for offset in (12, len(data) // 2):
        backup.write_bytes(data[:offset] + b"\xff" * 8 + data[offset + 8 :])
        assert_error(run("-c", config, "restore", backup), 1, f"zraft-cli: {backup}: not a valid backup")
    assert not (tmp_path / "data").exists()


@pytest.mark.parametrize("name", COMPRESSIONS)
def test_a_compressed_file_is_never_expanded_at_once(backup, name):
    backup.write_bytes(COMPRESSIONS[name](backup.read_bytes()) + COMPRESSIONS[name](bytes(2**20)) * 256)
    tracemalloc.start()
    try:
        with pytest.raises(StorageError, match="unexpected data"):
            offline.read_backup(backup, lambda done, total: None)
        assert tracemalloc.get_traced_memory()[1] < 16 * 2**20
    finally:
        tracemalloc.stop()


def test_a_compression_that_python_lacks(backup):
    backup.write_bytes(zstd.compress(backup.read_bytes()))
    program = "import sys; sys.modules['_zstd'] = None; from zraft.cli.main import main; main()"
    done = subprocess.run([sys.executable, "-c", program, "inspect", backup], capture_output=True, text=True)
    assert done.returncode == 1 and mentions(done.stderr, "without zstd ... decompress"), done.stderr


def test_inspect_reads_a_pipe(backup):
    """Shells pass such a path for `zraft-cli inspect <(unzstd -c FILE)`."""
    reader, writer = os.pipe()
    os.write(writer, backup.read_bytes())
    os.close(writer)
    result = run("inspect", f"/dev/fd/{reader}")
    os.close(reader)
    assert result.stdout.startswith(f"/dev/fd/{reader}: whole; {backup.stat().st_size} bytes"), result.stderr


@pytest.mark.parametrize(
    ("options", "words"),
    [
        ((), "missing --data-dir ... --node ... --cluster"),
        (("--data-dir", "x", "--node", "n1"), "missing --cluster"),
        (("--data-dir", "x", "--cluster", N1), "missing --node"),
        (("--data-dir", "x", "--node", "n1", "--cluster", N1, "--cluster", N1), "member n1 ... twice"),
        (("--cluster", N1, "--cluster", N1.replace("n1", "n3")), "address tcp://127.0.0.1:7101 ... twice"),
        (("--cluster", "n1=tcp://a:1,tcp://a:1"), "address tcp://a:1 ... twice"),
        (("--cluster", "n1"), "expected ... n1="),
        (("--cluster", "n1=tcp://a:1"), "expected ... n1="),
        (("--cluster", "n1=tcp://a:1,a:b"), "expected ... address"),
        (("--cluster", "n1=tcp://*:1,tcp://a:2"), "`*` ... wildcard"),
        (("--cluster", "n 1=tcp://a:1,tcp://a:2"), "expected ... node id"),
    ],
)
def test_restore_with_wrong_options(tmp_path, backup, options, words):
    result = run("restore", backup, *options)
    assert (result.exit_code, result.stdout) == (2, "")
    assert mentions(result.stderr, words)
    assert [path.name for path in tmp_path.iterdir()] == ["backup"]


def test_restore_rejects_a_truncated_or_missing_backup(tmp_path, backup, config):
    backup.write_bytes(backup.read_bytes()[:-1])
    for file, words in ((backup, "not a valid backup"), (tmp_path / "none", "cannot read this backup")):
        result = run("-c", config, "restore", file)
        assert (result.exit_code, result.stdout, result.stderr.count("\n")) == (1, "", 1)
        assert result.stderr.startswith(f"zraft-cli: {file}: {words}")
    assert not (tmp_path / "data").exists()
