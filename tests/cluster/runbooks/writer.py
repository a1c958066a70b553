"""A client that keeps writing during a runbook, and knows which writes were acknowledged."""

import threading
import time
from itertools import count

from tests.cluster.runbooks.host import SECONDS, wait_for
from zraft import Client, ZraftError

OUTAGE_SECONDS = 15
"""A write that takes longer counts as an outage. An election takes up to 2 s, and more on a busy machine."""


class Writer:
    def __init__(self, endpoints, credentials):
        self.client = Client(endpoints, OUTAGE_SECONDS, credentials=credentials)
        self.acknowledged, self.errors = [], []
        self._members_index = self._next_survey = 0
        self._ending = threading.Event()
        self._thread = threading.Thread(target=self._write)
        self._thread.start()

    def _write(self):
        for number in count():
            key = f"load/{number}".encode()
            try:
                self.client.set(key, key)
                self.acknowledged.append(key)
            except ZraftError as error:
                self.errors.append(error)
            if self._ending.wait(0.1):
                return

    def progress(self):
        """Wait for further writes, and return all that were acknowledged."""
        target = len(self.acknowledged) + 3
        wait_for(lambda: len(self.acknowledged) >= target, "acknowledged writes")
        return set(self.acknowledged)

    def missing(self):
        """Return the acknowledged writes that the cluster does not have."""
        expected = self.progress()
        return expected - {item.key for item in self.client.range("load/", timeout=SECONDS) if item.value == item.key}

    def verify(self):
        """Check that no write was lost, and that none has failed."""
        assert self.missing() == set()
        assert self.errors == []

    def members(self):
        """Return each member's role and peer address, according to the leader."""

        def leaders():
            return [report for report in self.client.status(all_members=True) if report.get("role") == "leader"]

        return {
            member["id"]: (member["role"], member["peer"]) for member in wait_for(leaders, "a leader")[0]["members"]
        }

    def membership_index(self):
        """Return the newest configuration that any node has reported. Asks them at most ten times a second."""
        if time.monotonic() >= self._next_survey:
            reports = self.client.status(timeout=0.05)
            self._members_index = max(self._members_index, *(report.get("members_index") or 0 for report in reports))
            self._next_survey = time.monotonic() + 0.1
        return self._members_index

    def close(self):
        self._ending.set()
        self.client.close()
        self._thread.join()
