"""The advice of `health` during a restore, followed in virtual time. `tests/restore_advice.py` has the cases."""

import logging

import pytest

from tests.restore_advice import CASES, NAMES, arrange, follow_health
from tests.sampling import sampled
from tests.wording import mentions
from zraft.client import requests
from zraft.diagnosis import ClusterView, diagnose
from zraft.diagnosis.survivors import recommended_survivor
from zraft.sim.checks.availability import leader_of
from zraft.sim.options import Options
from zraft.sim.shared import Shared
from zraft.sim.site import Site
from zraft.sim.transcript import Trace

pytestmark = pytest.mark.slow

SETTLE_US = 4_000_000


class SimulatedMachines:
    """Three stopped nodes, and a backup with a key that n3 lacks."""

    def __init__(self):
        self.site = Site(Shared(1, Options(spares=0), Trace()))
        self.start(*NAMES)
        self.write("early")
        self.site.advance(500_000)
        self.stop("n3")
        self.write("in the backup")
        self.backup = self.site.read_state(leader_of(self.site.machines.values()).id)
        self.stop(*NAMES)

    def statuses(self):
        statuses = []
        for name in NAMES:
            status = {"node": name, "endpoint": self.site.shared.endpoint_of[name]}
            if self.is_running(name):
                status |= self.site.actor(name, "consensus").status() | self.site.actor(name, "applier").status()
            else:
                status["error"] = f"status: {status['endpoint']} cannot be reached"
            statuses.append(status)
        return statuses

    def health(self):
        self.site.advance(SETTLE_US)
        cluster = ClusterView(self.statuses())
        return [problem._asdict() for problem in diagnose(cluster)], recommended_survivor(cluster)

    def is_running(self, name):
        return self.site.machines[name].process is not None

    def start(self, *names):
        for name in names:
            self.site.machines[name].start()

    def stop(self, *names):
        for name in names:
            self.site.machines[name].crash(power=False)
        self.site.advance(100_000)  # for the frames in flight

    def restore(self, name):
        self.site.restore(name, self.backup)

    def set_aside(self, name):
        self.site.wipe(name)

    def replace(self, name):
        self.site.advance(SETTLE_US)  # until it has heard from the leader
        self.site.call("operator", requests.replace_member(name, None, None))

    def recover(self, name):
        self.site.force_new_cluster(name)

    def write(self, key):
        self.site.call(f"writer of {key}", requests.set_key(key, "1"))

    def has(self, key):
        return self.site.call("reader", requests.get_value(key)) is not None


@pytest.fixture
def machines(caplog):
    caplog.set_level(logging.INFO, "zraft")
    return SimulatedMachines()


@pytest.mark.sample
@pytest.mark.parametrize("case", sampled(CASES, ["RRO", "REE", "ROO", "Reo", "AAE", "AaR", "ARR"]))
def test_the_first_remedy_leads_to_a_cluster_with_the_data_of_the_backup(machines, case, caplog):
    arrange(machines, case)
    assert follow_health(machines, case) == CASES[case]
    machines.write("at the end")
    assert machines.has("in the backup")
    if "A" in case.upper() and "restore n1" not in CASES[case]:
        assert machines.has("after the restore")
    for message in caplog.messages:  # an empty node must not advise only what needs a leader
        assert "members replace" not in message or "during a restore, restore this node too" in message


@pytest.mark.parametrize("case", ["RRO", "REE", "ROE", "ARR"])
def test_every_remedy_is_to_finish_the_restore(machines, case):
    arrange(machines, case)
    problems, survivor = machines.health()
    remedies = {problem["node"]: problem["remedy"] for problem in problems if problem["remedy"]}
    assert survivor is None
    assert list(remedies) == [name for name, state in zip(NAMES, case, strict=True) if state != "R"]
    assert len(remedies) == sum(bool(problem["remedy"]) for problem in problems)
    for name, remedy in remedies.items():
        has_data = case[NAMES.index(name)] != "E"
        assert "restore the same backup" in remedy
        assert mentions(remedy, "to keep any later writes instead ... A restored node waits") == has_data


def test_a_serving_cluster_that_is_older_than_the_backup_is_not_kept(machines):
    """On Kubernetes, a restore begins with the deployment of an empty cluster."""
    for name in NAMES:
        machines.set_aside(name)
    machines.start(*NAMES)
    machines.site.wait("a leader", lambda: leader_of(machines.site.machines.values()))
    machines.site.advance(500_000)
    machines.stop(*NAMES)
    arrange(machines, "ROO")
    assert follow_health(machines, "ROO") == "restore n2, restore n3"
    assert machines.has("in the backup")


def test_a_node_that_sees_only_itself_or_other_backups_refers_to_the_guide(machines):
    machines.restore("n1")
    machines.backup.machine.log_time_ms += 1
    machines.restore("n2")
    machines.restore("n3")
    machines.start(*NAMES)
    machines.site.advance(SETTLE_US)
    for statuses in (machines.statuses(), machines.statuses()[:1]):
        remedies = [problem.remedy for problem in diagnose(ClusterView(statuses)) if problem.node]
        assert remedies == ["if that persists, see 'A restored node waits' in docs/guides/backups.md"] * len(statuses)


def test_a_stopped_member_is_started_if_it_may_complete_a_quorum_with_later_writes(machines):
    """Only n1 was restored, by mistake. The others kept serving until n3 stopped."""
    machines.start(*NAMES)
    machines.write("after the backup")
    machines.stop(*NAMES)
    arrange(machines, "ROo")
    assert follow_health(machines, "ROo") == "start n3, replace n1"
    assert machines.has("after the backup")


def test_a_restored_node_that_is_still_loading_is_not_told_to_restore_again(machines):
    arrange(machines, "AAr")
    machines.site.advance(SETTLE_US)
    loading = {"node": "n3", "endpoint": machines.site.shared.endpoint_of["n3"], "role": "recovering"}
    problems = diagnose(ClusterView([*machines.statuses()[:2], loading]))
    assert [(problem.name, problem.remedy) for problem in problems if problem.node] == [("loading", "")]
