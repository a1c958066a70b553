"""Pastes command blocks into a shell, and repeats or interrupts them."""

import os
import re
import signal
import subprocess
import tempfile
import time
from contextlib import suppress
from itertools import cycle
from typing import NamedTuple

from tests.cluster.runbooks import manual
from tests.cluster.runbooks.host import SECONDS

# As in a terminal, the lines after a failed command still run. The block has failed if any of its commands has.
SCRIPT = "trap 'failure=$?' ERR\n{}\nexit ${{failure:-$?}}"
INTERRUPTIONS = 2


class Result(NamedTuple):
    status: int
    output: str


class Operator:
    """Follows the manual. `habit` is "repeats", "interrupts" or "once"."""

    def __init__(self, habit):
        self.habit = habit
        self.pending, self.failed_repetitions = set(), []
        self.observers = []  # functions whose results change when a step takes effect
        self._signals = cycle([signal.SIGKILL, signal.SIGINT])

    def steps(self, title):
        """Return the command blocks of a section. The test fails unless it runs all of them."""
        self.pending.update(manual.blocks(title))
        return manual.blocks(title)

    def follow(self, host, step, *, again=None, answer="", **replacements):
        """Run a step according to the habit, and return its output.

        A repetition must succeed too, unless its output matches `again`. `answer` is typed at a prompt.
        """
        if self.habit == "once":
            return self.once(host, step, answer=answer, **replacements)
        if self.habit == "repeats":
            output = self.once(host, step, answer=answer, **replacements)
            result = self.run(host, step, answer=answer, **replacements)
        else:
            output = ""
            for changes in range(1, INTERRUPTIONS + 1):
                result = self.run(host, step, answer=answer, interrupt_after=changes, **replacements)
                output += result.output
                if result.status == 0:
                    return output
            result = self.run(host, step, answer=answer, **replacements)
        deadline = time.monotonic() + SECONDS
        while "another change is in progress" in result.output and time.monotonic() < deadline:
            result = self.run(host, step, answer=answer, **replacements)  # the manual says to wait
        if result.status and not (again and re.search(again, result.output)):
            self.failed_repetitions.append(f"{step}{result.output}")  # the test continues, to see what was lost
        return output + result.output

    def once(self, host, step, **options):
        """Run a step that must succeed, and return its output."""
        status, output = self.run(host, step, **options)
        assert status == 0, output
        return output

    def fail(self, host, step, message, **options):
        """Run a step that must fail with this message."""
        status, output = self.run(host, step, **options)
        assert status != 0 and message in output, output

    def run(self, host, step, *, answer="", interrupt_after=None, **replacements):
        """Run a step in the operator's home directory on `host`. The keywords replace names and placeholders."""
        self.pending.discard(step)
        step = host.localize(step)
        for old, new in replacements.items():
            assert old in step, f"{old} is not in {step}"
            step = step.replace(old, str(new))
        with tempfile.TemporaryFile("w+") as keyboard, tempfile.TemporaryFile("a+") as screen:
            print(answer, file=keyboard, flush=True)
            keyboard.seek(0)
            started, streams = time.monotonic(), {"stdin": keyboard, "stdout": screen, "stderr": screen}
            command, environment = ["bash", "-c", SCRIPT.format(step)], host.environment | host.variables
            shell = subprocess.Popen(command, cwd=host.home, env=environment, start_new_session=True, **streams)
            try:
                if interrupt_after:
                    self._interrupt(shell, interrupt_after)
                shell.wait(SECONDS)
                for stand_in in host.stand_ins:
                    stand_in.wait_until_idle()
            finally:
                if shell.poll() is None:
                    os.killpg(shell.pid, signal.SIGKILL)
                screen.seek(0)
                result = Result(shell.wait(), screen.read())
                print(f"--- {host.root.name}: status {result.status} after {time.monotonic() - started:.1f} s")
                print(step.strip(), result.output[-2000:], sep="\n")
        return result

    def _interrupt(self, shell, changes):
        """Signal the shell and its commands as soon as they have changed something that many times."""
        deadline, seen = time.monotonic() + SECONDS, [observe() for observe in self.observers]
        while changes and shell.poll() is None and time.monotonic() < deadline:
            time.sleep(0.005)
            before, seen = seen, [observe() for observe in self.observers]
            changes -= seen != before
        if shell.poll() is None:
            with suppress(ProcessLookupError):
                os.killpg(shell.pid, next(self._signals))
