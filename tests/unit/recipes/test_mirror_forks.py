"""After any fork, a mirror has exactly one updater."""

import os
import threading
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

import zraft
from tests.patience import PATIENT_SECONDS
from tests.unit.client.forking import in_forked_child
from tests.unit.eventually import eventually
from zraft.recipes import Mirror, mirror

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def _patient_reloads(monkeypatch):
    monkeypatch.setattr(mirror, "RELOAD_SECONDS", PATIENT_SECONDS)


@pytest.fixture
def become(monkeypatch):
    """Change the process ID. No hook runs, and all threads survive, as greenlets do in a fork."""
    return lambda pid: monkeypatch.setattr(mirror, "os", SimpleNamespace(getpid=lambda: pid))


def updaters():
    return [each for each in threading.enumerate() if each.name == "zraft-mirror"]


def hold_next_load(monkeypatch):
    read_all, entered, may_return = mirror._read_all, threading.Event(), threading.Event()

    async def held(*arguments):
        monkeypatch.setattr(mirror, "_read_all", read_all)
        result = await read_all(*arguments)
        entered.set()
        may_return.wait(PATIENT_SECONDS)
        return result

    monkeypatch.setattr(mirror, "_read_all", held)
    return entered, may_return


USES = {
    "lookup": lambda config, revision: config["c/a"] == b"1",
    "len": lambda config, revision: len(config) == 1,
    "snapshot": lambda config, revision: config.snapshot() == {b"c/a": b"1"},
    "revision": lambda config, revision: config.revision >= revision,
    "error": lambda config, revision: config.error is None,
    "wait_for": lambda config, revision: config.wait_for(revision, 0),
}


@pytest.mark.parametrize("use", USES)
def test_without_hooks_the_first_uses_see_current_values(client, use):
    def child():
        revision = client.set("c/a", "1")
        with ThreadPoolExecutor(4) as pool:
            assert all(pool.map(USES[use], [config] * 4, [revision] * 4))
        assert len(updaters()) == 1
        assert config.wait_for(client.set("c/a", "2"), PATIENT_SECONDS)

    with Mirror(client, "c/") as config:
        del mirror._open_mirrors[id(config)]  # hides it from the hook
        in_forked_child(child)


@pytest.mark.parametrize("has_hooks", [False, True])
def test_a_slow_reload_is_an_error_only_without_hooks(client, become, monkeypatch, has_hooks):
    monkeypatch.setattr(mirror, "RELOAD_SECONDS", 0.05)
    client.set("c/a", "old")
    with Mirror(client, "c/") as config:
        _, may_return = hold_next_load(monkeypatch)
        become(-1)
        if has_hooks:
            mirror._after_fork()
        assert config.error is None if has_hooks else type(config.error) is zraft.Unavailable
        client.set("c/a", "new")
        eventually(lambda: len(updaters()) == 1)
        assert config["c/a"] == b"old"
        may_return.set()
        eventually(lambda: config.error is None and config["c/a"] == b"new")


def test_a_surviving_updater_ends_even_if_a_process_id_is_reused(client, become):
    calls = []
    with Mirror(client, "c/", on_change=calls.extend) as config:
        for pid in (-1, os.getpid()):
            [old] = updaters()
            become(pid)
            mirror._after_fork(), mirror._after_fork()
            assert config.wait_for(client.set("c/a", str(pid)), PATIENT_SECONDS)
            old.join(PATIENT_SECONDS)
            assert (old.is_alive(), len(updaters()), config.error) == (False, 1, None)
    assert [each.text for each in calls] == ["-1", str(os.getpid())]


@pytest.mark.parametrize("place", ["load", "on_change"])
def test_a_surviving_updater_does_not_apply_what_it_has_read(client, become, monkeypatch, place):
    entered, may_return = threading.Event(), threading.Event()

    def on_change(changes):
        if not entered.is_set():
            entered.set()
            may_return.wait(PATIENT_SECONDS)

    with Mirror(client, "c/", on_change=on_change) as config:
        if place == "load":
            entered, may_return = hold_next_load(monkeypatch)
            become(-1)
            mirror._after_fork()
        else:
            client.set("c/a", "old")
        assert entered.wait(PATIENT_SECONDS)
        revision = client.set("c/a", "new")
        become(-2)
        assert config["c/a"] == b"new"
        may_return.set()
        eventually(lambda: len(updaters()) == 1)
        assert (config["c/a"], config.revision, config.error) == (b"new", revision, None)


def test_closing_neither_awaits_the_parents_thread_nor_starts_one(client, become):
    with Mirror(client, "c/") as config:
        config._thread = inherited = Mock()
        become(-1)
    assert (len(config), config._thread, inherited.join.called) == (0, inherited, False)
    eventually(lambda: not updaters())


def test_a_child_that_cannot_start_a_thread_reports_stale_values(client, become, monkeypatch):
    monkeypatch.setattr(mirror, "RELOAD_SECONDS", 0)
    with Mirror(client, "c/") as config, monkeypatch.context() as patch:
        patch.setattr(threading.Thread, "start", Mock(side_effect=RuntimeError))
        become(-1)
        assert (len(config), type(config.error)) == (0, zraft.Unavailable)
    client.close()
    eventually(lambda: not updaters())


def test_an_updater_that_threading_has_forgotten_does_not_return_into_it(client, monkeypatch):
    after_fork = Mock(current_thread=threading.current_thread, enumerate=list)
    with Mirror(client, "c/"):
        monkeypatch.setattr(mirror, "threading", after_fork)
    after_fork.Event().wait.assert_called_once_with()
