"""Lets commands clean up before a signal ends the program."""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from typing import NoReturn

from zraft.cli.shared.program import handling
from zraft.system.platforms import IS_UNIX

_FATAL = (signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT, signal.SIGUSR1, signal.SIGUSR2) if IS_UNIX else ()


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
        with handling(_FATAL, unwind):
            yield
    except Signalled as signalled:
        signal.signal(signalled.number, signal.SIG_DFL)
        os.kill(0 if signalled.whole_job else os.getpid(), signalled.number)
        raise SystemExit(128 + signalled.number) from None  # a container's first process survives the signal
