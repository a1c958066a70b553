"""Recipes accept a client or an instance of a subclass, reject wrappers, and do not keep a client alive."""

import gc
import weakref
from unittest.mock import MagicMock

import pytest

from zraft import Client
from zraft.recipes import AsyncLock, Counter, Lock, Queue


class Wrapper:
    def __init__(self, target):
        self.target = target

    def __getattr__(self, name):
        return getattr(self.target, name)


@pytest.mark.parametrize("recipe", [AsyncLock, Counter, Lock, Queue])
def test_a_wrapper_of_a_client_is_rejected(client, recipe):
    with pytest.raises(TypeError, match=rf"^{recipe.__name__} requires a zraft\.(\w+), not Wrapper: .* spec=\1$"):
        recipe(Wrapper(client), "a")


def test_a_queue_accepts_the_mock_that_the_error_recommends():
    client = MagicMock(spec=Client)
    job_id = Queue(client, "jobs").put("job")
    client.set.assert_called_once_with(f"jobs/items/{job_id}".encode(), b"job")


def test_a_recipe_calls_the_methods_of_a_subclass(node):
    class Constant(Client):
        def get(self, key):
            return b"7"

    with Constant(node.endpoint) as client:
        assert Counter(client, "count").value() == 7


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
