"""A workload for the lock and queue recipes, and their invariants.

Each program repeatedly picks one action: acquire the lock and make fenced writes, add an item to the queue, or take and
acknowledge an item. A program may be paused until its leases expire, or be killed and replaced.
"""

from __future__ import annotations

import asyncio
from random import Random

from zraft.errors import LockLost, OutcomeUnknown, Unavailable, Unsupported
from zraft.protocol.levels import LEVEL_2
from zraft.recipes import AsyncLock, AsyncQueue
from zraft.sim.network import SimNetwork
from zraft.sim.shared import Shared
from zraft.sim.violation import Violation
from zraft.sim.workloads.programs import Program

TTL_SECONDS = 1.0
WAIT_SECONDS = 1.0  # timeout for acquiring the lock or taking an item
STEP_SECONDS = 0.2  # maximum pause between two steps
PAUSE_PROBABILITY = 0.3  # while a program holds the lock or an item
GIVE_BACK_PROBABILITY = 0.2
LIFE_US = (1_000_000, 10_000_000)
PAUSE_US = (100_000, 3_000_000)
MAX_ITEMS = 10
GUARDED, ITEMS, CLAIMS = b"guarded", b"jobs/items/", b"jobs/claims/"


class Coordination:
    """Runs and checks the recipe workload. `programs` holds the running programs, and `items` mirrors the queue."""

    def __init__(self, shared: Shared, network: SimNetwork) -> None:
        self.programs: dict[str, Program] = {}
        self.items: set[bytes] = set()
        self._shared = shared
        self._network = network
        self._rng = Random(f"coordination {shared.seed}")
        self._started = 0
        self._is_calm = False
        self._checked = 0  # how many changes of the store were checked
        self._token = 0  # the token of the last fenced write
        self._numbered = 0
        self._added: set[bytes] = set()
        self._confirming: set[bytes] = set()  # items that a program has tried to acknowledge
        self._confirmed: dict[bytes, str] = {}  # item -> the program whose acknowledgment succeeded

    # --- programs

    def begin(self) -> None:
        self._shared.counts["runs-with-locks"] = int(self._shared.options.programs > 0)
        for _ in range(self._shared.options.programs):
            self._start()

    def calm(self) -> None:
        """Replace all programs with new ones that drain the queue without being paused or killed."""
        self._is_calm = True
        self.end()
        self.begin()

    def end(self) -> None:
        while self.programs:
            self.programs.popitem()[1].kill()

    def _start(self) -> None:
        self._started += 1
        program = Program(self._shared, self._network, f"p{self._started}", self._run)
        self.programs[program.name] = program
        if not self._is_calm:
            scheduler = self._shared.scheduler
            scheduler.at(scheduler.now_us + self._rng.randint(*LIFE_US), self._kill, program)

    def _kill(self, program: Program) -> None:
        if not program.is_killed:
            self._trace(program, "is killed")
            self.programs.pop(program.name).kill()
            self._start()

    def _trace(self, program: Program, what: str) -> None:
        self._shared.trace.event(self._shared.scheduler.now_us, f"{program.name} {what}")

    # --- workload

    async def _run(self, program: Program) -> None:
        lock = AsyncLock(program.client, "lock", ttl=TTL_SECONDS)
        queue = AsyncQueue(program.client, "jobs", ttl=TTL_SECONDS, retry_delay=TTL_SECONDS)
        while not program.is_killed:
            await asyncio.sleep(program.rng.random() * STEP_SECONDS)
            dice = 1.0 if self._is_calm else program.rng.random()
            try:
                if dice < 0.35:
                    await self._hold(program, lock)
                elif dice < 0.55:
                    await self._add(program, queue)
                else:
                    await self._confirm(program, queue)
            except (Unavailable, OutcomeUnknown, Unsupported) as error:
                self._trace(program, f"-> {error}")

    async def _work(self, program: Program) -> None:
        """Simulate work, and possibly a process pause, while the program holds the lock or an item."""
        await asyncio.sleep(program.rng.random() * STEP_SECONDS)
        if not self._is_calm and program.rng.random() < PAUSE_PROBABILITY:
            pause_us = program.rng.randint(*PAUSE_US)
            self._trace(program, f"is paused for {pause_us} us")
            await program.pause(pause_us)

    async def _hold(self, program: Program, lock: AsyncLock) -> None:
        if not await lock.acquire(WAIT_SECONDS):
            return
        self._trace(program, f"has the lock with token {lock.token}")
        try:
            for _ in range(program.rng.randint(1, 5)):
                await self._work(program)
                await program.client.set(GUARDED, b"%d" % lock.token, fence=lock)
                self._shared.counts["fenced-writes"] += 1
        except LockLost:
            self._trace(program, f"has lost the lock with token {lock.token}")
            self._shared.counts["fenced-writes-refused"] += 1
        finally:
            await lock.release()

    async def _add(self, program: Program, queue: AsyncQueue) -> None:
        # At feature level 1, a lost member could block the upgrade that claiming an item requires.
        is_usable = self._shared.invariants.reference.level >= LEVEL_2
        if is_usable and len(self.items) < MAX_ITEMS:
            self._numbered += 1
            item = b"%d" % self._numbered
            await queue.put(item)
            self.poll()
            if item not in self._added:
                raise Violation("no queue item is lost", f"item {item.decode()} from {program.name} was not stored")

    async def _confirm(self, program: Program, queue: AsyncQueue) -> None:
        item = await queue.take(WAIT_SECONDS)
        if item is None:
            return
        self._trace(program, f"has item {item.value.decode()}")
        await self._work(program)
        if not self._is_calm and program.rng.random() < GIVE_BACK_PROBABILITY:
            self._trace(program, f"gives back item {item.value.decode()}")
            await item.give_back()
            return
        self._confirming.add(item.value)
        if not await item.done():
            self._trace(program, f"has lost item {item.value.decode()}")
            self._shared.counts["items-taken-over"] += 1
            return
        if item.value in self._confirmed:
            what = f"{self._confirmed[item.value]} and {program.name} both acknowledged item {item.value.decode()}"
            raise Violation("a queue item is acknowledged once", what)
        self._confirmed[item.value] = program.name
        self._shared.counts["items-confirmed"] += 1

    # --- invariants

    def poll(self) -> None:
        """Check the store's changes since the previous call."""
        changes = self._shared.invariants.reference.changes
        unchecked = changes[self._checked :] if self._shared.options.programs else []
        # A retry moves an item to another key within one revision.
        written = {(revision, value) for revision, key, value, _ in unchecked if key.startswith(ITEMS)}
        for revision, key, value, before in unchecked:
            if key == GUARDED and value is not None:
                token = int(value)
                if token < self._token:
                    what = f"revision {revision} used token {token} after a write with token {self._token}"
                    raise Violation("no write with an older token follows one with a newer token", what)
                self._token = token
            elif key.startswith(CLAIMS) and value is not None and before is not None:
                what = f"revision {revision} overwrote the active claim {key.decode()}"
                raise Violation("a queue item has one worker at a time", what)
            elif key.startswith(ITEMS) and value is not None:
                self.items.add(value)
                self._added.add(value)
            elif key.startswith(ITEMS) and before is not None and (revision, before) not in written:
                self.items.remove(before)
                if before not in self._confirming:
                    what = f"revision {revision} removed the unacknowledged item {before.decode()}"
                    raise Violation("no queue item is lost", what)
        self._checked = len(changes)
