"""A `repr` shows the public class, the endpoints or name, and the address, and nothing else."""

import inspect
from dataclasses import dataclass
from typing import get_type_hints
from unittest import mock

import pytest

import zraft
from zraft import recipes

CLIENTS = [zraft.Client, zraft.AsyncClient]
TWINS = [name for name in recipes.__all__ if f"Async{name.removeprefix('Async')}" in recipes.__all__]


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
    check_repr(recipe, f"{name} 'a\\x1b\ufffd'")


def test_objects_in_use_show_no_value_and_no_state(client):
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


@pytest.mark.parametrize("cls", [*CLIENTS, recipes.Acquisition, *(getattr(recipes, name) for name in TWINS)])
def test_a_subclass_before_its_constructor_has_run(cls):
    class Wrapper(cls):
        def __getattr__(self, name):
            return getattr(self.wrapped, name)

    check_repr(object.__new__(Wrapper), "Wrapper")


@pytest.mark.parametrize(("cls", "arguments"), [(recipes.AsyncReadWriteLock, ()), (recipes.AsyncReplicated, (Vault,))])
def test_a_subclass_keeps_its_own_name(cls, arguments):
    class Named(cls):
        def __init__(self):
            self._name = "own"
            super().__init__(zraft.AsyncClient("127.0.0.1:1"), "a", *arguments)

    check_repr(recipe := Named(), "Named 'a'")
    assert recipe._name == "own"


@pytest.mark.parametrize("cls", [zraft.Client, recipes.Lock])
def test_a_test_double_with_other_attributes(cls):
    class Fake(cls):
        def __init__(self):
            self._endpoints = self._name = None

    check_repr(Fake(), "Fake")


def test_a_mixin_keeps_its_repr():
    class Mixin:
        def __repr__(self):
            return "own"

    assert repr(object.__new__(type("Mixed", (recipes.Lock, Mixin), {}))) == "own"


def test_code_that_traces_an_object_can_show_it():
    seen = []

    class Traced(zraft.AsyncClient):
        def __getattribute__(self, name):
            seen.append(repr(self))
            return super().__getattribute__(name)

    def traced(function):
        return lambda *arguments: seen.append(repr(arguments)) or function(*arguments)

    for name, function in inspect.getmembers(Traced, inspect.isfunction):
        setattr(Traced, name, traced(function))
    instance = Traced("127.0.0.1:1")
    check_repr(instance, "Traced tcp://127.0.0.1:1")
    assert zraft.AsyncClient.__repr__(instance) in seen


def test_it_has_a_name_and_a_signature_like_any_method():
    method = zraft.AsyncClient("127.0.0.1:1").__repr__
    assert (method.__name__, str(inspect.signature(method))) == ("__repr__", "()")
    assert inspect.getfullargspec(method).args == ["self"]
    assert get_type_hints(zraft.AsyncClient.__repr__) == {}


def test_it_can_be_mocked_with_autospec():
    with mock.patch.object(zraft.AsyncClient, "__repr__", autospec=True, return_value="mocked"):
        assert repr(zraft.AsyncClient("127.0.0.1:1")) == "mocked"


def test_an_unrelated_class_can_borrow_it():
    check_repr(type("Wrapper", (), {"__repr__": recipes.Lock.__repr__})(), "Wrapper")


def test_a_subclass_can_reuse_it_under_another_name():
    class Printable(recipes.AsyncLock):
        __str__ = recipes.AsyncLock.__repr__

    client = zraft.AsyncClient("127.0.0.1:1")
    assert str(Printable(client, "a")).startswith("<Printable 'a' at ")
    check_repr(recipes.AsyncLock(client, "a"), "AsyncLock 'a'")
