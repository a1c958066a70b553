"""PySyncObj: three processes. It has no client protocol, so the load is generated in the leader's process.

Its latencies therefore exclude the client round trip, and its CPU time includes the load generator. By default it never
syncs its journal and sends a batch every 100 ms.
"""

import json
import subprocess
import sys
from typing import Any

from workload import VALUE_BYTES, Cell, Loaded

from peers import HERE, Peer, eventually, free_ports, need_module

NODES = 3


class Synced(Peer):
    """PySyncObj patched to sync its journal before acknowledging, with a batch every 10 ms."""

    name = "pysyncobj-synced"

    def __init__(self) -> None:
        super().__init__()
        need_module("pysyncobj")

    def launch(self) -> None:
        addresses = [f"127.0.0.1:{port}" for port in free_ports(NODES)]
        for number, address in enumerate(addresses):
            plan = {
                "address": address,
                "partners": [other for other in addresses if other != address],
                "keys": self.keys,
                "value_bytes": VALUE_BYTES,
                "settings": {
                    "journalFile": str(self.directory / f"{number}.journal"),
                    "fullDumpFile": str(self.directory / f"{number}.dump"),
                    "appendEntriesPeriod": 0.01,
                    "autoTickPeriod": 0.005,
                },
            }
            program = HERE / "loadgen" / "pysyncobj_node.py"
            self.spawn([sys.executable, program, json.dumps(plan)], str(number), piped=True)
        self._leader = eventually("pysyncobj has a leader", self._find_leader)

    def _find_leader(self) -> subprocess.Popen[str] | None:
        reports = [_call(process, {"do": "status"}) for process in self.processes]
        if len({report["leader"] for report in reports}) > 1 or not all(report["is_ready"] for report in reports):
            return None
        leading = [p for p, report in zip(self.processes, reports, strict=True) if report["leads"]]
        return leading[0] if leading else None

    def fill(self) -> None:
        _call(self._leader, {"do": "fill", "in_flight": 256})

    def load(self, cell: Cell) -> Loaded:
        return Loaded(client_cpu_s=None, **_call(self._leader, {"do": "load", **cell._asdict()}))

    def stop(self) -> None:
        processes = self.processes
        for process in processes:
            if process.stdin is not None:
                process.stdin.close()  # the node exits at EOF
        super().stop()
        for process in processes:
            if process.stdout is not None:
                process.stdout.close()


def _call(process: subprocess.Popen[str], request: dict[str, Any]) -> dict[str, Any]:
    assert process.stdin is not None and process.stdout is not None
    process.stdin.write(json.dumps(request) + "\n")
    process.stdin.flush()
    line = process.stdout.readline()
    if not line:
        raise RuntimeError("a pysyncobj node exited unexpectedly")
    response: dict[str, Any] = json.loads(line)
    return response
