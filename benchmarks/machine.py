"""Hardware details, baseline measurements and process resource usage. Requires Linux."""

from __future__ import annotations

import os
import platform
import shutil
import tempfile
import time
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from statistics import mean
from typing import Any

import zmq
from echo import echoes_per_s

from zraft.bench import cpu
from zraft.node.profiling.histogram import Histogram

QUIET_CORES = 0.25
QUIET_TIMEOUT_SECONDS = 6.0
TICKS = os.sysconf("SC_CLK_TCK")
RECORD_BYTES = 300
SYNCS = 2000


def cpu_s(pids: Iterable[int]) -> float:
    """Return the CPU seconds used by these processes, including threads that have exited."""
    total = 0
    for pid in pids:
        with suppress(OSError):
            fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
            total += int(fields[11]) + int(fields[12])
    return total / TICKS


def memory_mib(pids: Iterable[int]) -> float:
    """Return the mean resident memory of these processes."""
    return mean(resident_bytes(pid)["rss"] for pid in pids) / 2**20


def resident_bytes(pid: int) -> dict[str, int]:
    """Return a process's resident memory, and the part of it that no file backs."""
    pages = Path(f"/proc/{pid}/statm").read_text().split()
    resident, shared = (int(count) * os.sysconf("SC_PAGE_SIZE") for count in pages[1:3])
    return {"rss": resident, "anonymous": resident - shared}


def wait_until_quiet() -> None:
    """Wait until the machine is nearly idle for half a second, for at most QUIET_TIMEOUT_SECONDS."""
    deadline = time.monotonic() + QUIET_TIMEOUT_SECONDS
    while time.monotonic() < deadline:
        before = cpu.of_machine()
        time.sleep(0.5)
        if cpu.of_machine() - before < 0.5 * QUIET_CORES:
            return


def describe() -> dict[str, Any]:
    """Return the hardware and software versions for the report's heading."""
    models = [line.partition(":")[2].strip() for line in _lines("/proc/cpuinfo") if line.startswith("model name")]
    memory = next((int(line.split()[1]) for line in _lines("/proc/meminfo") if line.startswith("MemTotal")), 0)
    return {
        "cpu": models[0] if models else platform.processor(),
        "cores": os.cpu_count(),
        "memory_gib": round(memory / 2**20, 1),
        "kernel": platform.release(),
        "python": platform.python_version(),
        "pyzmq": zmq.__version__,
        "libzmq": zmq.zmq_version(),
    }


def _lines(path: str) -> list[str]:
    try:
        return Path(path).read_text().splitlines()
    except OSError:
        return []


def yardsticks() -> dict[str, float]:
    """Measure the baselines that limit every store: fdatasync latency and message round trips."""
    sync = _fdatasync()
    return {
        "fdatasync of a 300-byte append, preallocated, p50 us": sync.quantile_us(0.5),
        "fdatasync of a 300-byte append, preallocated, p99 us": sync.quantile_us(0.99),
        **{f"pyzmq echoes a second, {count} in flight": echoes_per_s(count, 1.0) for count in (1, 64, 256)},
    }


def _fdatasync() -> Histogram:
    directory = tempfile.mkdtemp(prefix="zraft-benchmarks-", dir=data_directory())
    histogram = Histogram()
    handle = os.open(f"{directory}/log", os.O_CREAT | os.O_RDWR)
    try:
        os.write(handle, bytes(RECORD_BYTES * SYNCS))
        os.fsync(handle)
        os.lseek(handle, 0, os.SEEK_SET)
        for _ in range(SYNCS):
            began = time.perf_counter()
            os.write(handle, b"x" * RECORD_BYTES)
            os.fdatasync(handle)
            histogram.record(int((time.perf_counter() - began) * 1e6))
    finally:
        os.close(handle)
        shutil.rmtree(directory)
    return histogram


def data_directory() -> Path:
    """Return the parent of all data directories: ZRAFT_BENCHMARKS_DIR or the system's temporary directory."""
    return Path(os.environ.get("ZRAFT_BENCHMARKS_DIR") or tempfile.gettempdir())


def is_in_memory(directory: Path) -> bool:
    """Return whether a directory is on a tmpfs or ramfs."""
    mounts = [line.split()[1:3] for line in _lines("/proc/mounts")]
    kinds = {Path(point): kind for point, kind in mounts if directory.resolve().is_relative_to(point)}
    return bool(kinds) and kinds[max(kinds)] in ("tmpfs", "ramfs")
