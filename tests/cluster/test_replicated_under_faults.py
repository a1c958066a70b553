"""Five processes share a replicated object while they, actors and nodes are killed, and the class is upgraded."""

import asyncio
import json
import signal
import subprocess
import sys
import time
from collections import Counter
from contextlib import closing, suppress
from random import Random

import pytest

from tests.cluster import journal_replica
from tests.cluster.cluster import eventually
from tests.cluster.faults import LONG_SECONDS, all_faults
from tests.cluster.journal_replica import IN_CHECKPOINT, NAME, OUTDATED, UPGRADE, Journal, JournalV2, chained
from zraft import AsyncClient, OutcomeUnknown, Unavailable
from zraft.recipes import AsyncReplicated, Replicated, ResultLost

PROCESSES = 5
KILL_SECONDS = 4.0


class Replicas:
    """The processes. One that exits is replaced by one with the current `version` of the class."""

    def __init__(self, cluster, folder):
        self.version = 1
        self.running = {}
        self.exits = Counter()
        self._environment = cluster.environment
        self._folder = folder

    def replace_exited(self):
        for name, process in list(self.running.items()):
            if (status := process.poll()) is not None:
                is_outdated = status == OUTDATED and process.args[-1] == "1"
                assert is_outdated or status in (-signal.SIGKILL, IN_CHECKPOINT), f"{name} exited with {status}"
                self.exits[status] += 1
                del self.running[name]
        while len(self.running) < PROCESSES:
            name = f"p{self.exits.total() + len(self.running)}"
            command = [sys.executable, journal_replica.__file__, name, str(self.version)]
            with (self._folder / f"{name}.jsonl").open("w") as output:
                self.running[name] = subprocess.Popen(command, stdout=output, env=self._environment)

    def calls(self, name="*"):
        texts = [path.read_text() for path in self._folder.glob(f"{name}.jsonl")]
        return [json.loads(line) for text in texts for line in text.split("\n")[:-1]]

    def are_served(self, since):
        self.replace_exited()
        return all(any("summary" in c and c["began"] > since for c in self.calls(name)) for name in self.running)

    def close(self):
        for process in self.running.values():
            process.kill()
            process.wait()


async def upgrade(cluster, replicas, seconds):
    """Deploy version 2 and upgrade soon afterwards, while some processes still run version 1."""
    await asyncio.sleep(seconds / 2 - KILL_SECONDS)
    replicas.version = 2
    await asyncio.sleep(KILL_SECONDS)
    async with AsyncClient(cluster.endpoints) as client:
        while True:
            with suppress(Unavailable, OutcomeUnknown, ResultLost):
                async with AsyncReplicated(client, NAME, JournalV2, previous=Journal) as journal:
                    return await journal.upgrade()


async def disturb(cluster, replicas, seed, seconds):
    rng = Random(seed)
    async with all_faults(cluster, seed, seconds) as injector:
        upgrading = asyncio.create_task(upgrade(cluster, replicas, seconds))
        for _ in range(int(seconds / KILL_SECONDS)):
            rng.choice(list(replicas.running.values())).kill()
            for _ in range(20):
                await asyncio.sleep(KILL_SECONDS / 20)
                replicas.replace_exited()
        assert injector.injected
    await upgrading


def check_against_replay(calls, tokens):
    positions = {token: position for position, token in enumerate(tokens, 1)}
    assert len(positions) == len(tokens), "a command was applied twice"
    checksums = [0]
    for token, position in positions.items():
        checksums.append(chained(checksums[-1], token, 1 if position < positions[UPGRADE] else 2))
    for call in calls:
        if call["token"] and call["outcome"] != "unknown":
            assert (call["token"] in positions) == (call["outcome"] == "committed"), call
        if "summary" in call:
            position = positions[call["token"]] if call["token"] else call["summary"][0]
            assert call["summary"] == [position, checksums[position]], call


def check_real_time_order(calls):
    answered = [call for call in calls if "summary" in call]
    by_end = sorted(answered, key=lambda call: call["ended"], reverse=True)
    observed = 0
    for call in sorted(answered, key=lambda call: call["began"]):
        while by_end[-1]["ended"] < call["began"]:
            observed = max(observed, by_end.pop()["summary"][0])
        assert call["summary"][0] >= observed + bool(call["token"]), f"{call} began after position {observed} was seen"


@pytest.mark.parametrize(
    ("seed", "seconds"),
    [(1, 8.0), pytest.param(2, LONG_SECONDS, marks=[pytest.mark.long, pytest.mark.timeout(LONG_SECONDS + 180)])],
)
def test_commands_apply_once_and_queries_are_never_stale(make_cluster, tmp_path, seed, seconds):
    cluster = make_cluster(snapshot={"entries": 500, "keep": 20})
    with closing(Replicas(cluster, tmp_path)) as replicas, cluster.client(timeout=30) as client:
        eventually("all replicas start", lambda: replicas.are_served(0), 60)
        asyncio.run(disturb(cluster, replicas, seed, seconds))
        healed = time.monotonic()
        eventually("all replicas recover", lambda: replicas.are_served(healed), 60)
        replicas.close()
        logged = client.range(f"{NAME}/live/log/", limit=0).total
        with Replicated(client, NAME, JournalV2, previous=Journal) as journal:
            tokens = journal.call.read()
    calls = replicas.calls()
    outcomes = Counter(call["outcome"] for call in calls)
    print(f"\n{len(tokens)} commands, {logged} still in the log; calls: {outcomes}; exits: {replicas.exits}")
    check_against_replay(calls, tokens)
    check_real_time_order(calls)
    assert logged < len(tokens), "the log was never trimmed"
