"""Process resource usage and the location of the data. Requires Linux."""

import os
import tempfile
import time
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

QUIET_CORES = 0.25


def cpu_seconds(pids: Iterable[int]) -> float:
    """Return the CPU seconds used by these processes, including threads that have exited."""
    total = 0.0
    for pid in pids:
        with suppress(OSError):
            total += time.clock_gettime(_cpu_clock(pid))
    return total


def _cpu_clock(pid: int) -> int:
    """Return what `clock_getcpuclockid` does, which Python lacks. /proc would round the time to 10 ms."""
    return ~pid << 3 | 2


class Activity(NamedTuple):
    cpu_seconds: float
    wakeups: float


def thread_activity(pid: int) -> dict[str, Activity]:
    """Return the totals of each thread, by name and id."""
    threads = {}
    for task in Path(f"/proc/{pid}/task").iterdir():
        with suppress(OSError):  # the thread has exited
            status = dict(line.split(":", 1) for line in (task / "status").read_text().splitlines())
            seconds = int((task / "schedstat").read_text().split()[0]) / 1e9
            threads[f"{status['Name'].strip()} {task.name}"] = Activity(seconds, int(status["voluntary_ctxt_switches"]))
    return threads


def resident_bytes(pid: int) -> dict[str, int]:
    """Return a process's resident memory, and the part of it that no file backs."""
    pages = Path(f"/proc/{pid}/statm").read_text().split()
    resident, shared = (int(count) * os.sysconf("SC_PAGE_SIZE") for count in pages[1:3])
    return {"rss": resident, "anonymous": resident - shared}


def data_directory() -> Path:
    """Return the parent of all data directories: ZRAFT_BENCHMARKS_DIR or the system's temporary directory."""
    return Path(os.environ.get("ZRAFT_BENCHMARKS_DIR") or tempfile.gettempdir())


def is_in_memory(directory: Path) -> bool:
    """Return whether a directory is on a tmpfs or ramfs."""
    mounts = [line.split()[1:3] for line in Path("/proc/mounts").read_text().splitlines()]
    kinds = {Path(point): kind for point, kind in mounts if directory.resolve().is_relative_to(point)}
    return bool(kinds) and kinds[max(kinds)] in ("tmpfs", "ramfs")
