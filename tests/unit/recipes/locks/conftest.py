import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from contextvars import Context

import pytest

from zraft.recipes.locks.tickets import Tickets


@pytest.fixture
def on():
    """Call a function in one of three threads, in a context of its own, as FastAPI does."""
    with ExitStack() as stack:
        pools = [stack.enter_context(ThreadPoolExecutor(1)) for _ in range(3)]
        yield lambda thread, *call: pools[thread].submit(Context().run, *call).result(60)


@pytest.fixture(autouse=True)
def lists_are_never_searched_in_place(monkeypatch):
    """A search in place skips an item if another thread removes an earlier one, which is too rare to provoke."""
    searches = set()

    def noting(method):
        def noted(*arguments):
            frame = sys._getframe(1)
            searches.add(f"{frame.f_code.co_filename}:{frame.f_lineno}")
            return getattr(list, method)(*arguments)

        return noted

    class SharedList(list):
        __iter__, __reversed__, __contains__ = noting("__iter__"), noting("__reversed__"), noting("__contains__")

    def set_attribute(tickets, name, value):
        object.__setattr__(tickets, name, SharedList(value) if isinstance(value, list) else value)

    monkeypatch.setattr(Tickets, "__setattr__", set_attribute)
    yield
    assert not searches
