"""Splits the cases of an exhaustive test between the default tier and --all."""

import pytest


def sampled(cases, usual):
    """Return `cases` for `parametrize`, with all but those in `usual` marked as thorough."""
    cases = list(cases)
    assert all(case in cases for case in usual)
    return [case if case in usual else _thorough(case) for case in cases]


def _thorough(case):
    return pytest.param(*case if isinstance(case, tuple) else (case,), marks=pytest.mark.thorough)
