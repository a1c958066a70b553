"""Quantiles of a histogram are within 1 % of the exact ones. Sums and differences are exact."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from zraft.node.profiling.histogram import Histogram, middle_us

durations = st.lists(st.integers(0, 10**8), min_size=1, max_size=200)
SHARES = (0.0, 0.5, 0.9, 0.99, 0.999, 1.0)


def histogram_of(values):
    histogram = Histogram()
    for value in values:
        histogram.record(value)
    return histogram


def figures(histogram):
    return histogram.counts, histogram.count, histogram.total_us, histogram.max_us


@given(st.integers(0, 10**10))
def test_a_bucket_is_within_one_per_cent(value):
    (bucket,), (after,) = (histogram_of([each]).counts for each in (value, value + 1))
    assert abs(middle_us(bucket) - value) <= value / 100
    assert bucket <= after <= bucket + 1


@pytest.mark.slow
@given(durations)
def test_quantiles_are_within_one_percent(values):
    histogram = histogram_of(values)
    ordered = sorted(values)
    for share in SHARES:
        exact = next(value for rank, value in enumerate(ordered, 1) if rank >= share * len(values))
        assert abs(histogram.quantile_us(share) - exact) <= exact / 100
    assert histogram.quantile_us(1.0) <= histogram.max_us == max(values)


@pytest.mark.slow
@given(durations, durations)
def test_adding_subtracting_and_serializing_are_exact(one, other):
    both = histogram_of(one)
    both.add(histogram_of(other))
    assert figures(both) == figures(histogram_of(one + other))
    rest = both.since(histogram_of(one))
    assert figures(rest)[:3] == figures(histogram_of(other))[:3]
    assert figures(Histogram.from_json(json.loads(json.dumps(both.as_json())))) == figures(both)


def test_an_empty_histogram_reports_zero():
    assert (Histogram().quantile_us(0.99), Histogram().mean_us()) == (0, 0.0)
