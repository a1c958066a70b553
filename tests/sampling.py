"""Splits the cases of an exhaustive test between the default tier and --all."""

import pytest


def sampled(cases, usual=None, *, every=None):
    """Return `cases` for `parametrize`. All are thorough, except those in `usual` or else one in `every`."""
    cases = list(cases)
    usual = cases[::every] if usual is None else usual
    assert all(case in cases for case in usual)
    return [case if case in usual else _thorough(case) for case in cases]


def _thorough(case):
    return pytest.param(*case if isinstance(case, tuple) else (case,), marks=pytest.mark.thorough)
