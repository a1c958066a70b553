"""Hundreds of overlapping watches on a real cluster agree with a model that keeps all history."""

import asyncio

import pytest

from tests.cluster.cluster import Cluster
from tests.cluster.restoring import wipe_and_restore
from tests.unit.etcd.watch_model import KEYS, Model, small_limits  # noqa: F401
from zraft import AsyncClient
from zraft.etcd.errors import EtcdError


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.repetition) for seed in (1, 2, 3))])
def test_watches_match_the_model_through_leader_kills_compactions_and_a_restore(seed, tmp_path):
    async def scenario(cluster):
        async with AsyncClient(cluster.endpoints, timeout=30) as client:
            model = Model(client, seed, large_bytes=100_000, huge_keys=4200)
            await model.start()
            await model.steps(30)
            await model.make_huge_revision()
            cluster.run("zraft-cli", "backup", backup)
            for _ in range(2):
                leader = (await asyncio.to_thread(cluster.leader)).name
                await asyncio.gather(model.steps(40), asyncio.to_thread(cluster.kill_node, leader))
                await asyncio.to_thread(cluster.restart_node, leader)
            await model.settle()
            model.reading[0].clear()  # its watches lose their feeds, and need new ones only after the restore
            for _ in range(8):
                await model.write(KEYS)
            wipe_and_restore(cluster, backup)
            while True:
                try:
                    await model.note_cluster()
                    break
                except EtcdError:
                    continue
            await model.steps(40)
            await model.settle()
            model.check()
            assert len(model.watches) > 250 and model.most_members > 30
            await model.close()

    backup = str(tmp_path / "backup")
    with Cluster(tmp_path) as cluster:
        cluster.start()
        asyncio.run(asyncio.wait_for(scenario(cluster), 100))
