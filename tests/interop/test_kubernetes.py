"""A real Kubernetes API server keeps its objects in zraft.

The tests need `kube-apiserver`, and listen only on loopback:

    micromamba create -y -p ~/kubernetes -c conda-forge kubernetes-server=1.34
    PATH=$PATH:~/kubernetes/bin bin/test --long tests/interop/test_kubernetes.py
"""

import base64
import json
import random
import re
import shutil
from collections.abc import Iterator
from http import HTTPStatus
from pathlib import Path
from typing import Any

import pytest

from tests.interop.apiserver import ApiServer, running_apiserver
from tests.interop.gateways import Gateways
from tests.interop.migration import migrate, needs_etcd, running_etcd
from tests.pki import Pki
from zraft.testing import Cluster

CONFIG_MAPS = "/api/v1/namespaces/default/configmaps"
SECRETS = "/api/v1/namespaces/default/secrets"

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(
        not all(map(shutil.which, ("kube-apiserver", "openssl"))), reason="needs kube-apiserver and openssl"
    ),
]


@pytest.fixture(scope="module")
def store() -> Iterator[Cluster]:
    with Cluster() as cluster:
        cluster.start()
        yield cluster


@pytest.fixture(scope="module")
def api(store: Cluster, tmp_path_factory: pytest.TempPathFactory) -> Iterator[ApiServer]:
    with Gateways(store) as gateways, running_apiserver(tmp_path_factory.mktemp("kubernetes"), gateways.urls) as server:
        yield server


def create(api: ApiServer, name: str, path: str = CONFIG_MAPS, **data: str) -> Any:
    return api.request("POST", path, {"metadata": {"name": name}, "data": data})


def revision(resource: Any) -> int:
    return int(resource["metadata"]["resourceVersion"])


def test_an_update_of_an_outdated_object_conflicts(api: ApiServer) -> None:
    original, path = create(api, "contended"), f"{CONFIG_MAPS}/contended"
    winner = api.request("PUT", path, {**original, "data": {"writer": "first"}})
    assert api.status("PUT", path, {**original, "data": {"writer": "second"}}) == HTTPStatus.CONFLICT
    assert api.request("GET", path) == winner


def test_the_pages_of_a_list_share_one_revision(api: ApiServer) -> None:
    for number in range(5):
        create(api, f"page-{number}")
    expected = api.request("GET", CONFIG_MAPS)["items"]
    first = api.request("GET", f"{CONFIG_MAPS}?limit=2")
    api.request("DELETE", f"{CONFIG_MAPS}/page-4")
    rest = api.request("GET", f"{CONFIG_MAPS}?continue={first['metadata']['continue']}")
    assert first["items"] + rest["items"] == expected


def test_a_secret_of_the_maximum_size(api: ApiServer) -> None:
    content = base64.b64encode(random.Random(1).randbytes(1024 * 1024)).decode()
    create(api, "largest", SECRETS, content=content)
    assert api.request("GET", f"{SECRETS}/largest")["data"] == {"content": content}


def test_consistent_lists_are_served_from_the_cache(api: ApiServer) -> None:
    def cache_hits() -> int:
        pattern = rb'consistent_read_total\{fallback="false".*"configmaps",success="true"\} (\d+)'
        with api.open("GET", "/metrics") as response:
            return sum(map(int, re.findall(pattern, response.read())))

    before = cache_hits()
    for number in range(10):
        written = create(api, f"cached-{number}")
        # The ConfigMap cache can learn of this revision only from a progress notification.
        unrelated = create(api, f"unrelated-{number}", SECRETS)
        listed = api.request("GET", CONFIG_MAPS)
        assert revision(written) in map(revision, listed["items"]) and revision(listed) >= revision(unrelated)
    assert cache_hits() > before


def test_a_watch_misses_nothing_when_the_leader_crashes(api: ApiServer, store: Cluster) -> None:
    start = revision(create(api, "watch-start"))
    with api.open("GET", f"{CONFIG_MAPS}?watch=true&resourceVersion={start}") as events:
        written = [create(api, f"before-crash-{number}") for number in range(10)]
        leader = store.leader().name
        store.kill_node(leader)
        written += [create(api, f"after-crash-{number}") for number in range(10)]
        store.restart_node(leader)
        assert [json.loads(events.readline())["object"] for _ in written] == written


def test_kubernetes_over_mutual_tls(secured: Gateways, pki: Pki, tmp_path: Path) -> None:
    certificate, key = pki.issue("kubernetes")
    flags = [f"--etcd-cafile={pki.ca}", f"--etcd-certfile={certificate}", f"--etcd-keyfile={key}"]
    with running_apiserver(tmp_path, secured.urls, *flags) as api:
        start = revision(create(api, "first"))
        with api.open("GET", f"{CONFIG_MAPS}?watch=true&resourceVersion={start}") as events:
            written = create(api, "second", content="x" * 1_000_000)
            assert json.loads(events.readline())["object"] == written


@needs_etcd
def test_kubernetes_migrates_from_etcd(tmp_path: Path) -> None:
    path = f"{CONFIG_MAPS}/settings"
    with Cluster() as cluster:
        with running_etcd(tmp_path) as etcd:
            with running_apiserver(tmp_path, [etcd]) as api:
                old = create(api, "settings", color="blue")
            cluster.start()
            migrate(etcd, cluster)
        with Gateways(cluster) as gateways, running_apiserver(tmp_path, gateways.urls) as api:
            new = api.request("GET", path)
            assert (new["metadata"]["uid"], new["data"]) == (old["metadata"]["uid"], old["data"])
            assert revision(new) > revision(old)
            # A controller that kept running is told to list again, and cannot write from its outdated cache.
            with api.open("GET", f"{CONFIG_MAPS}?watch=true&resourceVersion={revision(old)}") as events:
                assert json.loads(events.readline())["object"]["code"] == HTTPStatus.GONE
            assert api.status("PUT", path, {**old, "data": {}}) == HTTPStatus.CONFLICT
            assert api.status("PUT", path, {**new, "data": {}}) == HTTPStatus.OK
