"""The signals that zraft-cli forwards to a command, and how it receives them."""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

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
