from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from contextvars import Context

import pytest


@pytest.fixture
def on():
    """Call a function in one of three threads, in a context of its own, as FastAPI does."""
    with ExitStack() as stack:
        pools = [stack.enter_context(ThreadPoolExecutor(1)) for _ in range(3)]
        yield lambda thread, *call: pools[thread].submit(Context().run, *call).result(60)
