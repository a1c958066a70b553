"""Runs `zraft-chaos trace` beside a test, and compares its output with the excerpts in the manual."""

import re
import shlex
import subprocess
import sys
from contextlib import contextmanager

from tests.cluster.cluster import eventually
from tests.cluster.tutorials.page import ROOT, Terminal
from tests.patience import PATIENT_SECONDS

TRACE = [sys.executable, "-m", "zraft.cli.chaos", "trace"]
_LINE = re.compile(r"^ *\d\d:\d\d:\d\d\.\d{6} (.*)\n", re.MULTILINE)
_INDEX = r"\d+(?=/|\.\.\d)|(?:(?<=\d\.\.)|(?<=entry )|(?<=commit )|(?<=up to ))\d+"
_TOKEN = re.compile(rf"\.\.\.|\bn\d\b|(?P<index>{_INDEX})|\d+|.")


def lines_in(text):
    """Return the lines of a trace without their times, and with single spaces."""
    return [" ".join(line.split()) for line in _LINE.findall(text)]


def has_in_order(lines, patterns):
    """Return whether each regular expression matches a whole line, and a later one than its predecessor."""
    rest = iter(lines)
    return all(any(re.fullmatch(pattern, line) for line in rest) for pattern in patterns)


def has_excerpt(lines, excerpt, names, shift=None):
    """Return whether a trace has the lines of `excerpt`, whose nodes are renamed by `names`. Numbers may differ.

    With `shift`, each log index must be exactly that much higher than in the excerpt.

    A leader writes to its disk while it replicates, so the lines of those two paths may be interleaved in any way.
    """

    def translate(token):
        if token["index"] and shift is not None:
            return str(int(token["index"]) + shift)
        return ".*" if token[0] == "..." else r"\d+" if token[0].isdigit() else re.escape(names.get(token[0], token[0]))

    shown = lines_in(excerpt)
    assert len(shown) == len([line for line in excerpt.splitlines() if line.strip() not in ("", "...")]) > 0
    paths = [shown]
    if " Propose " in shown[0]:
        leader = shown[0].split()[0]
        own = [line for line in shown if line.startswith(leader)]
        paths = [[line for line in own if "transport" not in line]]
        paths.append([line for line in shown if not (line in own and "log_writer" in line)])
    patterns = {line: _TOKEN.sub(translate, line) for line in shown}
    return all(has_in_order(lines, map(patterns.get, path)) for path in paths)


def wait_until_traced(terminal, names):
    def is_traced(name):
        notes = re.findall(rf"^(tracing {name}|{name} is not responding)", terminal.printed, re.MULTILINE)
        return notes[-1:] == [f"tracing {name}"]

    eventually("the nodes are traced", lambda: all(map(is_traced, names)), PATIENT_SECONDS)


def wait_for_lines(terminal, *patterns):
    eventually(f"the trace has {patterns}", lambda: has_in_order(lines_in(terminal.printed), patterns), PATIENT_SECONDS)


@contextmanager
def tracing(cluster, *arguments, environment=None):
    """Yield the `Terminal` of a trace of all running nodes, once it has begun."""
    script = f"exec {shlex.join([*TRACE, *arguments])}"
    terminal = Terminal("zraft-chaos trace", script, ROOT, environment or cluster.environment, subprocess.DEVNULL)
    try:
        wait_until_traced(terminal, [node.name for node in cluster.running])
        yield terminal
    finally:
        terminal.close()
