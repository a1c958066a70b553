"""The steps of the guided tour on real clusters, without a browser."""

import asyncio
import shutil
import signal

import pytest

from zraft import AsyncClient
from zraft.local.cluster import eventually
from zraft.web import tour_experiment, tour_steps
from zraft.web.tour_experiment import Experiment, StepFailed
from zraft.web.tour_steps import STEPS

BY_ID = {step.id: step for step in STEPS}


@pytest.fixture(autouse=True)
def _no_display_pause(monkeypatch):
    monkeypatch.setattr(tour_experiment, "DISPLAY_SECONDS", 0)
    monkeypatch.setattr(tour_steps, "IDLE_SECONDS", 0)


def faults(cluster):
    return [status["faults"] for status in cluster.statuses().values() if status["faults"]]


def run(cluster, *steps):
    async def main():
        async with AsyncClient(cluster.endpoints, 15, cluster.credentials) as client:
            for step in steps:
                await step.run(Experiment(client, print, asyncio.Event(), asyncio.Lock()))
                assert faults(cluster) == []

    asyncio.run(main())


@pytest.mark.sample(1)
@pytest.mark.thorough
@pytest.mark.parametrize("size", [3, 5])
def test_the_tour_runs_twice(make_cluster, size):
    cluster = make_cluster(size)
    run(cluster, *STEPS, *STEPS)
    cluster.wait_converged()
    with cluster.client(15) as client:
        entries = client.range("")
    assert {entry.value for entry in entries} == {b"Written by the guided tour."}
    assert all(entry.lease and entry.key.startswith(b"zraft-tour/") for entry in entries)


def test_the_snapshot_step_compacts_the_log_each_time_and_spares_the_history(make_cluster):
    cluster = make_cluster(1, snapshot={"entries": 10_000, "keep": 5_000})
    for _ in range(2):
        before = cluster.statuses()["n1"]
        run(cluster, BY_ID["snapshot"])
        after = cluster.statuses()["n1"]
        assert after["compacted_index"] > before["compacted_index"]
        assert after["revision"] - before["revision"] == 2


@pytest.mark.long
def test_the_snapshot_step_adapts_to_the_retention_or_says_why_it_cannot(make_cluster, monkeypatch):
    monkeypatch.setattr(tour_steps, "FILL_COMMANDS", 500)
    run(make_cluster(1, snapshot={"keep": 800}), BY_ID["snapshot"])
    with pytest.raises(StepFailed, match=r"snapshot\.keep"):
        run(make_cluster(1, snapshot={"keep": 2_000}), BY_ID["snapshot"])


def test_existing_keys_are_never_overwritten(cluster, monkeypatch):
    monkeypatch.setattr(tour_experiment, "_scratch_key", iter(["zraft-tour/taken", "zraft-tour/free"]).__next__)
    with cluster.client(15) as client:
        client.set("zraft-tour/taken", "mine")
        run(cluster, BY_ID["write"])
        assert client.get_many(["zraft-tour/taken", "zraft-tour/free"]) == [b"mine", b"Written by the guided tour."]


@pytest.mark.sample(2)
@pytest.mark.parametrize("step", ["kill", "election", "minority", "repair"])
def test_a_step_fails_if_its_fault_has_no_effect(cluster, monkeypatch, step):
    monkeypatch.setattr(AsyncClient, "inject_fault", lambda *args, **options: asyncio.sleep(0))
    monkeypatch.setattr(tour_experiment, "WAIT_SECONDS", 0.6)
    with pytest.raises(StepFailed):
        run(cluster, BY_ID[step])


def test_stopping_the_console_heals_the_running_step(cluster, make_console):
    console = make_console(cluster)
    console.post("/api/tour/repair")
    eventually("the partition", lambda: faults(cluster))
    assert "still running" in console.request("POST", "/api/tour/write").json["error"]
    console.process.send_signal(signal.SIGINT)
    console.process.wait(30)
    assert faults(cluster) == []


def test_a_partition_expires_if_the_console_never_heals_it(cluster, monkeypatch):
    monkeypatch.setattr(tour_experiment, "PARTITION_MS", 500)

    async def isolate(experiment):
        async with experiment.partition([await experiment.settled()]):
            eventually("the expiry", lambda: not faults(cluster))
            _, revision = await experiment.write()
            await experiment.applied(revision)

    run(cluster, BY_ID["election"]._replace(run=isolate))


def test_faults_of_the_user_block_the_tour_and_remain(cluster, console):
    cluster.slow_disk("n1", 1, 1)
    assert "Heal the active faults" in console.request("POST", "/api/tour/election").json["error"]
    assert faults(cluster)


def test_a_node_without_its_data_is_named(make_cluster, make_console, monkeypatch):
    cluster = make_cluster(3)
    cluster.wait_converged()
    node = cluster.followers()[0]
    cluster.kill_node(node)
    shutil.rmtree(node.config["data_dir"])
    cluster.restart_node(node)
    console, cause = make_console(cluster), f"{node.name} is running without its data"
    eventually("the obstacle", lambda: cause in (console.get("/api/tour")["steps"][0]["unavailable"] or ""))
    monkeypatch.setattr(tour_experiment, "WAIT_SECONDS", 0)
    with pytest.raises(StepFailed, match=cause):
        run(cluster, BY_ID["write"])


@pytest.mark.parametrize(("chaos", "reason"), [(False, "chaos: true"), (True, "at least 3 voting nodes")])
def test_unavailable_steps_say_why(make_cluster, make_console, chaos, reason):
    console = make_console(make_cluster(1, chaos=chaos))
    assert reason in console.request("POST", "/api/tour/election").json["error"]
    assert console.get("/api/tour")["steps"][0]["unavailable"] is None
