"""Recipes work through proxies and patched methods of a client, and do not keep a client alive."""

import gc
import weakref
from unittest.mock import patch

from zraft import Client, Lease
from zraft.recipes import Counter, Lock, Queue


class Proxy:
    """Stands for whichever client is its `target`, as the context-local proxies of web frameworks do."""

    def __init__(self, target):
        self.target = target

    def __getattr__(self, name):
        return getattr(self.target, name)


def test_a_lock_is_released_through_the_client_that_acquired_it(client, other):
    proxy = Proxy(client)
    with patch.object(other, "revoke_lease") as elsewhere, Lock(proxy, "a"):
        proxy.target = other
    assert (elsewhere.call_count, client.leases()) == (0, [])


def test_a_queue_revokes_through_the_public_method_of_a_lease(client):
    queue = Queue(client, "jobs")
    queue.put("job")
    queue.take().done()
    with patch.object(Lease, "revoke", autospec=True, side_effect=Lease.revoke) as revoke:
        queue.close()
    assert revoke.call_count == 1


def test_a_method_that_is_patched_later_takes_effect(client):
    counter = Counter(client, "count")
    with patch.object(client, "get", return_value=b"7"):
        assert counter.value() == 7


def test_recipes_put_no_client_in_a_reference_cycle(client):
    own = Client(client._endpoints)
    gc.disable()
    try:
        with own, Lock(own, "a"):
            Counter(own, "count").add()
        reference = weakref.ref(own)
        del own
        assert reference() is None
    finally:
        gc.enable()
