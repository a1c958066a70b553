"""`zraft-node --check` predicts whether a node would start, and changes nothing. Most tests then try the start."""

import socket
import subprocess
import sys

import pytest
import yaml

from tests.cluster.cluster import HOST, Cluster, eventually
from tests.unit.node.offline.old_cluster import MEMBERS, OLD_CLUSTER, encoded, make_node, state_at
from zraft.auth.files import RESTRICTED
from zraft.errors import SafetyStop
from zraft.node.offline import MARK_NAME
from zraft.node.offline.replacement import STAGING_NAME
from zraft.protocol.levels import HIGHEST_LEVEL
from zraft.raft import Membership
from zraft.storage.disk import RealDisk
from zraft.storage.documents import load_document, save_document
from zraft.storage.log.meta import load_meta
from zraft.storage.marker import Marker, Stage, save_marker
from zraft.storage.snapshots.store import snapshot_path

VALID = "the configuration of n1 is valid\n"
WARNED = "the configuration of n1 has no errors, but read the warnings\n"


@pytest.fixture
def node(tmp_path):
    """The only node of a cluster with authentication. It has not started yet."""
    with Cluster(tmp_path, 1, auth=True) as cluster:
        yield cluster.nodes["n1"]


@pytest.fixture
def data(node, tmp_path):
    """That node's data directory, after a run."""
    start(node)
    assert node.stop() == 0
    return tmp_path / "n1"


def start(node):
    node.start()
    eventually("the node has loaded its data", lambda: "members as of" in node.log() or "damaged" in node.log(), 30)


def configure(node, **settings):
    node.config_path.write_text(yaml.safe_dump(node.config | settings))


def run(node, *options, prefix=()):
    command = [*prefix, sys.executable, "-m", "zraft.cli.node", node.config_path, *options]
    return subprocess.run(command, capture_output=True, text=True, timeout=60)


def check(node, *options, prefix=()):
    def files():
        folder = node.config_path.parent
        paths = (folder, *folder.glob("n1*"), *folder.glob("n1/**/*"), *folder.glob("keys/*"))
        return {path: path.lstat().st_ctime_ns for path in paths}

    before = None if node.is_running else files()  # a running node creates and renames files
    done = run(node, "--check", *options, prefix=prefix)
    assert before is None or files() == before
    return done


def assert_valid(node, prefix=()):
    done = check(node, prefix=prefix)
    assert (done.returncode, done.stdout, done.stderr) == (0, VALID, "")


def assert_warns(node, text):
    done = check(node)
    assert (done.returncode, done.stdout) == (0, WARNED) and text in done.stderr, done


def assert_invalid(node, text, prefix=()):
    done = check(node, prefix=prefix)
    assert (done.returncode, done.stdout, done.stderr.count("\n")) == (2, "", 1) and text in done.stderr, done


def assert_cannot_start(node, text, prefix=()):
    assert_invalid(node, text, prefix)
    assert run(node, prefix=prefix).returncode in (1, 2)


def mark(data, stage, reason):
    store_id = load_meta(RealDisk(), str(data)).store_id
    save_marker(RealDisk(), str(data), Marker(stage, reason, store_id, 7))


def lose_the_log(data):
    for segment in data.glob("*.wal"):
        segment.write_bytes(b"")


# --- the configuration


def test_a_node_is_valid_before_during_and_after_its_run(node):
    assert_valid(node)
    start(node)
    assert_valid(node)
    node.kill()
    assert_valid(node)


def test_what_a_start_warns_about_is_neither_valid_nor_an_error(node, tmp_path):
    configure(node, quota_bytes="1000TiB")
    assert_warns(node, "too little for its `quota_bytes`")
    configure(node)
    with open(tmp_path / "keys/clients", "a") as clients:
        clients.write(f"{RESTRICTED} web write prefix= {'k' * 40}\n")
    assert_warns(node, "that client is denied")


@pytest.mark.sample(2)
@pytest.mark.parametrize("name", ["n1.yaml", "keys/clients", "keys/cluster.key"])
def test_an_invalid_file_is_named_in_one_line(node, tmp_path, name):
    (tmp_path / name).write_text("invalid\n")
    assert_invalid(node, name)


def test_it_never_recovers(node):
    assert check(node, "--force-new-cluster", "--yes").returncode == 2


def test_too_few_files(node):
    assert_cannot_start(node, "open file limit is 100", ["sh", "-c", 'ulimit -n 100 && exec "$@"', "sh"])


# --- addresses


@pytest.mark.long
def test_an_address_of_another_machine(node, tmp_path):
    (tmp_path / "keys/admin.key").unlink()  # beyond loopback, it causes a warning
    configure(node, bind={"peer": "192.0.2.1:7201"})
    assert_cannot_start(node, "cannot listen on peer address tcp://192.0.2.1:7201")


@pytest.mark.sample(1)
@pytest.mark.parametrize(("name", "others"), [("http", {}), ("json", {"json_role": "read"})])
def test_a_port_of_another_program(node, name, others):
    with socket.create_server((HOST, 0)) as other:
        configure(node, **{name: f"{HOST}:{other.getsockname()[1]}"}, **others)
        assert_cannot_start(node, f"{name} address tcp://{HOST}:{other.getsockname()[1]} is in use")


@pytest.mark.long
def test_a_running_node_may_change_its_ports_or_its_directory(node, tmp_path):
    start(node)
    with Cluster(tmp_path / "other", 1) as other:
        configure(node, cluster=other.nodes["n1"].config["cluster"])  # it keeps the HTTP port
        assert_valid(node)
    configure(node, data_dir="moved")
    assert_warns(node, "in use by a node with another data directory")


# --- the data directory


@pytest.mark.sample(1)
@pytest.mark.parametrize(
    "path", ["n1.yaml", "n1.yaml/n1", "link", "x" * 300], ids=["file", "in a file", "link", "long"]
)
def test_a_path_that_cannot_be_a_directory(node, tmp_path, path):
    (tmp_path / "link").symlink_to("unmounted/n1")
    configure(node, data_dir=path)
    assert_cannot_start(node, path[:100])


@pytest.mark.long
def test_a_directory_that_cannot_be_created(node, tmp_path, unprivileged):
    (tmp_path / "lib").mkdir(mode=0o555)
    configure(node, data_dir="lib/zraft/n1")
    assert_cannot_start(node, f"{tmp_path / 'lib'}: this user cannot", unprivileged)


@pytest.mark.long
def test_files_that_cannot_be_written(node, data, unprivileged):
    for path in (data / "lock", data / "meta", max(data.glob("*.wal"))):
        path.chmod(0o400)
        assert_cannot_start(node, f"{path}: this user cannot", unprivileged)
        path.chmod(0o600)
    (data / "lost+found").mkdir(mode=0)
    assert_valid(node, unprivileged)


@pytest.mark.long
def test_a_recovery_that_another_user_did_not_finish(node, tmp_path, unprivileged):
    (staging := make_node(tmp_path / "n1") / STAGING_NAME).mkdir(mode=0)
    assert_cannot_start(node, f"{staging}: this user cannot", unprivileged)


def test_the_directory_of_another_member(node, tmp_path):
    make_node(tmp_path / "n1", node="n2")
    assert_cannot_start(node, "belongs to node 'n2', not 'n1'")


def test_an_unfinished_restore(node, tmp_path):
    (tmp_path / "n1").mkdir()
    (tmp_path / "n1" / MARK_NAME).touch()
    assert_cannot_start(node, "a restore or set-aside did not finish")


def test_a_newer_format(node, data):
    meta = str(data / "meta")
    save_document(RealDisk(), meta, load_document(RealDisk(), meta) | {"format": 99})
    assert_cannot_start(node, "format version 99")


def test_a_higher_feature_level(node, tmp_path):
    data = make_node(tmp_path / "n1")
    members = Membership(OLD_CLUSTER, MEMBERS, level=HIGHEST_LEVEL + 1)
    with open(snapshot_path(str(data), 60), "wb") as snapshot:
        snapshot.write(encoded(state_at(60), 2, members.encode()))
    assert_invalid(node, f"feature level {HIGHEST_LEVEL + 1}")


def test_a_safety_stop(node, tmp_path):
    mark(make_node(tmp_path / "n1"), Stage.LOST, str(SafetyStop("the logs differ")))
    assert_invalid(node, "the logs differ; see 'Resolve a safety stop'")


def test_a_lost_log_that_no_peer_can_replace(node, data):
    lose_the_log(data)
    assert_cannot_start(node, "a repair from peers needs three voters")


@pytest.mark.long
def test_a_lost_log_that_peers_can_replace(make_cluster):
    cluster = make_cluster(3)
    cluster.expected_complaints += ["data is damaged"]
    node = cluster.nodes["n1"]
    cluster.wait_converged()
    node.stop()
    lose_the_log(cluster.folder / "n1")
    assert_warns(node, "n1 needs a repair from its peers")
    node.start()
    cluster.wait_repaired(node)
    assert_valid(node)


@pytest.mark.long
def test_a_repair_that_has_begun(node, data):
    mark(data, Stage.APPROVED, "a lost log")
    assert_warns(node, "continues when the node starts")


@pytest.mark.sample(2)
@pytest.mark.parametrize("name", ["meta", "repair", "0000000000000001.snapshot", f"{STAGING_NAME}/meta"])
def test_what_a_start_repairs_by_itself_is_valid(node, data, name):
    (data / name).parent.mkdir(exist_ok=True)
    (data / name).write_text("damaged")
    assert_valid(node)
    node.log_path.unlink()
    node.start()
    eventually("the node leads", lambda: "leader" in node.log(), 30)
    assert node.stop() == 0
