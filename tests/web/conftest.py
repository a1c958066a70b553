"""Fixtures for the web console: clusters, zraft-web processes and browser pages."""

from contextlib import ExitStack, closing

import pytest

from tests.cluster.conftest import (  # noqa: F401 (fixtures and a hook)
    _module_cluster,
    cluster,
    make_cluster,
    pytest_runtest_makereport,
)
from tests.web.browser import EXECUTABLE, chromium, record_errors
from tests.web.console import Console


def pytest_itemcollected(item):
    if "browser" in item.fixturenames:
        item.add_marker("thorough")


@pytest.fixture(scope="module")
def _module_console(_module_cluster):  # noqa: F811
    with Console(_module_cluster.endpoints, f"--credentials={_module_cluster.credentials or ''}") as console:
        yield console


@pytest.fixture
def console(cluster, _module_console):  # noqa: F811
    """A console for `cluster`, shared by the tests of a module."""
    return _module_console


@pytest.fixture
def make_console():
    """Return a function that starts a console for the duration of the test, by default with admin credentials."""
    with ExitStack() as stack:

        def make(target, *options, credentials=None):
            path = credentials or target.credentials or ""
            return stack.enter_context(Console(target.endpoints, f"--credentials={path}", *options))

        yield make


@pytest.fixture(scope="module")
def browser():
    """Headless Chromium. It closes after each module, because its event loop would break later async tests."""
    if EXECUTABLE is None:
        pytest.skip("Chromium is not installed")
    with chromium() as running:
        yield running


@pytest.fixture
def make_page(browser, make_cluster, make_console):  # noqa: F811
    """Return a function that opens a page in a new browser context. Any error on the page fails the test.

    It depends on the fixtures that start servers, so that these stop only after the pages have closed."""
    errors = []
    with ExitStack() as stack:

        def make(**options):
            page = stack.enter_context(closing(browser.new_context(**options))).new_page()
            record_errors(page, errors)
            return page

        yield make
    assert errors == []


@pytest.fixture
def page(make_page):
    return make_page()
