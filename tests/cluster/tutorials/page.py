"""Reads a page of docs/tutorials/, and follows its steps as a reader would.

`steps` finds three kinds of blocks:

- `Command`: a `$ ` line in an indented block, with the output shown below it. A trailing backslash continues the line.
- `Output`: an indented block without a `$ ` line, such as the later output of a program in another terminal.
- `File`: a fenced block whose first line is `# NAME`, or `# NAME (continued)` for an addition to that file.

In shown output, `...` matches any text within a line, and a line that is only `...` matches any number of lines.
Numbers and the width of gaps may differ. A test gives each step to a `Reader`:

    with Reader(tmp_path, cluster) as reader:
        for step in steps("raft.md"):
            if isinstance(step, File):
                reader.write(step)
            elif step.text.startswith("bin/zraft-cli watch"):
                watcher = reader.start(step)
            ...
            else:
                reader.run(step, LEADER=cluster.wait_for_leader())
"""

import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import sysconfig
import tempfile
import textwrap
import time
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parents[3]
SECONDS = 60.0
POLL_SECONDS = 0.02

_BLOCKS = re.compile(
    r"^```\w*\n(?P<fenced>(?s:.*?))^```$|^#+ (?P<heading>.*)|(?<=\n\n)(?P<indented> {4}.*\n(?:\n* {4}.*\n)*)",
    re.MULTILINE,
)
_FILE_NAME = re.compile(r"# (?P<name>[\w./-]+\.\w+)(?P<continued> \(continued\))?\n")
_COMMANDS = re.compile(r"^\$ ((?:.*\\\n)*.*)\n", re.MULTILINE)

# For machines without netcat: send the input, close the sending side, and print the responses.
_NETCAT = """
import socket, sys
with socket.create_connection((sys.argv[-2], int(sys.argv[-1])), timeout=10) as connection:
    connection.sendall(sys.stdin.buffer.read())
    connection.shutdown(socket.SHUT_WR)
    sys.stdout.write(connection.makefile().read())
"""


class Command(NamedTuple):
    text: str
    output: str
    heading: str
    prose: str
    """The text between the previous block or heading and this block. Only a block's first command has any."""


class Output(NamedTuple):
    text: str
    heading: str
    prose: str


class File(NamedTuple):
    name: str
    text: str
    is_addition: bool


def steps(name):
    """Return the commands, outputs and files of docs/tutorials/`name`, in order. Other fenced blocks are skipped."""
    page = (ROOT / "docs/tutorials" / name).read_text("utf-8")
    found, heading, end = [], "", 0
    for block in _BLOCKS.finditer(page):
        prose, end = " ".join(page[end : block.start()].split()), block.end()
        if block["heading"]:
            heading = block["heading"]
        elif block["indented"]:
            found += _transcript(textwrap.dedent(block["indented"]), heading, prose)
        elif first := _FILE_NAME.match(block["fenced"]):
            found.append(File(first["name"], block["fenced"], bool(first["continued"])))
    return found


def _transcript(block, heading, prose):
    output, *rest = _COMMANDS.split(block)
    if output:
        yield Output(output, heading, prose)
    for text, shown in zip(rest[::2], rest[1::2], strict=True):
        yield Command(text, shown, heading, prose)
        prose = ""


def pattern(shown):
    """Return a regular expression for the lines of `shown`. Blank lines are ignored."""
    lines = [line.strip() for line in shown.splitlines() if line.strip()]
    parts = [r"(?:.*\n)*?" if line == "..." else rf"\s*?{_line_pattern(line)}[ \t]*\n" for line in lines]
    return re.compile("".join(parts))


def _line_pattern(line):
    def translate(token):
        if token == "...":
            return ".*"
        return r"\d+" if token.isdigit() else r"[ \t]+" if token.isspace() else re.escape(token)

    return "".join(map(translate, re.split(r"(\.\.\.|\d+|\s+)", line)))


def matches(shown, printed):
    """Return whether `printed` is the output that a page shows, and nothing else."""
    return bool(pattern(shown).fullmatch(printed.rstrip() + "\n" if printed.strip() else ""))


class Terminal:
    """A running command, and what it has printed. Signals reach all of its processes."""

    def __init__(self, command, script, folder, environment, stdin):
        self.command = command
        self._seen = 0
        self._screen = tempfile.TemporaryFile()  # noqa: SIM115 (`close` closes it)
        streams = {"stdin": stdin, "stdout": self._screen, "stderr": self._screen}
        self.process = subprocess.Popen(
            ["bash", "-c", script], cwd=folder, env=environment, start_new_session=True, **streams
        )

    @property
    def printed(self):
        """All output so far, including stderr."""
        descriptor = self._screen.fileno()
        return os.pread(descriptor, os.fstat(descriptor).st_size, 0).decode(errors="replace")

    @property
    def unread(self):
        """The output that `expect` has not matched yet."""
        return self.printed[self._seen :]

    def expect(self, shown):
        """Wait until the next lines of output match `shown`, and return them."""
        expected, deadline = pattern(shown), time.monotonic() + SECONDS
        while True:
            is_last_chance = self.process.poll() is not None or time.monotonic() > deadline
            if match := expected.match(self.unread):
                self._seen += match.end()
                return match[0]
            assert not is_last_chance, _mismatch(self.command, shown, self.unread)
            time.sleep(POLL_SECONDS)

    def type(self, text):
        os.write(self.process.stdin.fileno(), text.encode())

    def signal(self, number):
        with suppress(ProcessLookupError, PermissionError):  # macOS raises the latter if only zombies are left
            os.killpg(self.process.pid, number)

    def interrupt(self):
        """Press Ctrl-C, and wait for the command to end."""
        self.signal(signal.SIGINT)
        self.process.wait(SECONDS)

    def close(self):
        if self.process.poll() is None:
            self.signal(signal.SIGKILL)
        self.process.communicate()
        print(f"$ {self.command}", self.printed, sep="\n")  # pytest shows this if the test fails
        self._screen.close()


def _mismatch(command, shown, printed):
    return f"$ {command}\n--- the page shows:\n{shown}--- the command printed:\n{printed}"


class Reader:
    """Follows steps in `folder`, which stands in for a checkout whose programs use `cluster`.

    In commands and files, the ports of configs/ are replaced with those of `cluster`. So is each placeholder that is
    given as a keyword, such as `PID=1234`. The test itself must start and stop nodes, through `cluster`.
    """

    def __init__(self, folder, cluster):
        self.folder, self.cluster = folder, cluster
        self.terminals = []
        self._state = folder / ".shell"
        python = shlex.quote(sys.executable)
        for program in (ROOT / "bin").glob("zraft-*"):
            installed = Path(sysconfig.get_path("scripts"), program.name)
            self.add_program(f"bin/{program.name}", f"{python} {shlex.quote(str(installed))}")
        self.add_program(".venv/bin/python", python)
        if not shutil.which("nc"):
            self.add_program(".path/nc", f"{python} -c {shlex.quote(_NETCAT)}")
        self.environment = cluster.environment | {
            "PATH": f"{folder / '.path'}{os.pathsep}{os.environ['PATH']}",
            # In its shared directory, pytest would clean up after other runs, and print a warning if it cannot.
            "PYTEST_ADDOPTS": shlex.quote(f"--basetemp={folder / '.pytest'}"),
            "PYTHONPATH": str(ROOT),
            "PYTHONUNBUFFERED": "1",  # as on a terminal
        }

    def __enter__(self):
        return self

    def __exit__(self, *_error):
        for terminal in self.terminals:
            terminal.close()
        self._state.unlink(missing_ok=True)

    def add_program(self, name, command):
        """Create the program `name`, which runs `command` with its arguments. Programs in .path/ are on the PATH."""
        path = self.folder / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(f'#!/bin/sh\nexec {command} "$@"\n', "utf-8")
        path.chmod(0o755)

    def localize(self, text, **placeholders):
        """Return `text` with the ports of the cluster and the values of the placeholders."""
        replacements = dict(placeholders)
        for name, node in self.cluster.nodes.items():
            ports = {"710": node.endpoint.rpartition(":")[2], "720": node.peer_port, "730": node.json_port}
            replacements |= {prefix + name.removeprefix("n"): port for prefix, port in ports.items()}
        return re.sub(r"\w+", lambda word: str(replacements.get(word[0], word[0])), text)

    def write(self, file):
        """Create a file or add to it. Its name is relative to the checkout."""
        path = self.folder / file.name
        before = path.read_text("utf-8") + "\n\n" if file.is_addition else ""
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(before + self.localize(file.text), "utf-8")

    def start(self, command, **placeholders):
        """Start a command in a new terminal, wait for the output that is shown, and return the `Terminal`."""
        text = self.localize(command.text, **placeholders)
        terminal = self._open(text, text, subprocess.PIPE)
        terminal.expect(self.localize(command.output, **placeholders))
        return terminal

    def run(self, command, *, status=0, repeat=False, **placeholders):
        """Run a command to its end, check its exit status (unless None) and its output, and return the output.

        With `repeat`, the command runs again until both are right. Use it for reads that follow an asynchronous change.
        Variables, functions and the working directory carry over to the next `run`.
        """
        text, shown = (self.localize(part, **placeholders) for part in (command.text, command.output))
        state = shlex.quote(str(self._state))
        save = shlex.quote(f"{{ export -p; declare -f; }} > {state}")
        script = f'[ -e {state} ] && . {state} && cd "$PWD"\ntrap {save} EXIT\nset -a -o pipefail\n{text}'
        deadline = time.monotonic() + SECONDS
        while True:
            terminal = self._open(text, script, subprocess.DEVNULL)
            actual, printed = terminal.process.wait(SECONDS), terminal.printed
            self.terminals.pop().close()
            if status in (None, actual) and matches(shown, printed):
                return printed
            assert repeat and time.monotonic() < deadline, f"status {actual}\n{_mismatch(text, shown, printed)}"
            time.sleep(POLL_SECONDS)

    def _open(self, text, script, stdin):
        self.terminals.append(Terminal(text, script, self.folder, self.environment, stdin))
        return self.terminals[-1]
