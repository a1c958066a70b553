"""Fixtures shared by the unit tests."""

from contextlib import ExitStack

import pytest
import zmq


@pytest.fixture
def context():
    context = zmq.Context()
    yield context
    context.destroy(linger=0)


@pytest.fixture
def exit_stack(context):
    """Closes what a test has opened, before the context is destroyed."""
    with ExitStack() as stack:
        yield stack
