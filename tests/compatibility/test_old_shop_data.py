"""A data directory, a backup and credentials of each release from 0.3.0 on load completely (see shop_data.py)."""

import json
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from tests.compatibility import shop
from tests.compatibility.archives import extract
from tests.compatibility.opened_archive import restore_archived
from tests.compatibility.released import CURRENT_CODE, Cluster
from tests.compatibility.shop_data import ARCHIVES, LARGE_VALUE_BYTES, PREFIXES, QUOTA_BYTES
from zraft import Client, PermissionDenied, QuotaExceeded
from zraft.recipes import Queue, Replicated


class Opened(NamedTuple):
    client: Client
    auditor: Client
    """Has the same prefix as `client`, but another name."""
    found: dict[str, Any]
    """What was read before any test wrote."""


@pytest.fixture(scope="module", params=ARCHIVES)
def version(request: pytest.FixtureRequest) -> str:
    """The release that wrote the data."""
    return request.param


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory, version: str) -> Path:
    """The directory that contains the extracted archive."""
    return extract(ARCHIVES[version], tmp_path_factory.mktemp("shop"))


@pytest.fixture(scope="module", params=["data directory", "backup"])
def opened(folder: Path, request: pytest.FixtureRequest) -> Iterator[Opened]:
    """Current clients of a current node with that data."""
    keys = folder / "keys"
    with Cluster(CURRENT_CODE, 1, auth_dir=str(keys), json_role="read", quota_bytes=QUOTA_BYTES) as cluster:
        cluster.credentials = keys / "admin.key"
        if request.param == "backup":
            restore_archived(cluster.nodes["n1"], folder / "backup")
        else:
            shutil.copytree(folder / "n1", cluster.folder / "n1")
        cluster.start()
        with (
            Client(cluster.endpoints, 15.0, keys / "shop.key") as client,
            Client(cluster.endpoints, 15.0, keys / "auditor.key") as auditor,
        ):
            yield Opened(client, auditor, {**shop.contents(client), "store_bytes": client.status()[0]["store_bytes"]})
        assert cluster.complaints() == []


def test_keys_leases_and_usage_are_unchanged(folder: Path, opened: Opened) -> None:
    assert opened.found == json.loads((folder / "expected.json").read_text())
    assert opened.client.get("config/large") == bytes(LARGE_VALUE_BYTES)


def test_the_quota_counts_the_stored_data(opened: Opened) -> None:
    with pytest.raises(QuotaExceeded):
        opened.client.set("shop/large", bytes(LARGE_VALUE_BYTES))


def test_credentials_keep_their_prefixes(opened: Opened) -> None:
    with pytest.raises(PermissionDenied):
        opened.client.delete("config/large")
    with pytest.raises(PermissionDenied):
        opened.auditor.get("config/large")


@pytest.mark.parametrize("prefix", PREFIXES)
def test_a_ttl_lease_keeps_its_owner_and_ends_with_its_key(opened: Opened, prefix: str) -> None:
    (cart,) = opened.client.range(f"{prefix}/cart")
    with pytest.raises(PermissionDenied):
        opened.auditor.revoke_lease(cart.lease)
    assert cart.lease in {lease.id for lease in opened.client.leases()}
    opened.client.delete(cart.key)
    assert cart.lease not in {lease.id for lease in opened.client.leases()}


@pytest.mark.parametrize("prefix", PREFIXES)
def test_a_replicated_object_continues(opened: Opened, prefix: str) -> None:
    with Replicated(opened.client, f"{prefix}/orders", shop.Orders) as orders:
        assert orders.call.place("new") == 3
        orders.checkpoint()
        assert orders.call.placed() == ["in the checkpoint", "after the checkpoint", "new"]


@pytest.mark.parametrize("prefix", PREFIXES)
def test_queue_items_keep_their_states(opened: Opened, prefix: str) -> None:
    def drain(queue: Queue) -> set[tuple[bytes, int]]:
        taken = set()
        while (item := queue.take(timeout=0)) is not None:
            with item:
                taken.add((item.value, item.attempts))
        return taken

    queue = Queue(opened.client, f"{prefix}/queue")
    assert drain(queue) == {(b"retried", 2), (b"waiting", 1)}
    assert drain(queue.dead_letters) == {(b"dead", 1)}
    for claim in opened.client.range(f"{prefix}/queue/claims/"):
        opened.client.revoke_lease(claim.lease)
    assert drain(queue) == {(b"claimed", 2), (b"delayed", 1)}
