"""A process that terminates a command's process group when zraft-cli exits, or stops extending a deadline.

zraft-cli cannot do that itself after SIGKILL or SIGSTOP. It sends deadlines through a pipe, which the kernel closes
when it dies. This file is also the watchdog's program, and imports only the standard library so as to start quickly.
"""

from __future__ import annotations

import os
import select
import signal
import struct
import subprocess
import sys
import time
from contextlib import suppress
from math import inf

GRACE_SECONDS = 5.0
"""The longest time between SIGTERM and SIGKILL."""
EXPIRED = 4
"""The watchdog's exit status if the deadline passed."""

_MESSAGE = struct.Struct("qdd")
"""The process group, and the times of SIGTERM and SIGKILL. It is small enough to be written atomically."""
# The same in all processes, and unlike `time.monotonic` it runs while the machine is suspended, as leases do.
_CLOCK = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)


def now() -> float:
    """Return the current time on the clock used for deadlines."""
    return time.clock_gettime(_CLOCK)


def signal_group(group: int, number: int) -> bool:
    """Send a signal to a process group. Return whether it has a process that can be signalled."""
    try:
        os.killpg(group, number)
    except (ProcessLookupError, PermissionError):  # macOS reports the latter for a group of zombies
        return False
    return True


class CommandWatchdog(subprocess.Popen[bytes]):
    """Starts and controls the watchdog process."""

    def __init__(self) -> None:
        # It inherits the mask, and so survives a service manager that signals every process of the service.
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
        try:
            program = [sys.executable, "-I", "-S", __file__]
            super().__init__(program, 0, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, start_new_session=True)
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)

    def guard(self, group: int, terminate_at: float, kill_at: float) -> None:
        """Set the times at which the group gets SIGTERM and SIGKILL."""
        assert self.stdin is not None
        with suppress(BrokenPipeError):  # `poll` reports its exit
            self.stdin.write(_MESSAGE.pack(group, terminate_at, kill_at))

    def disarm(self) -> None:
        """Stop guarding the process group."""
        self.guard(0, inf, inf)

    def trigger(self) -> None:
        """Terminate the process group now. The watchdog exits afterwards."""
        assert self.stdin is not None
        self.stdin.close()


def _terminate(group: int, kill_at: float) -> None:
    kill_at = min(kill_at, now() + GRACE_SECONDS)
    if now() < kill_at:
        signal_group(group, signal.SIGTERM)
        signal_group(group, signal.SIGCONT)  # a stopped process cannot handle SIGTERM
    while now() < kill_at:
        if not signal_group(group, 0):
            return
        time.sleep(0.01)
    signal_group(group, signal.SIGKILL)


def _main() -> int:
    group, terminate_at, kill_at = 0, inf, inf
    while True:
        # A short timeout, because that of `select` does not run while the machine is suspended.
        readable, _, _ = select.select([0], [], [], max(0.0, min(0.25, terminate_at - now())))
        if readable:
            message = os.read(0, _MESSAGE.size)
            if not message:
                break
            group, terminate_at, kill_at = _MESSAGE.unpack(message)
        elif now() >= terminate_at:
            _terminate(group, kill_at)
            return EXPIRED
    if group:
        _terminate(group, kill_at)
    return 0


if __name__ == "__main__":
    sys.exit(_main())
