"""How `zraft-cli object` shows stored values without their class."""

import json
from datetime import date
from decimal import Decimal

import pytest

from zraft.recipes.replicated.store.inspection import _as_json


@pytest.mark.parametrize(
    ("value", "shown"),
    [
        ((None, True, 1.5, "a"), [None, True, 1.5, "a"]),
        ([float("nan"), float("-inf"), Decimal("1.10"), date(2026, 1, 2)], ["nan", "-inf", "1.10", "2026-01-02"]),
        ({2, 1}, [1, 2]),
        ({(1, 2): b"\xff"}, {"[1, 2]": {"base64": "/w=="}}),
        ([1 << 1024], ["0x1" + "0" * 256]),
        ({1: "a", "1": "b"}, [[1, "a"], ["1", "b"]]),
    ],
)
def test_every_value_becomes_valid_json(value, shown):
    assert json.loads(json.dumps(_as_json(value), allow_nan=False)) == shown
