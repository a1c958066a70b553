"""Requests short scheduler time slices, which reduce a thread's wakeup latency.

libzmq's I/O thread handles a frame in microseconds, but on a busy CPU it must first wait for other threads. Since Linux
6.12, a waking thread with a shorter time slice preempts them. Older kernels ignore the request.
"""

from __future__ import annotations

import ctypes
import platform
import struct
from collections.abc import Iterator
from contextlib import contextmanager, suppress

SLICE_NS = 100_000  # the shortest that Linux grants

_ATTRIBUTES = struct.Struct("=IIQiIQQQ")  # struct sched_attr; the sixth field is the time slice
_SLICE_FIELD = 5
# The numbers of the system calls sched_setattr and sched_getattr.
_CALLS = {"x86_64": (314, 315), "aarch64": (274, 275)}


def time_slice_ns() -> int:
    """Return the time slice of this thread, and of threads that it starts, in nanoseconds. Raises `OSError`."""
    return int(_read()[_SLICE_FIELD])


def set_time_slice(slice_ns: int) -> None:
    """Set the time slice of this thread and the threads it starts. 0 restores the default. Raises `OSError`."""
    attributes = _read()
    attributes[_SLICE_FIELD] = slice_ns
    _call(0, _ATTRIBUTES.pack(*attributes), 0)


@contextmanager
def short_time_slices() -> Iterator[None]:
    """Give short time slices to threads started in this context, if the system supports it."""
    before_ns = 0
    with suppress(OSError):
        before_ns = time_slice_ns()
        set_time_slice(SLICE_NS)
    try:
        yield
    finally:
        with suppress(OSError):
            set_time_slice(before_ns)


def _read() -> list[int]:
    """Return the fields of this thread's `struct sched_attr`."""
    return list(_ATTRIBUTES.unpack(_call(1, bytes(_ATTRIBUTES.size), _ATTRIBUTES.size, 0)))


def _call(which: int, attributes: bytes, *rest: int) -> bytes:
    """Call sched_setattr or sched_getattr for this thread. glibc has these functions only since 2.41."""
    numbers = _CALLS.get(platform.machine())
    if numbers is None or platform.system() != "Linux":
        raise OSError(f"custom time slices are not supported on {platform.system()}, {platform.machine()}")
    buffer = ctypes.create_string_buffer(attributes, len(attributes))
    if ctypes.CDLL(None, use_errno=True).syscall(numbers[which], 0, buffer, *rest):
        number = ctypes.get_errno()
        raise OSError(number, "the kernel rejected the time slice request")
    return buffer.raw
