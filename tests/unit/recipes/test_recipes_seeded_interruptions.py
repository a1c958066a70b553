"""Every recipe follows two rules, whatever interrupts it.

1. User code starts only while its acquisition or claim is held.
2. Every acquisition or claim ends exactly once: none is left at rest, and the end of one never costs another.

Both kinds of client run the same coroutines. `queue/test_delivery_claims.py` has the paths that only threads take.

Each recipe runs in virtual time, and is interrupted at the requests and responses that a seed chooses, several times in
a row. Add a new recipe to the table.
"""

import asyncio
from contextlib import suppress
from functools import partial

import pytest

import zraft
from tests.sampling import sampled
from tests.unit.recipes.interruptions import Scene
from zraft.recipes import AsyncElection, AsyncLock, AsyncParty, AsyncQueue, AsyncReadWriteLock, AsyncSemaphore

pytestmark = pytest.mark.slow

SEEDS_PER_BATCH = 100
batches = pytest.mark.parametrize("batch", sampled(range(4), [0]))

TIMEOUTS = [None, None, 0, 0.5, 3]
JOB_TIMEOUT = 0.2


def play(batch, prefix, start):
    for seed in range(batch * SEEDS_PER_BATCH, (batch + 1) * SEEDS_PER_BATCH):
        scene = Scene(seed, prefix)
        try:
            scene.play(partial(start, scene))
        except Exception as error:
            raise AssertionError(f"seed {seed}: {error!r}") from error


def reader_or_writer(scene):
    lock = AsyncReadWriteLock(scene.client, "a", ttl=scene.ttl)
    return scene.rng.choice([lock.reader, lock.writer])()


KINDS = {
    "lock": (lambda scene: AsyncLock(scene.client, "a", ttl=scene.ttl), "acquire", "release"),
    "semaphore": (lambda scene: AsyncSemaphore(scene.client, "a", 2, ttl=scene.ttl), "acquire", "release"),
    "read-write lock": (reader_or_writer, "acquire", "release"),
    "election": (lambda scene: AsyncElection(scene.client, "a", ttl=scene.ttl), "campaign", "resign"),
    "party": (lambda scene: AsyncParty(scene.client, "a", ttl=scene.ttl), "join", "leave"),
}


class Contender:
    """Acquires a few times. Another task may end the acquisition or the wait of a candidate or a member."""

    def __init__(self, scene, kind):
        create, take, end = KINDS[kind]
        self._scene = scene
        self._object = create(scene)
        self._take, self._end = getattr(self._object, take), getattr(self._object, end)
        self._is_party = kind == "party"
        self._must_release = kind not in ("election", "party")  # those can replace a lost acquisition
        self._is_unwanted = False
        task = scene.spawn(self._run)
        scene.interruptions.append(partial(scene.cancel, task))
        if kind in ("election", "party"):
            scene.interruptions.append(partial(scene.spawn, self._end_from_outside))

    async def _run(self):
        rng = self._scene.rng
        try:
            for _ in range(3):
                with suppress(zraft.Unavailable, zraft.OutcomeUnknown, zraft.Closed):
                    await self._acquire_once(rng.choice(TIMEOUTS))
                if not self._object.lost or self._must_release or rng.random() < 0.3:
                    await self._release()
        finally:
            await self._release()

    async def _acquire_once(self, timeout):
        scene, self._is_unwanted = self._scene, False
        is_taken = await self._take(timeout=timeout)
        if self._object.token if self._is_party else is_taken:
            scene.check(not self._object.lost, "rule 1: a lost acquisition has started")
            scene.check(not self._is_unwanted, "rule 2: an acquisition has started after its wait was ended")
            await asyncio.sleep(scene.rng.choice([0, 0.002, 0.2]))
            scene.check(scene.may_lose or not self._object.lost, "rule 2: an acquisition was lost without a reason")

    async def _release(self):
        with suppress(zraft.InvalidRequest, zraft.LockBroken):  # there is nothing to release, or it was lost
            await self._end()

    async def _end_from_outside(self):
        self._is_unwanted = True
        await self._release()


@pytest.mark.sample(3)
@batches
@pytest.mark.parametrize("kind", KINDS)
def test_acquisitions(kind, batch):
    async def start(scene):
        for _ in range(scene.rng.randint(1, 4)):
            Contender(scene, kind)

    play(batch, "a/", start)


async def filled(scene):
    """Return a queue with some jobs that have crashed, and so need further requests before they start."""
    with scene.calm():
        queue = AsyncQueue(scene.client, "jobs", ttl=scene.ttl, retry_delay=0, max_attempts=scene.rng.choice([2, 9]))
        for _ in range(6):
            await queue.put("")
        crashed = [await queue.take() for _ in range(scene.rng.randrange(4))]
        await queue.close()
        assert all(job.lost for job in crashed)

    async def close():
        scene.may_lose = True
        await queue.close()

    scene.interruptions.append(lambda: scene.cancel(scene.spawn(close)))
    scene.interruptions.append(partial(scene.spawn, close))
    return queue


async def handle(scene, jobs, job):
    jobs.append(job)  # so that no garbage collection ends its lease
    scene.check(not job.lost, "rule 1: a lost job has started")
    ending = scene.rng.choice(["return", "raise", "done", "late done"])
    if ending == "late done":  # a thread goes on when its job times out
        await asyncio.sleep(JOB_TIMEOUT - 0.0015)
        return await asyncio.shield(scene.spawn(settle, job))
    await asyncio.sleep(scene.rng.choice([0.001, 0.05]))
    scene.check(scene.may_lose or not job.lost, "rule 2: a job was lost without a reason")
    if ending == "raise":
        raise zraft.Unavailable("the job has failed")
    if ending == "done":
        await asyncio.gather(settle(job), settle(job))


async def settle(job):
    with suppress(zraft.Unavailable, zraft.OutcomeUnknown):
        await job.done()


@pytest.mark.sample(1)
@batches
def test_take(batch):
    async def take_jobs(scene, queue, jobs):
        for _ in range(3):
            with suppress(zraft.Unavailable, zraft.OutcomeUnknown, zraft.Closed):
                if job := await queue.take(scene.rng.choice([0, 0.5, 6])):
                    async with job:
                        await handle(scene, jobs, job)

    async def start(scene):
        queue = await filled(scene)
        for _ in range(scene.rng.randint(1, 3)):
            scene.interruptions += [partial(scene.cancel, scene.spawn(take_jobs, scene, queue, []))] * 2

    play(batch, "jobs/claims/", start)


@pytest.mark.sample(1)
@batches
def test_work(batch):
    async def work(scene, queue):
        options = {"concurrency": scene.rng.randint(1, 3), "grace": scene.rng.choice([0, 1]), "timeout": JOB_TIMEOUT}
        await queue.work(partial(handle, scene, []), until_empty=True, **options)

    def stop(scene, queue):
        scene.may_lose = True
        queue.stop()

    async def start(scene):
        queue = await filled(scene)
        task = scene.spawn(work, scene, queue)
        scene.interruptions += [partial(scene.cancel, task)] * 3 + [partial(stop, scene, queue)]

    play(batch, "jobs/claims/", start)
