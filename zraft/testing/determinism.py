"""`check`: compares replays of a user's class. Its subprocesses run `zraft.testing.replay`."""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterable
from functools import partial
from pathlib import Path
from typing import Any

from zraft.client.durations import Duration, to_seconds
from zraft.local.interpreter import python_command, python_environment
from zraft.recipes.replicated.model import Model
from zraft.testing import replay
from zraft.wire.objects import pack, unpack

TIME_ZONES = ("UTC0", "EAST-13", "WEST+11", "HALF-5:30")
"""One for each process."""
CLOCK_STEP_SECONDS = 400 * 86_400 + 7 * 3_600 + 11 * 60 + 13.5
"""Changes every component of a date and time."""

CAUSES = {
    "first": "between processes: do not use clocks, random values, hash(), id() or the order of a set",
    "second": "between two replays in one process: do not use random values, global variables or class attributes",
    "restored": "after a restore from a checkpoint: store no list or dict in two places, and snapshot all state",
}


def check(cls: type, calls: Iterable[tuple[Any, ...] | partial[Any]], *, timeout: Duration = 60.0) -> None:
    """Test that a class is deterministic enough for `Replicated`. No cluster is needed.

        check(Seats, [(Seats.book, "12A", "alice"), (Seats.owner, "12A")])

    The calls are replayed in four processes with different hash seeds, clocks and time zones, and with a restore from
    a checkpoint after every call. Results and states must agree, and queries must change nothing. An exception counts
    as a result. Only the code that these calls reach is tested.

    Args:
        cls: A class at the top level of a module or script, which each process imports.
        calls: Tuples of a method or its name, followed by its arguments. For keyword arguments, use
            ``functools.partial(Seats.book, "12A", name="alice")``.
        timeout: The time limit for each process.

    Raises:
        AssertionError: The class broke a rule. The message names the call and the likely cause.
        TypeError: The class cannot be imported or replicated, or a call has invalid arguments.
        AttributeError: A method is neither a command nor a query.
    """
    __tracebackhide__ = True  # pytest shows the caller instead
    if replay.interrupt_import():
        return
    seconds = to_seconds(timeout, "timeout")
    model = Model(cls)
    encoded = [_encode(model, call) for call in calls]
    if not encoded:
        raise TypeError("calls is empty: pass at least one call")
    plan = {**_locate(cls), "calls": encoded}
    expected = None
    for number in range(len(TIME_ZONES)):
        traces = _replay_in_subprocess(plan, number, seconds)
        expected = expected or traces["first"]
        for variant, cause in CAUSES.items():
            if difference := _first_difference(expected, traces[variant], cause):
                step, problem = difference
                raise AssertionError(f"{_describe(model, encoded, step)}: {problem}")


def _encode(model: Model, call: object) -> bytes:
    if isinstance(call, partial):
        return model.encode_call(call.func.__name__, call.args, call.keywords)
    if not isinstance(call, tuple | list) or not call:
        raise TypeError(f"expected each call as a tuple (method, argument, ...), got {call!r}")
    return model.encode_call(getattr(call[0], "__name__", str(call[0])), call[1:], {})


def _locate(cls: type) -> dict[str, str]:
    module = sys.modules.get(cls.__module__)
    file = getattr(module, "__file__", None)
    if module is None or file in (None, "<stdin>") or "<locals>" in cls.__qualname__:
        raise TypeError(f"other processes cannot import {cls.__qualname__}: define it at the top level of a file")
    name = module.__spec__.name if module.__spec__ else cls.__module__  # they differ under `python -m`
    return {"module": name, "file": os.path.abspath(str(file)), "class": cls.__qualname__}


def _replay_in_subprocess(plan: dict[str, Any], number: int, timeout: float) -> Any:
    with tempfile.TemporaryDirectory(prefix="zraft-check-") as directory:
        output = Path(directory, "traces")  # not stdout, because the user's code may print
        now = time.time() + number * CLOCK_STEP_SECONDS
        try:
            done = subprocess.run(
                python_command(replay.__name__),
                input=pack({**plan, "now": now, "output": str(output)}),
                env=python_environment(PYTHONHASHSEED=str(number + 1), TZ=TIME_ZONES[number]),
                capture_output=True,
                timeout=timeout,
            )
        except subprocess.TimeoutExpired:
            advice = "fix the method that does not return, or raise `timeout`"
            raise AssertionError(f"the replay of {plan['class']} timed out after {timeout:g} s: {advice}") from None
        if not output.exists():
            lines = done.stderr.decode(errors="replace").strip().splitlines() or [f"exit status {done.returncode}"]
            raise TypeError(f"cannot replay {plan['class']} from {plan['file']} in another process: {lines[-1]}")
        return unpack(output.read_bytes())


def _first_difference(expected: Any, actual: replay.Trace, cause: str) -> tuple[int, str] | None:
    for step, (ours, theirs) in enumerate(zip(expected, actual, strict=True)):
        if isinstance(theirs, str):
            return step, theirs
        for what, (digest, text) in theirs.items():
            expected_digest, expected_text = ours[what]
            if digest != expected_digest:
                values = f" ({expected_text} != {text})" if text != expected_text else ""
                return step, f"{what} differs{values} {cause}"
    return None


def _describe(model: Model, calls: list[bytes], step: int) -> str:
    if step == 0:
        return f"{model.name}()"
    name, args, kwargs = unpack(calls[step - 1])
    arguments = [*map(replay.shorten, args), *(f"{key}={replay.shorten(value)}" for key, value in kwargs.items())]
    return f"call {step}, {model.name}.{name}({', '.join(arguments)})"
