"""Runs one PySyncObj node. It takes its settings as a JSON argument and serves JSON lines on stdin and stdout."""

import json
import os
import random
import sys
import threading
import time
from typing import Any

from pysyncobj import SyncObj, SyncObjConf, replicated
from pysyncobj.journal import FileJournal
from pysyncobj.transport import TCPTransport

TIMEOUT_SECONDS = 30.0


class Store(SyncObj):
    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self.values: dict[str, bytes] = {}

    @replicated
    def put(self, key: str, value: bytes) -> None:
        self.values[key] = value


def sync_before_acknowledging() -> None:
    """Patch PySyncObj to sync its journal before acknowledging entries.

    Unpatched, it leaves flushing to the operating system. The patch flushes before a node responds to an append or a
    vote request, and before the leader counts itself toward a quorum.
    """
    touched: set[FileJournal] = set()
    add, send, tick = FileJournal.add, TCPTransport.send, SyncObj._onTick

    def flush() -> None:
        while touched:
            touched.pop().flush()

    def add_and_note(self: FileJournal, *arguments: Any) -> Any:
        touched.add(self)
        return add(self, *arguments)

    def flush_and_send(self: TCPTransport, node: Any, message: dict[str, Any]) -> Any:
        if message["type"] in ("next_node_idx", "response_vote"):
            flush()
        return send(self, node, message)

    def flush_and_tick(self: SyncObj, *arguments: Any) -> Any:
        flush()
        return tick(self, *arguments)

    FileJournal.add, TCPTransport.send, SyncObj._onTick = add_and_note, flush_and_send, flush_and_tick


class Loader:
    """Keeps a number of puts in flight. Its callbacks run in the node's own thread."""

    def __init__(self, store: Store, plan: dict[str, Any], keys: range | None) -> None:
        self.store, self.plan = store, plan
        self.to_fill = iter(keys) if keys is not None else None
        self.value = os.urandom(plan["value_bytes"])
        self.latencies: list[float] = []
        self.total = self.errors = 0
        self.is_done = threading.Event()

    def run(self, in_flight: int, warm_up_seconds: float, duration_seconds: float) -> dict[str, Any]:
        self.from_seconds = time.perf_counter() + warm_up_seconds
        self.end_seconds = self.from_seconds + duration_seconds
        self.running = in_flight
        for _ in range(in_flight):
            self.begin()
        self.is_done.wait(warm_up_seconds + duration_seconds + TIMEOUT_SECONDS)
        found = sorted(self.latencies)
        p50, p99, p999, longest = (
            found[int(share * (len(found) - 1))] if found else 0 for share in (0.5, 0.99, 0.999, 1)
        )
        rate = len(found) / duration_seconds if duration_seconds else 0.0
        metrics = {"ops_per_s": rate, "p50_us": p50, "p99_us": p99, "p999_us": p999, "max_us": longest}
        return {**metrics, "errors": self.errors, "total": self.total}

    def begin(self) -> None:
        began = time.perf_counter()
        key: int | None
        if self.to_fill is not None:
            key = next(self.to_fill, None)
        else:
            key = random.randrange(self.plan["keys"]) if began < self.end_seconds else None
        if key is None:
            self.running -= 1
            if not self.running:
                self.is_done.set()
            return

        def on_done(result: Any, error: Any) -> None:
            now = time.perf_counter()
            self.total += 1
            if error:
                self.errors += 1
            elif self.from_seconds <= now < self.end_seconds:
                self.latencies.append((now - began) * 1e6)
            self.begin()

        self.store.put(f"bench/{key:010d}", self.value, callback=on_done)


def handle(store: Store, plan: dict[str, Any], request: dict[str, Any]) -> dict[str, Any]:
    do = request.pop("do")
    if do == "status":
        leader = store._getLeader()
        return {"leader": str(leader), "is_ready": store.isReady(), "leads": str(leader) == plan["address"]}
    if do == "fill":
        return Loader(store, plan, range(plan["keys"])).run(request["in_flight"], 0.0, 0.0)
    return Loader(store, plan, None).run(request["in_flight"], request["warm_up_seconds"], request["duration_seconds"])


def main() -> None:
    plan = json.loads(sys.argv[1])
    sync_before_acknowledging()
    store = Store(plan["address"], plan["partners"], SyncObjConf(**plan["settings"]))
    for line in sys.stdin:
        print(json.dumps(handle(store, plan, json.loads(line))), flush=True)
    os._exit(0)  # PySyncObj's thread only ends with the process


main()
