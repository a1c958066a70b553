"""Skips the tests that import a package that is not installed, unless bin/test has installed all packages.

A test that needs a package only in a subprocess calls `needs`.
"""

import os
import sys
from importlib import import_module

import pytest

REASON = "Skipped: needs more packages; run bin/test --all, or first pip install -e '.[test]'"


def needs(*modules):
    for module in modules:
        import_module(module)


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(collector):
    report = yield
    return _skip_if_missing(report, getattr(report, "call", None), collector.path)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item, call):
    return _skip_if_missing((yield), call, item.path)


def _skip_if_missing(report, call, path):
    is_strict = os.environ.get("ZRAFT_TEST_ALL_PACKAGES") or os.environ.get("ZRAFT_REQUIRE_ALL")
    if report.failed and call and call.excinfo and not is_strict and _lacks_package(call.excinfo.value):
        report.outcome, report.longrepr = "skipped", (str(path), 0, REASON)
    return report


def _lacks_package(error):
    seen = set()  # the causes can form a cycle
    while error is not None and not isinstance(error, ModuleNotFoundError) and id(error) not in seen:
        seen.add(id(error))
        error = error.__cause__
    package = (error.name or "" if isinstance(error, ModuleNotFoundError) else "").partition(".")[0]
    return package not in ("", "zraft", "tests", "bin", *sys.stdlib_module_names)
