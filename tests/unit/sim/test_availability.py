"""Which nodes the simulator's availability invariants count as healthy."""

from zraft.raft import Role
from zraft.sim.availability import raft_of
from zraft.sim.cluster import SimCluster
from zraft.sim.options import Options
from zraft.sim.transcript import Trace


def test_wiped_member_does_not_count_as_healthy():
    """The node is running and connected, but its store ID differs from the one in the leader's configuration."""
    cluster = SimCluster(1, Options(faults=("kill-actor",), fault_interval_ms=10**9, faults_ms=1_000), Trace())
    cluster.run()
    rafts = {name: raft_of(machine) for name, machine in cluster.machines.items()}
    leader = next(name for name, raft in rafts.items() if raft is not None and raft.role is Role.LEADER)
    wiped = next(name for name in cluster.machines if name != leader)
    assert wiped in cluster.availability._healthy_with(leader)
    cluster.invariants.disk_models[wiped].store_id += 1
    assert sorted(cluster.availability._healthy_with(leader)) == sorted(set(cluster.machines) - {wiped})
