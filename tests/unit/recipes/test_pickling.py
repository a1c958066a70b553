"""Whether a recipe can be pickled depends on its class, and not on what the client is doing."""

import copy
import pickle
from dataclasses import dataclass

import pytest

import zraft
from tests.unit.eventually import eventually
from zraft import recipes
from zraft.recipes import Counter, Election, Lock, Party, Queue, ReadWriteLock, Semaphore


@dataclass
class Tally:
    total: int = 0

    @recipes.command
    def add(self) -> None:
        self.total += 1


@pytest.fixture
def sent(client):
    """Pickles and unpickles a recipe, while the client holds another lock."""
    clients = []

    def send(recipe):
        new_client, new_recipe = pickle.loads(pickle.dumps((client, recipe)))
        clients.append(new_client)
        return new_recipe

    with Lock(client, "unrelated"):
        yield send
    for each in clients:
        each.close()


@pytest.mark.parametrize("create", [Lock, lambda client, name: Semaphore(client, name, 1)])
def test_the_copy_of_a_held_lock_is_another_contender(client, sent, create):
    with create(client, "name") as lock:
        received = sent(lock)
        assert (received.token, received.acquire(0)) == (0, False)
        with pytest.raises(zraft.InvalidRequest, match="not held"):
            client.set("k", "v", fence=received)
    assert received.acquire(0)


def test_elections_read_write_locks_and_counters_work_after_pickling(client, sent):
    election = Election(client, "leader")
    election.campaign("first")
    assert not sent(election).campaign("second", 0)
    assert sent(ReadWriteLock(client, "catalog")).reader().acquire(0)
    assert sent(Counter(client, "count")).add() == 1


@pytest.mark.slow
def test_a_party_that_has_rejoined_can_be_pickled(client, sent):
    party = Party(client, "workers")
    party.join("first")
    client.delete(party.key)
    eventually(party.members)
    sent(party).join("second")
    assert [member.value for member in party.members()] == [b"first", b"second"]


@pytest.mark.parametrize(("name", "arguments"), [("Queue", ()), ("Mirror", ()), ("Replicated", (Tally,))])
def test_the_other_recipes_say_to_pass_the_client(client, name, arguments):
    blocking = getattr(recipes, name)(client, "name", *arguments)
    asynchronous = getattr(recipes, f"Async{name}")(zraft.AsyncClient(), "name", *arguments)
    for recipe in (blocking, asynchronous):
        with pytest.raises(TypeError, match=f"{type(recipe).__name__}: pass the client"):
            pickle.dumps(recipe)
    blocking.close()


def test_a_queue_can_still_be_copied(client):
    assert copy.copy(Queue(client, "jobs")).size() == 0


def test_a_queue_can_still_be_deep_copied(client):
    new_client, queue = copy.deepcopy((client, Queue(client, "jobs")))  # as `dataclasses.asdict` does
    with new_client:
        assert queue.size() == 0


def test_an_acquisition_says_to_pass_the_client(client):
    with Lock(client, "name") as lock, pytest.raises(TypeError, match="Acquisition: pass the client"):
        pickle.dumps(lock.acquisition)
