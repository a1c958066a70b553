"""Runs the `zraft-chaos run` workload in the background while a test disrupts the cluster."""

import asyncio
import io
import itertools
import threading
import time

from zraft import AsyncClient
from zraft.chaos.recorder import Recorder
from zraft.chaos.verdict import FinalState, Holds, exactly_once
from zraft.chaos.workload import ChaosWorker, WorkloadKeys
from zraft.checker.linearizability import Verdict, check
from zraft.reports.statistics import is_write, longest_write_gap

TIMEOUT_SECONDS = 20.0
THINK_SECONDS = 0.006
CHECK_SECONDS = 60.0

_numbers = itertools.count(1)  # so that loads on the same cluster use different keys


class SteadyWorker(ChaosWorker):
    """A worker that keeps one client throughout, so that the client must track membership changes.

    `tally` is the final state of the key that only this worker writes.
    """

    tally: FinalState

    async def run(self):
        async with AsyncClient(self._endpoints, TIMEOUT_SECONDS) as client:
            while not self._stopping:
                await self._run_operation(client)
                await asyncio.sleep(self._rng.uniform(0.0, THINK_SECONDS))
            tally = self._keys.tally(self.number)
            for key in (*self._keys.shared, *self._keys.counters, tally):
                await self._recorder.call(self.number, "get", key, (), client.get(key))
            entry = await client.get_entry(tally)
            self.tally = FinalState(None, 0) if entry is None else FinalState(entry.value.decode(), entry.version)


class RecordedLoad:
    """Runs clients during a `with` block and records their history for `check`.

    Each client makes one call at a time and initially knows only `endpoints`. Times are monotonic seconds.
    """

    def __init__(self, endpoints, clients=6, seed=1):
        self._start = time.monotonic()
        self._recorder = Recorder(self._clock, io.StringIO())
        self._keys = keys = WorkloadKeys(f"load {next(_numbers)}/", 6)
        self._workers = [SteadyWorker(number, endpoints, keys, self._recorder, seed) for number in range(clients)]
        self._errors = []
        self._thread = threading.Thread(target=self._main, name="recorded load", daemon=True)

    def _clock(self):
        return time.monotonic() - self._start

    def _main(self):
        async def work():
            await asyncio.gather(*(worker.run() for worker in self._workers))

        try:
            asyncio.run(work())
        except BaseException as error:
            self._errors.append(error)

    def __enter__(self):
        self._thread.start()
        self.wait_for(20)
        return self

    def __exit__(self, kind, error, trace):
        for worker in self._workers:
            worker.stop()
        self._thread.join(2 * TIMEOUT_SECONDS)
        if error is None:
            assert not self._thread.is_alive(), "a call never returned"
            assert not self._errors, self._errors

    @property
    def writes(self):
        """How many writes have been acknowledged so far."""
        return sum(one.outcome == "ok" and is_write(one) for one in list(self._recorder.operations))

    def wait_for(self, writes, seconds=20.0):
        """Wait until this many more writes are acknowledged."""
        target = self.writes + writes
        deadline = time.monotonic() + seconds
        while self.writes < target:
            assert time.monotonic() < deadline, f"fewer than {writes} writes in {seconds:g} s; {self.summary()}"
            time.sleep(0.01)

    @property
    def unknown(self):
        """How many operations have an unknown outcome."""
        return self._recorder.outcomes["unknown"]

    @property
    def longest_call_seconds(self):
        return max(one.ret - one.call for one in list(self._recorder.operations) if one.ret is not None)

    def longest_gap_seconds(self, since):
        """Return the longest time without an acknowledged write of any client, from `since` until now."""
        return longest_write_gap(list(self._recorder.operations), since - self._start, self._clock()).seconds

    def summary(self):
        """Describe the history in one line."""
        outcomes = ", ".join(f"{count} {outcome}" for outcome, count in self._recorder.outcomes.items())
        return f"{len(self._recorder.operations)} operations: {outcomes or 'none'}"

    def check(self, cluster):
        """Check exactly-once writes, linearizability and convergence, and return a summary.

        The history includes each client's final reads of all keys.
        """
        operations = self._recorder.operations
        tallies = {self._keys.tally(worker.number): worker.tally for worker in self._workers}
        once = exactly_once(operations, tallies, {}, None)
        assert once.holds is not Holds.NO, once.detail
        report = check(operations, time.monotonic, CHECK_SECONDS)
        assert report.verdict is Verdict.LINEARIZABLE, (report.reason, report.failure)
        cluster.wait_converged()
        return f"{self.summary()}; linearizable; {once.detail}"
