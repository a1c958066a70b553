"""Renamed methods remain available under their released names."""

import pytest

from zraft import AsyncClient, Client


@pytest.mark.parametrize("kind", [Client, AsyncClient])
def test_compact_still_takes_a_snapshot_and_forget_still_compacts_history(kind):
    assert kind.compact is kind.snapshot
    assert kind.forget is kind.compact_history
