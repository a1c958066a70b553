"""The totals of a run's faults read as plain English."""

import pytest

from zraft.chaos.summary import fault_totals
from zraft.node.faults import damage


@pytest.mark.parametrize(
    ("kind", "variants", "line"),
    [
        ("stalls", {"stall applier of": 1, "stall consensus of": 2}, "stalls: consensus 2, applier 1"),
        ("actors", {"applier": 9}, "actor kills: applier 9"),
        ("nodes", {"kill": 3}, "node kills: 3"),
        ("partitions", {"halves": 1, "cut-pair": 1}, "partitions: split cluster 1, cut link 1"),
        ("damage", {"delete meta of running": 1}, "damaged files: meta deleted while running 1"),
        ("disk", {}, "disk faults: none"),
    ],
)
def test_faults_are_totaled_by_kind(kind, variants, line):
    assert list(map(str, fault_totals({kind: variants}))) == [line]


@pytest.mark.parametrize("kind", damage.KINDS)
def test_every_kind_of_damage_is_described(kind):
    (total,) = fault_totals({"damage": {f"{kind} log-end of stopped": 2}})
    assert total.number == 2 and total.variants.startswith("log end ") and total.variants.endswith("ed while stopped 2")
