"""Clients of 0.5.0 and current ones share a queue and a lock through an upgrade, while leaders are killed.

At level 5, current clients claim items and grant leases with new operations, and the others continue as before.
"""

from contextlib import ExitStack

import pytest

from tests.compatibility.contenders import QUEUE, STOP, TIMEOUT_SECONDS, WORKERS
from tests.compatibility.released import CURRENT_CODE, Cluster, interpreter
from zraft.local.cluster import eventually
from zraft.protocol.levels import HIGHEST_LEVEL, LEVEL_4
from zraft.recipes import Queue


def wait_for_progress(programs):
    for program in programs:
        program("contenders.wait_for_progress()")


def crash(cluster, node, programs):
    """Kill a node, let the programs work without it, and restart it with the current version."""
    node.kill()
    wait_for_progress(programs)
    node.code = CURRENT_CODE
    node.start()
    cluster.wait_following(node)


def drain(queue, programs):
    for program in programs:
        program("contenders.stop_producing_and_counting()")
    eventually("the queue is empty", lambda: queue.size() == 0, TIMEOUT_SECONDS)
    for _ in range(WORKERS * len(programs)):
        queue.put(STOP)
    for program in programs:
        program("contenders.join_workers()")


def collect(programs, records):
    return sorted(record for program in programs for record in program(f"contenders.{records}"))


def reported(cluster, field):
    return {status[field] for status in cluster.statuses().values()}


@pytest.mark.repetition  # a further upgrade from an older release
def test_each_job_is_acknowledged_once_and_the_lock_has_one_holder(releases, tmp_path):
    with Cluster(releases["0.5.0"]) as cluster, cluster.client(TIMEOUT_SECONDS) as client, ExitStack() as stack:

        def start_program(code):
            program = stack.enter_context(interpreter(code, cluster))
            arguments = (cluster.endpoints, str(tmp_path / "holder"))
            program(f"(contenders := import_module('contenders').Contenders(*{arguments!r}))")
            return program

        cluster.start()
        programs = [start_program(cluster.code), start_program(CURRENT_CODE)]
        wait_for_progress(programs)
        for name, node in cluster.nodes.items():
            cluster.lead(name)
            crash(cluster, node, programs)
        crash(cluster, cluster.leader(), programs)
        assert reported(cluster, "feature_level") == {LEVEL_4}

        eventually("the upgrade is available", lambda: HIGHEST_LEVEL in reported(cluster, "available_feature_level"))
        leader = cluster.leader()
        assert client.finalize_upgrade() == HIGHEST_LEVEL
        crash(cluster, leader, programs)  # at once, so that the followers may not have applied the new level yet

        # Unlike the running one, this client does not remember that the new operations were rejected.
        programs.append(start_program(CURRENT_CODE))
        for _ in range(3):
            wait_for_progress(programs)
            crash(cluster, cluster.leader(), programs)
        drain(Queue(client, QUEUE), programs)

        expected = [[job, 2 if job.startswith("retried") else 1] for job in collect(programs, "produced")]
        assert collect(programs, "acknowledged") == expected
        numbers_by_token = [number for _, number in collect(programs, "counted")]
        assert numbers_by_token == list(range(1, int(client.get("count")) + 1))
        assert client.range(f"{QUEUE}/claims/") == client.range("lock/") == []
        cluster.wait_converged()
        assert cluster.complaints() == []
