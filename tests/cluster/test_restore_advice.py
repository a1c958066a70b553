"""The advice of `health` during a restore, followed on real nodes. `tests/restore_advice.py` has the cases."""

import json
from pathlib import Path

import pytest

from tests.restore_advice import CASES, NAMES, arrange, follow_health
from tests.sampling import sampled
from tests.unit.cli.programs import run_cli
from zraft import Client
from zraft.local.cluster import eventually
from zraft.testing import Cluster

TRANSIENT = {"loading", "joining", "behind", "cut_off", "stalled"}
MACHINE_LOAD = {"disk_slow", "cpu_starved", "disk_space_low"}


class RealMachines:
    """Three stopped nodes, and a backup with a key that n3 lacks."""

    def __init__(self, cluster, backup):
        self.cluster, self.backup = cluster, backup
        cluster.start()
        self.write("early")
        cluster.wait_converged()
        self.stop("n3")
        self.write("in the backup")
        self.cli("n1", "backup", backup)
        self.write("after the backup")
        self.stop(*NAMES)

    def cli(self, name, *arguments):
        result = run_cli("-c", self.cluster.nodes[name].config_path, "--timeout", 40, *arguments)
        assert result.exit_code == 0, result.output
        return result.stdout

    def health(self):
        def settled():
            result = run_cli("-c", self.cluster.nodes["n1"].config_path, "--timeout", 1, "-o", "json", "health")
            verdict = json.loads(result.stdout)
            problems = [problem for problem in verdict["problems"] if problem["name"] not in MACHINE_LOAD]
            for problem in problems:
                is_starting = problem["name"] == "unreachable" and self.is_running(problem["node"])
                if is_starting or problem["name"] in TRANSIENT or problem["remedy"].startswith("if that persists"):
                    return None
            is_electing = problems and not any(problem["remedy"] for problem in problems)
            return None if is_electing else (problems, verdict["best_survivor"])

        return eventually("the nodes settle", settled, 60)

    def is_running(self, name):
        return self.cluster.nodes[name] in self.cluster.running

    def start(self, *names):
        for name in names:
            self.cluster.nodes[name].start()
        eventually("they respond", lambda: all("term" in each for each in self.cluster.statuses(names).values()))

    def stop(self, *names):
        for name in names:
            self.cluster.nodes[name].kill()

    def restore(self, name):
        self.stop(name)
        self.cli(name, "restore", "--replace", self.backup)

    def set_aside(self, name):
        self.stop(name)
        self.cli(name, "set-aside")

    def replace(self, name):
        eventually("it has heard from the leader", lambda: self.cluster.statuses([name])[name]["role"] == "joining")
        self.cli(name, "members", "replace", name)

    def recover(self, name):
        self.cli(name, "--timeout", 1, "recover", "--yes")

    def client(self):
        return Client([node.endpoint for node in self.cluster.running], timeout=40)

    def write(self, key):
        with self.client() as client:
            client.set(key, "1")

    def has(self, key):
        with self.client() as client:
            return client.get(key) is not None


@pytest.fixture
def machines(tmp_path):
    with Cluster() as cluster:
        yield RealMachines(cluster, tmp_path / "cluster.backup")


@pytest.mark.sample(2)
@pytest.mark.parametrize("case", sampled(["RRO", "REE", "ROO", "Reo", "AAE", "AaR"], ["RRO", "REE"]))
def test_the_first_remedy_leads_to_a_cluster_with_the_data_of_the_backup(machines, case):
    arrange(machines, case)
    assert follow_health(machines, case) == CASES[case]
    assert machines.has("in the backup")
    assert machines.has("after the backup") == (case == "ROO")
    assert machines.has("after the restore") == ("A" in case)


def test_a_mistaken_restore_can_be_undone_even_after_it_has_finished(machines, tmp_path):
    arrange(machines, "RRO")
    follow_health(machines, "RRO")
    assert not machines.has("after the backup")

    machines.stop(*NAMES)
    files = {name: tmp_path / f"{name}.backup" for name in NAMES}
    for name, file in files.items():
        machines.cli(name, "salvage", Path(machines.cluster.nodes[name].config["data_dir"], "before-restore-1"), file)
    verdict = machines.cli("n1", "inspect", *files.values()).splitlines()[-1]
    machines.backup = next(file for file in files.values() if str(file) in verdict)
    arrange(machines, "RRR")
    assert machines.has("after the backup")
