"""Divides the cores among processes, by affinity or by quota. Requires Linux, with cgroups of version 1 or 2."""

import os
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

CGROUPS = Path("/sys/fs/cgroup")
PERIOD_US = 10_000  # the default of 100 ms would pause a node for longer than a heartbeat
MIN_CORES = 0.1  # the kernel accepts no quota below 1 ms


@contextmanager
def own_core(pid: int, others: Iterable[int]) -> Iterator[None]:
    """Reserve a core for `pid` during the block. `others`, this process and its new children get the rest."""
    cores = os.sched_getaffinity(0)
    if len(cores) < 2:
        raise RuntimeError("--own-core needs at least two cores")
    reserved, everyone = {min(cores)}, {pid, *others, os.getpid()}
    try:
        for each in everyone:
            _pin(each, reserved if each == pid else cores - reserved)
        yield
    finally:
        for each in everyone:
            _pin(each, cores)


def _pin(pid: int, cores: set[int]) -> None:
    for thread in Path(f"/proc/{pid}/task").glob("*"):
        with suppress(ProcessLookupError):
            os.sched_setaffinity(int(thread.name), cores)


@contextmanager
def confined(pids: Iterable[int], cores: float) -> Iterator[None]:
    """Give each process this many cores during the block, or any number if `cores` is 0. Raises RuntimeError."""
    with ExitStack() as cleanup:
        try:
            for pid in pids if cores else ():
                _confine(pid, round(cores * PERIOD_US), cleanup)
        except OSError as error:
            raise RuntimeError(f"cannot set a CPU quota ({error}): run as root, or omit --quota") from None
        yield


def _confine(pid: int, quota_us: int, cleanup: ExitStack) -> None:
    is_version_1 = (CGROUPS / "cpu/cpu.cfs_quota_us").exists()
    root = CGROUPS / "cpu" if is_version_1 else CGROUPS
    origin = root / _group_of(pid, "cpu" if is_version_1 else "")
    group = root / f"zraft-benchmarks-{pid}"
    group.mkdir()
    cleanup.callback(group.rmdir)
    if is_version_1:
        (group / "cpu.cfs_period_us").write_text(str(PERIOD_US))
        (group / "cpu.cfs_quota_us").write_text(str(quota_us))
    else:
        (group / "cpu.max").write_text(f"{quota_us} {PERIOD_US}")
    _move(pid, group)
    cleanup.callback(_move, pid, origin)  # only an empty group can be removed


def _group_of(pid: int, controller: str) -> str:
    """Return the path of a process's cgroup below the root. Version 2 has the empty name for all controllers."""
    lines = (line.split(":", 2) for line in Path(f"/proc/{pid}/cgroup").read_text().splitlines())
    return next(path.lstrip("/") for _, controllers, path in lines if controller in controllers.split(","))


def _move(pid: int, group: Path) -> None:
    with suppress(ProcessLookupError):
        (group / "cgroup.procs").write_text(str(pid))
