"""Quotas for prefixes during an upgrade from 0.3.0, and with its clients."""

import pytest

from tests.compatibility.released import CURRENT_CODE, Cluster, interpreter
from zraft import Unsupported

REJECTED = (
    "repr(__import__('concurrent.futures').futures.ThreadPoolExecutor().submit(client.set, 'a/2', '').exception())"
)


def test_quotas_wait_for_the_upgrade_and_then_apply_to_old_data_and_clients(releases):
    with Cluster(releases["0.3.0"], nodes=1) as cluster:
        cluster.start()
        node = cluster.leader()
        old_code = node.code

        def restart_with(code):
            node.stop()
            node.code = code
            node.start()

        with cluster.client(timeout=30) as client, interpreter(releases["0.3.0"], cluster) as old:
            client.set("a/1", "", ttl=600)
            (lease,) = client.leases()
            assert (lease.owner, client.show_lease(lease).owner) == ("", "")
            for call in (lambda: client.set_quota("a/", 9), client.usage, lambda: client.revoke_leases("a")):
                with pytest.raises(Unsupported):
                    call()

            restart_with(CURRENT_CODE)
            assert client.usage().prefixes == [(b"a/", 1, 267)]
            with pytest.raises(Unsupported, match="finalize-upgrade"):
                client.set_quota("a/", 9)
            restart_with(old_code)  # which replays the rejected entry
            assert client.get("a/1") == b""

            restart_with(CURRENT_CODE)
            client.revision()
            client.finalize_upgrade()
            assert client.set_quota("a/", 300).used_bytes == 267
            assert old(REJECTED).startswith("QuotaExceeded(\"set: quota exceeded: the prefix 'a/'")
            assert old("[each.id for each in client.leases()], len(client.show_lease(client.leases()[0]))") == [
                [lease.id],
                5,
            ]
