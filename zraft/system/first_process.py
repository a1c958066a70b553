"""Process 1 of a container, for which the kernel discards every signal that has no handler."""

import os
import signal
from contextlib import suppress


def exit_on_sigterm() -> None:
    """Let SIGTERM end process 1 at once, like any other process, until the program installs its own handler."""
    if os.getpid() == 1 and signal.getsignal(signal.SIGTERM) == signal.SIG_DFL:
        with suppress(ValueError):  # in another thread, the command is part of an application
            signal.signal(signal.SIGTERM, lambda number, _: os._exit(128 + number))
