"""Splits the cases of an exhaustive test into usual ones, thorough ones and repetitions."""

import pytest

ALL_EXAMPLES = 100
"""Hypothesis's default number of examples."""
USUAL_EXAMPLES = 20


def sampled(cases, usual=None, *, every=None):
    """Return `cases` for `parametrize`. All are thorough, except those in `usual` or else one in `every`."""
    cases = list(cases)
    usual = cases[::every] if usual is None else usual
    assert all(case in cases for case in usual)
    return [case if case in usual else _marked(case, pytest.mark.thorough) for case in cases]


def repetitions(cases):
    """Return `cases` for `parametrize`, to be run only with --long."""
    return [_marked(case, pytest.mark.repetition) for case in cases]


def examples(count):
    """Return `count` for Hypothesis's `max_examples`, reduced like its default if the thorough tests are excluded."""
    from hypothesis import settings  # most users of this module run without it

    return count * settings().max_examples // ALL_EXAMPLES


def configure_hypothesis(is_thorough):
    """Use the same examples in every run, and do not fail just because the machine is busy."""
    from hypothesis import HealthCheck, settings

    settings.register_profile(
        "zraft",
        max_examples=ALL_EXAMPLES if is_thorough else USUAL_EXAMPLES,
        deadline=None,
        derandomize=True,
        suppress_health_check=[HealthCheck.too_slow],
    )
    settings.load_profile("zraft")


def _marked(case, mark):
    return pytest.param(*case if isinstance(case, tuple) else (case,), marks=mark)
