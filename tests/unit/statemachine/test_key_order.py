"""KeyOrder changes the internals of SortedList, so it is compared with a plain list."""

from random import Random

import pytest

from zraft.statemachine.key_order import MIN_RUN_KEYS, KeyOrder


@pytest.mark.parametrize("seed", range(10))
def test_runs_and_scattered_keys_keep_the_order_and_the_positions(seed):
    rng, order, expected = Random(seed), KeyOrder(), set()
    order._reset(12)  # small blocks, so that most runs split one
    for _ in range(40):
        stem, count = rng.randbytes(1), rng.choice([1, MIN_RUN_KEYS, 100])
        keys = {rng.choice([stem, stem if seed % 2 else rng.randbytes(1)]) + rng.randbytes(2) for _ in range(count)}
        order.update(keys - expected)
        expected |= keys
        for key in rng.sample(sorted(expected), len(expected) // 10):
            order.remove(key)
            expected.remove(key)
        order._check()
        assert list(order) == sorted(expected)
        assert order.bisect_left(b"\x80") == sum(key < b"\x80" for key in expected)  # builds the positional index
        start = rng.choice([b"", stem, rng.choice(order)])
        end = rng.choice([None, stem, rng.choice(order)])
        within = [key for key in order if start <= key and (end is None or key < end)]
        assert order.first_between(start, end, count) == within[:count]


@pytest.mark.parametrize("stem", [b"a", b"m", b"z"])
def test_a_run_is_not_added_key_by_key(monkeypatch, stem):
    order = KeyOrder(letter + b"%d" % number for letter in (b"b", b"y") for number in range(1_000))
    monkeypatch.setattr(KeyOrder, "add", None)
    order.update(stem + b"%d" % number for number in range(100))
    assert len(order) == 2_100
