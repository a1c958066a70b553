"""Runs the tests of operations and recipes twice: with plain clients, and with every client inside a namespace.

In the second run each store begins with foreign keys. A test fails by itself if it sees one, and `key_space` fails it
if it writes outside the namespace. A conftest.py enables this by importing `key_space` and `pytest_generate_tests`.
"""

from fnmatch import fnmatch
from pathlib import Path

import pytest

from tests.unit.client.fake_node import Store
from zraft.client import aio, sync
from zraft.statemachine import store
from zraft.statemachine.machine import StateMachine
from zraft.statemachine.record import make_record

PREFIX = b"app/"
NEIGHBOURS = [b"", b"app", b"app.\xff", b"app0", b"app0/a", b"\xff"]
NAMESAKES = [b"a", b"a/1", b"b", b"j/live/manifest", b"jobs/items/1", b"k", b"n"]  # relative keys of the tests
FOREIGN_KEYS = sorted(NEIGHBOURS + NAMESAKES)

MODULES = (
    "client/test_leases.py",
    "client/test_txn.py",
    "client/test_watch.py",
    "client/test_client_decoding.py",
    "client/test_txn_read_only.py",
    "client/test_client_reads.py",
    "client/test_client_scan.py",
    "client/test_client_transact.py",
    "client/test_client_write_options.py",
    "client/test_*sync_client.py",
    "recipes/*",
)

PLAIN_ONLY = {
    "recipes/test_recipes_real_limits.py::*": "it is slow, and a namespace has the same limits",
    "recipes/test_pickling.py::*": "the patched constructor would add the prefix to an unpickled client twice",
    "*/queue/isolation/*": "its handlers have clients in other processes",
    "*/replicated/runtime/test_checkpoints.py::*": "it is slow, and the same code runs in virtual time",
    "*/replicated/test_replicated_threads.py::test_a_program_that_ends_*": "its client is in another process",
    "*/replicated/store/test_transfer.py::*": "only zraft-cli dumps and loads objects, and it has no namespace",
}
"""The tests that do not run in a namespace, as patterns of `FILE::TEST`, and why."""

WHOLE_CLUSTER = ("leases", "compact_history", "transfer_leadership", "inject_fault", "snapshot", "read_snapshot")
"""What tests use to inspect or disturb the cluster. A real namespace rejects it."""


def pytest_generate_tests(metafunc):
    path = metafunc.definition.path.relative_to(Path(__file__).parents[1]).as_posix()
    is_selected = any(fnmatch(path, pattern) for pattern in MODULES)
    is_excluded = any(fnmatch(f"{path}::{metafunc.definition.name}", pattern) for pattern in PLAIN_ONLY)
    # A wrapped test runs in virtual time, and gets its node from the wrapper.
    has_client = {"client", "node"} & set(metafunc.fixturenames) or hasattr(metafunc.function, "__wrapped__")
    if is_selected and has_client and not is_excluded:
        is_costly = path.startswith("recipes/") or metafunc.definition.get_closest_marker("slow")
        tier = pytest.mark.thorough if is_costly else pytest.mark.slow
        metafunc.parametrize("key_space", ["plain", pytest.param("namespace", marks=tier)], indirect=True)


@pytest.fixture(autouse=True)
def key_space(request):
    escaped = []
    with pytest.MonkeyPatch.context() as patch:  # not `monkeypatch`, which a test may undo
        if getattr(request, "param", "plain") == "namespace":
            for kind, namespace in ((sync.Client, sync._Namespace), (aio.AsyncClient, aio._Namespace)):
                patch.setattr(kind, "__init__", _as_namespace(kind, namespace))
            patch.setattr(StateMachine, "__init__", _with_foreign_keys(StateMachine.__init__))
            patch.setattr(store.Store, "_commit", _reporting(escaped, store.Store._commit))
        if hasattr(request, "param"):
            for value in request.node.callspec.params.values():
                if isinstance(value, Store):  # both runs get the same object
                    value.__init__(value.cluster_id)
        yield
    assert escaped == [], "these keys are outside the namespace"


def _as_namespace(kind, namespace):
    """Return a constructor that turns the new client into a namespace of a hidden twin."""
    construct = kind.__init__

    def __init__(self, *arguments, **options):
        twin = object.__new__(type(self))
        twin.__dict__ = self.__dict__  # tests inspect and replace the internals of their client
        construct(twin, *arguments, **options)
        forwarded = {name: getattr(twin, name) for name in ("close", *WHOLE_CLUSTER)}
        self.__class__ = type(type(self).__name__, (namespace, type(self)), forwarded)
        namespace.__init__(self, twin, PREFIX)

    return __init__


def _with_foreign_keys(construct):
    def __init__(self, *arguments, **options):
        construct(self, *arguments, **options)
        # Loaded as from a snapshot, because writes would shift the revisions that tests expect.
        self._store.load(FOREIGN_KEYS, [make_record(key, b"foreign", 1, 1, 1) for key in FOREIGN_KEYS], 0)

    return __init__


def _reporting(escaped, commit):
    def _commit(self, writes, runs):
        escaped.extend(key for key in writes.records if not key.startswith(PREFIX))
        commit(self, writes, runs)

    return _commit
