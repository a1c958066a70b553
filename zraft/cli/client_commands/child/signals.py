"""The signals that zraft-cli forwards to a command, and how it receives them."""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import NoReturn

from zraft.cli.shared.program import handling

TERMINATING = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT)

FOR_THE_GROUP = (signal.SIGINT, signal.SIGTERM, signal.SIGQUIT, signal.SIGWINCH)
"""Signals forwarded to the whole process group.

All others go only to the command: a server may reload on SIGHUP or SIGUSR1, which would kill its children.
"""

_NOT_FORWARDED = {
    signal.SIGKILL, signal.SIGSTOP, signal.SIGCHLD,
    # These report a fault of zraft-cli itself.
    signal.SIGSEGV, signal.SIGBUS, signal.SIGILL, signal.SIGFPE, signal.SIGTRAP, signal.SIGSYS, signal.SIGPIPE,
    signal.SIGXCPU, signal.SIGXFSZ,
}  # fmt: skip
FORWARDED = sorted(signal.valid_signals() - _NOT_FORWARDED)


@contextmanager
def signal_pipe(numbers: Sequence[int]) -> Iterator[int]:
    """Catch these signals, and yield a descriptor from which each can be read as a byte."""
    reader, writer = os.pipe()
    os.set_blocking(writer, False)
    previous = signal.set_wakeup_fd(writer, warn_on_full_buffer=False)
    try:
        with handling(numbers, lambda _number: None):
            yield reader
    finally:
        signal.set_wakeup_fd(previous)
        os.close(writer)
        with open(reader, "rb") as pipe:
            unread = pipe.read()
    for number in set(unread).intersection(TERMINATING):
        signal.raise_signal(number)  # it came too late for the command, and must not be lost


class Signalled(KeyboardInterrupt):
    """Makes `cleanup_on_signals` exit by this signal. With `whole_job`, the calling script or pipeline gets it too."""

    def __init__(self, number: int, whole_job: bool = False) -> None:
        self.number = number
        self.whole_job = whole_job


@contextmanager
def cleanup_on_signals() -> Iterator[None]:
    """Let a fatal signal unwind the block before it ends the program. Python does so only for SIGINT."""

    def unwind(number: int) -> NoReturn:
        # `timeout` and a terminal that hangs up send their signal twice, which must not interrupt the cleanup.
        signal.signal(number, signal.SIG_IGN)
        raise Signalled(number)

    try:
        with handling((signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT, signal.SIGUSR1, signal.SIGUSR2), unwind):
            yield
    except Signalled as signalled:
        signal.signal(signalled.number, signal.SIG_DFL)
        os.kill(0 if signalled.whole_job else os.getpid(), signalled.number)
        raise SystemExit(128 + signalled.number) from None  # a container's first process survives the signal
