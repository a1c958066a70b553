"""Steps that several tests of the lock `a` take."""

from tests.unit.eventually import eventually


def dependency(lock):
    with lock:
        yield lock.acquisition


def keys(client):
    return {entry.key for entry in client.range("a/")}


def lose(client, holder):
    client.delete(holder.key)
    eventually(lambda: holder.lost)
