"""Gives threads enough stack to reject deeply nested input."""

from __future__ import annotations

import threading

THREAD_STACK_BYTES = 8 * 1024 * 1024
"""The usual size with glibc. Pages that are never touched take no memory."""


def set_thread_stack_size() -> None:
    """Set the stack size of the threads that start from now on. Only a program may, because it affects the process.

    Python 3.12 and 3.13 limit recursion in C by depth, whatever the stack. With the 1 MiB of Alpine's images, nested
    JSON causes SIGSEGV instead of RecursionError. The main thread keeps its `ulimit -s`, so it must not parse requests
    of unlimited depth.
    """
    threading.stack_size(THREAD_STACK_BYTES)
