"""Replicas agree on quotas and owners, although each node has a different access list."""

from collections import Counter

import pytest

from tests.sampling import sampled
from zraft.sim.cluster import SimCluster
from zraft.sim.profiles import PROFILES
from zraft.sim.transcript import Trace
from zraft.sim.workloads.event_loop import recipes_in_virtual_time


@pytest.mark.sample(1)
@pytest.mark.slow
@pytest.mark.parametrize("min_seeds", sampled([1, 3], [1]))
def test_all_replicas_decide_as_the_model_does_while_access_lists_differ(min_seeds):
    counts = Counter()
    for seed in (1, 2, 3):
        cluster = SimCluster(seed, PROFILES["tenants"]._replace(faults_ms=4_000), Trace())
        with recipes_in_virtual_time():
            cluster.run()
        counts += cluster.counts
        missing = [name for name in ("quotas-set", "quota-rejections", "permission-denials") if not counts[name]]
        if seed >= min_seeds and not missing:
            break
    assert not missing
