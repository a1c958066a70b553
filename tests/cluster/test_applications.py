"""Several applications on one real node: one of them cannot exhaust it for the others."""

import json
import shutil
import subprocess
import sys
import time
from pathlib import Path
from urllib.request import urlopen

import pytest

from tests.patience import PATIENT_SECONDS
from tests.wording import facts, mentions
from zraft import Client, InvalidRequest, PermissionDenied, QuotaExceeded
from zraft.actors.applier.quota_log import REPEAT_MS
from zraft.auth import directory
from zraft.protocol.kinds import Role
from zraft.recipes import Lock, Queue
from zraft.testing import Cluster

KIB, MIB = 1024, 1024 * 1024
CLI = Path(sys.executable).with_name("zraft-cli")
BUSY_MACHINE = {"cpu_starved", "disk_slow"}
"""The problems that `health` rightly reports while other tests load the machine."""


def cli(cluster, *arguments, status=0):
    command = [CLI, "-e", cluster.endpoints[0], f"--credentials={cluster.credentials or ''}"]
    command += [f"--timeout={PATIENT_SECONDS}", *arguments]
    result = subprocess.run(command, capture_output=True, text=True, timeout=60)
    assert status is None or result.returncode == status, result
    return result.stdout


def client_of(cluster, name):
    return Client(cluster.endpoints, 20, cluster.folder / "keys" / f"{name}.key")


@pytest.fixture
def shared(tmp_path, patient_clients):
    with Cluster(1, tmp_path / "cluster", auth=True, quota_bytes=2 * MIB) as cluster:
        for name, prefix in (("hog", b"big/"), ("shop", b"shop/")):
            directory.add(cluster.folder / "keys", name, Role.WRITE, [prefix])
        directory.add(cluster.folder / "keys", "writer", Role.WRITE)
        cluster.start()
        yield cluster
        assert not cluster.complaints()


def assert_unaffected(shop, watch):
    revision = shop.set("shop/key", bytes(MIB // 2))
    assert watch.next(20).revision == revision
    with Lock(shop, "shop/lock"):
        shop.set("shop/session", "x", ttl=600)
    Queue(shop, "shop/jobs").put("job")
    assert Queue(shop, "shop/jobs").take(20).done()


def exhaust(act, error):
    with pytest.raises(QuotaExceeded, match=facts(error)):
        for number in range(1000):
            act(number)


@pytest.mark.slow
def test_one_application_cannot_exhaust_the_store_with_keys_leases_or_queue_items(shared):
    began = time.monotonic()
    cli(shared, "quota", "set", "big/", "512KiB")
    with client_of(shared, "hog") as hog, client_of(shared, "shop") as shop:
        watch = shop.watch("shop/key", since=shop.revision())
        exhaust(lambda number: hog.set(f"big/{number}", bytes(32 * KIB)), "'big/' ... 524288")
        assert_unaffected(shop, watch)
        assert mentions(cli(shared, "health", status=1), "'big/' ... hog ... 524,288")
        hog.delete_prefix("big/")

        exhaust(lambda _: hog.grant_lease(86_400), "hog ... 682 leases")
        assert_unaffected(shop, watch)
        assert mentions(cli(shared, "health", status=1), "hog ... 682 ... lease revoke --owner hog")
        assert cli(shared, "lease", "list").count("\thog\n") == 682
        assert json.loads(cli(shared, "lease", "revoke", "--owner", "hog", "-o", "json"))["revoked"] == 682
        assert shop.get("shop/session") == b"x"

        queue = Queue(hog, "big/jobs")
        for size in (32 * KIB, 0):
            exhaust(lambda _, size=size: queue.put(bytes(size)), "'big/'")
        assert_unaffected(shop, watch)
        assert mentions(cli(shared, "health", status=1), "'big/' ... hog")
        with urlopen(shared.leader().config["http"].replace("tcp", "http") + "/metrics") as response:
            metrics = response.read().decode()
        assert 'zraft_prefix_quota_bytes{prefix="(fullest prefix)"} 524288\n' in metrics
        assert "big/" not in metrics and "hog" not in metrics
        assert 'zraft_problem{problem="prefix_nearly_full"} 1\n' in metrics
        assert "zraft_quota_rejections_total 4\n" in metrics
        with Lock(hog, "big/cleanup"):
            while item := queue.take(0):
                assert item.done()
        health = json.loads(cli(shared, "health", "-o", "json", status=None))
        assert health["serves"] and {problem["name"] for problem in health["problems"]} <= BUSY_MACHINE
    log = shared.leader().log()
    # On a slow machine, the test outlasts the rate limit's interval. test_quota_log.py checks that in virtual time.
    intervals = (time.monotonic() - began) * 1000 // REPEAT_MS
    assert 1 <= log.count("the prefix 'big/' is limited") <= 1 + intervals
    assert log.count("hog is limited") == 1
    assert mentions(log, "audit: admin ... quota ... big/")


def test_only_administrators_set_quotas_and_applications_see_only_themselves(shared):
    with shared.client(20) as admin, client_of(shared, "hog") as hog, client_of(shared, "shop") as shop:
        hog.set_many({f"big/{number}/k": bytes(100_000) for number in range(17)}, lease=hog.grant_lease(600))
        shop.set("shop/k", "v", ttl=600)
        admin.set("loose", "", ttl=600)
        assert admin.usage().applications == [
            ("hog", 17, 1_704_614, 1, 768),
            ("shop", 1, 271, 1, 768),
            ("", 0, 0, 1, 768),
        ]
        assert admin.usage("big/3").applications[0] == ("hog", 1, 100_271, 1, 768)
        _, application, prefix = cli(shared, "health", status=1).splitlines()
        assert mentions(application, "application hog ... 99%") and mentions(prefix, "'big/' ... 99%")
        assert admin.set_quota("big/", MIB) == (b"big/", MIB, 1_704_614, True)
        with pytest.raises(InvalidRequest, match=facts("'big/1' ... 'big/'")):
            admin.set_quota("big/1", MIB, allow_overlap=True)

        seen = repr([shop.usage(), shop.quotas(), shop.status(), [lease.owner for lease in shop.leases()]])
        assert ("hog" in seen, "big/" in seen, shop.usage().applications) == (False, False, [("shop", 1, 271, 1, 768)])
        for denied in (lambda: shop.usage("big/"), lambda: shop.revoke_leases("hog"), lambda: hog.remove_quota("big/")):
            with pytest.raises(PermissionDenied):
                denied()
        with client_of(shared, "writer") as writer, pytest.raises(PermissionDenied, match="role admin"):
            writer.remove_quota("big/")


@pytest.mark.parametrize("way", ["restart", "restore", "recover", "salvage"])
def test_quotas_survive(make_cluster, tmp_path, way):
    cluster = make_cluster(1)
    node, config = cluster.leader(), cluster.folder / "n1.yaml"
    with cluster.client(20) as client:
        count = 17_000 if way == "restart" else 10  # more than one entry counts
        client.set_many({b"\xff/%d" % number: b"" for number in range(count)})
        assert client.set_quota(b"\xff/", 1000).used_bytes == client.usage().key_bytes
        client.snapshot(node.endpoint)
        client.set_quota("later/", 1000)
        client.set("later/key", "value")
        before = client.quotas()
    if way == "restore":
        cli(cluster, "backup", tmp_path / "backup")
    node.kill()
    if way == "salvage":
        cli(cluster, "salvage", cluster.folder / node.config["data_dir"], tmp_path / "backup")
    if way in ("restore", "salvage"):
        shutil.rmtree(cluster.folder / node.config["data_dir"])
        subprocess.run([CLI, "-c", config, "restore", tmp_path / "backup"], check=True, timeout=60)
    elif way == "recover":
        subprocess.run([CLI, "-c", config, "recover", "--yes"], check=True, timeout=60)
    node.start()
    with cluster.client(20) as client:
        assert client.quotas() == before
        assert [each["prefix"] for each in client.status()[0]["prefix_quotas"]] == ["\\xff/", "later/"]
        with pytest.raises(QuotaExceeded, match="'later/'"):
            client.set("later/more", bytes(500))
