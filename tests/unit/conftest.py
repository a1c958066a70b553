"""Fixtures shared by the unit tests."""

from contextlib import ExitStack

import pytest
import zmq

from tests.sampling import sample_examples


def pytest_configure(config):
    if "not thorough" in config.getoption("markexpr"):
        sample_examples()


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
