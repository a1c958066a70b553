"""Watches the nodes of a run, and makes sure that each has the faults that it is to have."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, NamedTuple

from zraft.client.aio import AsyncClient
from zraft.errors import InvalidRequest, OutcomeUnknown, Unavailable
from zraft.faults.inject import stall_fault

POLL_SECONDS = 0.2
"""Between two status requests."""
LOOK_SECONDS = 0.02
"""Between two checks of a node's faults."""
ANSWER_SECONDS = 1.0
FRESH_SECONDS = 1.2
"""An older status says nothing about the present."""


class Sample(NamedTuple):
    """A node took a role at `at_s`: leader, follower, candidate, starting, or away (it does not answer)."""

    at_s: float
    node: str
    role: str
    term: int


class NodeWatch:
    """Watches one node. `clock`: returns seconds since the start of the run."""

    def __init__(self, name: str, endpoint: str, clock: Callable[[], float]) -> None:
        self.name = name
        self.endpoint = endpoint
        self.is_stopped = False
        """Whether it was killed or paused on purpose. It is sent no requests then."""
        self.rules: dict[str, Any] = {}
        """The link faults that it is to have, in the form for its client port."""
        self.disk: dict[str, Any] = {}
        """The disk faults that it is to have, in the form for its client port."""
        self.samples: list[Sample] = []
        self.incarnations: dict[tuple[int, str], int] = {}
        """(process id, actor) -> the highest incarnation seen."""
        self.hashes: dict[int, str] = {}
        """Last applied index -> hash of its state."""
        self.report: dict[str, Any] | None = None
        self.answered_at_s = -1.0
        self._clock = clock
        self._asked_at_s = -POLL_SECONDS
        self._client = AsyncClient([endpoint], ANSWER_SECONDS)
        self._in_force: object = None

    async def run(self) -> None:
        try:
            while True:
                if not self.is_stopped:
                    if self._clock() - self._asked_at_s >= POLL_SECONDS:
                        self._asked_at_s = self._clock()
                        await self._ask()
                    await self._enforce()
                self._note_role()
                await asyncio.sleep(LOOK_SECONDS)
        finally:
            await self._client.close()

    async def check_willing(self) -> None:
        """Raise InvalidRequest if the node refuses faults, Unavailable or OutcomeUnknown if it does not answer."""
        await self._inject({"op": "heal"})

    @property
    def is_fresh(self) -> bool:
        """Whether the last status is recent enough to describe the present."""
        return self.report is not None and not self.is_stopped and self._clock() - self.answered_at_s < FRESH_SECONDS

    @property
    def has_its_faults(self) -> bool:
        """Whether exactly the faults that it is to have are active."""
        return self.is_fresh and self.report is not None and self._in_force == self._wanted(self.report["pid"])

    @property
    def deaths(self) -> dict[str, int]:
        """How often each of its actors died, by their incarnations."""
        deaths: dict[str, int] = {}
        for (_, actor), incarnation in self.incarnations.items():
            deaths[actor] = deaths.get(actor, 0) + incarnation - 1
        return deaths

    async def kill_actor(self, actor: str, boundary: int) -> bool:
        """Ask the node to kill an actor. Return False if the request surely did not arrive. The answer may be lost with
        the actor; `deaths` shows whether it died."""
        return await self._try_inject({"op": "kill-actor", "actor": actor, "boundary": boundary})

    async def stall_actor(self, actor: str, seconds: float) -> bool:
        """Ask the node to stall an actor. Return False if it is down, or too old to know this fault."""
        return await self._try_inject(stall_fault(actor, seconds))

    async def _try_inject(self, fault: dict[str, Any]) -> bool:
        try:
            await self._inject(fault)
        except (Unavailable, InvalidRequest):
            return False
        except OutcomeUnknown:
            pass
        return True

    async def _ask(self) -> None:
        (report,) = await self._client.status()
        if report.get("error"):
            return
        self.report = report
        self.answered_at_s = self._clock()
        if report.get("state_hash"):
            self.hashes[report["last_applied"]] = report["state_hash"]
        for actor, facts in report["actors"].items():
            key = (report["pid"], actor)
            self.incarnations[key] = max(self.incarnations.get(key, 1), facts["incarnation"])

    async def _enforce(self) -> None:
        """Send the node its faults if it lacks them. A new process has none, so it is sent them again."""
        if self.report is None:
            return
        wanted = self._wanted(self.report["pid"])
        if wanted == self._in_force or (self._in_force is None and not self.rules and not self.disk):
            self._in_force = wanted
            return
        try:
            await self._inject({"op": "links", "rules": self.rules})
            await self._inject({"op": "disk", **self.disk})
        except (Unavailable, OutcomeUnknown, InvalidRequest):
            # A node that has just started refuses, because it knows no peers yet. The next check tries again.
            return
        self._in_force = wanted

    def _wanted(self, pid: int) -> object:
        return (pid, self.rules, self.disk)

    async def _inject(self, fault: dict[str, Any]) -> None:
        await self._client.inject_fault(self.endpoint, fault)

    def _note_role(self) -> None:
        role, term = "away", 0
        if self.is_fresh and self.report is not None:
            # A consensus that has just started knows neither yet.
            role, term = self.report.get("role") or "starting", self.report.get("term") or 0
        if not self.samples or self.samples[-1][2:] != (role, term):
            self.samples.append(Sample(self._clock(), self.name, role, term))


def leader_of(watches: dict[str, NodeWatch]) -> tuple[str, int] | None:
    """Return the leader and its term. If two nodes claim to lead, the later term counts."""
    found = [
        (int(watch.report["term"]), name)
        for name, watch in watches.items()
        if watch.is_fresh and watch.report is not None and watch.report.get("role") == "leader"
    ]
    return (max(found)[1], max(found)[0]) if found else None
