"""Durations are seconds or timedeltas; anything else is rejected in one line."""

from datetime import timedelta
from math import inf, nan

import pytest

from tests.wording import facts
from zraft.client.durations import timeout_seconds, to_seconds
from zraft.errors import InvalidRequest


@pytest.mark.parametrize(("value", "seconds"), [(0, 0), (1.5, 1.5), (timedelta(minutes=2), 120), (inf, inf)])
def test_seconds_and_timedeltas_are_accepted(value, seconds):
    assert to_seconds(value, "delay") == seconds


@pytest.mark.parametrize(
    ("value", "text"),
    [
        ("5", "seconds ... timedelta ... not str"),
        (None, "seconds ... timedelta ... not NoneType"),
        (nan, "seconds ... timedelta ... not nan"),
        (timedelta(milliseconds=500), "at least 1 s ... 0.5"),
        pytest.param(10**400, "at most 60 s ... inf", id="huge"),
    ],
)
def test_the_error_names_the_argument(value, text):
    with pytest.raises(InvalidRequest, match="^" + facts(f"ttl ... {text}")):
        to_seconds(value, "ttl", minimum=1, maximum=60)


def test_a_timeout_may_be_none_or_negative():
    assert [timeout_seconds(value) for value in (None, -1, timedelta(seconds=3))] == [None, -1, 3]
