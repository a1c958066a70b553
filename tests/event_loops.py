"""Runs the asynchronous tests on asyncio's own event loop and on uvloop: some with `bin/test --all`, all with `--long`.

That covers the `async def` tests, and the unit tests that start a loop themselves. Tests in virtual time have no real
loop. Cluster tests that start one mostly use it to generate load, and take too long to repeat.

`bin/test -k uvloop` runs only the repetitions.
"""

import asyncio
import inspect
from pathlib import Path

import pytest

UNIT_TESTS = Path(__file__).parent / "unit"
ASYNCIO_ONLY = {"test_node_resources.py", "test_gateway_random_requests.py"}
"""Heavy tests, for which the loop of the clients makes no difference."""


def pytest_generate_tests(metafunc):
    if metafunc.definition.path.name in ASYNCIO_ONLY:
        return
    test = metafunc.function
    if inspect.iscoroutinefunction(test) or (UNIT_TESTS in metafunc.definition.path.parents and _starts_loop(test)):
        loops = ["asyncio", pytest.param("uvloop", marks=pytest.mark.thorough)]
        metafunc.parametrize("loop_kind", loops, indirect=True)


def _starts_loop(test):
    """Return whether a test, or a global function that it names, starts an event loop."""
    named = map(test.__globals__.get, test.__code__.co_names)
    for function in (test, *filter(inspect.isfunction, named)):
        names = function.__code__.co_names
        if "asyncio" in names and ("run" in names or "new_event_loop" in names):
            return True
    return False


@pytest.fixture(autouse=True)
def loop_kind(request):
    """Select the loop that `asyncio.run` creates. The tests call it themselves, without `loop_factory`."""
    kind = getattr(request, "param", "asyncio")
    with pytest.MonkeyPatch.context() as patch:  # not `monkeypatch`, which a test may undo
        if kind == "uvloop":
            import uvloop

            for module in (asyncio, asyncio.events):
                patch.setattr(module, "new_event_loop", uvloop.new_event_loop)
        yield kind
