"""A `repr` shows the public class, the endpoints or name, and the address, and nothing else."""

from dataclasses import dataclass

import pytest

import zraft
from zraft import recipes

CLIENTS = [zraft.Client, zraft.AsyncClient]


@dataclass
class Vault:
    content: str = "secret"

    @recipes.command
    def clear(self):
        self.content = ""


def check_repr(instance, expected):
    assert repr(instance) == f"<{expected} at {id(instance):#x}>"


@pytest.mark.parametrize("cls", CLIENTS)
def test_a_client_and_its_namespaces(cls):
    root = cls("127.0.0.1:1,127.0.0.1:2")
    expected = f"{cls.__name__} tcp://127.0.0.1:1,tcp://127.0.0.1:2"
    check_repr(root, expected)
    check_repr(root.namespace("a/").namespace("b\n"), rf"{expected} namespace 'a/b\n'")


@pytest.mark.parametrize("cls", CLIENTS)
@pytest.mark.parametrize("kind", ["Counter", "Election", "Lock", "Party", "Queue", "ReadWriteLock", "Semaphore"])
def test_a_recipe_escapes_its_name(cls, kind):
    name = cls.__name__.replace("Client", kind)
    recipe = getattr(recipes, name)(cls("127.0.0.1:1"), b"a\x1b\xff", *[2] * (kind == "Semaphore"))
    check_repr(recipe, rf"{name} 'a\x1b\\xff'")


def test_objects_in_use_show_no_value_and_no_state(client, node):
    namespace = " namespace 'app/'" if client.namespace_prefix else ""
    check_repr(client, f"Client {node.endpoint}{namespace}")
    queue = recipes.Queue(client, "q")
    job_id = queue.put("secret")
    with queue.take() as job, recipes.Mirror(client, "q/") as mirror, recipes.Lock(client, "l") as lock:
        check_repr(job, f"Item '{job_id}'")
        check_repr(mirror, "Mirror 'q/'")
        check_repr(lock, "Lock 'l'")
        check_repr(lock.acquisition, "Acquisition 'l'")
    with recipes.Replicated(client, "vault", Vault) as vault:
        check_repr(vault, "Replicated 'vault'")
    check_repr(recipes.Election(client, "e").observe(), "Leaders 'e'")


@pytest.mark.parametrize(("cls", "arguments"), [(recipes.AsyncReadWriteLock, ()), (recipes.AsyncReplicated, (Vault,))])
def test_a_subclass_keeps_its_own_name(cls, arguments):
    class Named(cls):
        def __init__(self):
            self._name = "own"
            super().__init__(zraft.AsyncClient("127.0.0.1:1"), "a", *arguments)

    check_repr(recipe := Named(), "Named 'a'")
    assert recipe._name == "own"
