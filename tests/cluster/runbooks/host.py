"""What machines and pods share: a directory in place of the file system, and an address on the loopback interface."""

import os
import random
import re
import subprocess
import sys
import time

from tests.cluster.runbooks.manual import ROOT
from tests.cluster.runbooks.stand_in import install

SECONDS = 90
TUNING = "election_timeout_ms: [1000, 2000]\nheartbeat_ms: 100\nsnapshot: {entries: 100, keep: 10}\n"
"""Added to each configuration, so that a busy machine causes no elections, and new nodes need a snapshot."""


def wait_for(condition, what):
    deadline = time.monotonic() + SECONDS
    while not (result := condition()):
        assert time.monotonic() < deadline, f"timeout while waiting for {what}"
        time.sleep(0.1)
    return result


def new_subnet():
    """Return the first three bytes of loopback addresses on which a test can use the ports of the manual."""
    rng = random.SystemRandom()
    return f"127.{rng.randrange(1, 255)}.{rng.randrange(256)}"


def install_zraft(directory, code=ROOT, prologue=""):
    """Install the programs of the zraft package in `code`."""
    for name, module in (("zraft-cli", "main"), ("zraft-node", "node")):
        program = (
            f"import sys; sys.argv[0] = '{name}'; sys.path[0] = '{code}'; import zraft.cli.{module} as m; m.main()"
        )
        install(directory, name, f'{prologue}\nexec "{sys.executable}" -c "{program}" "$@"')


class Host:
    """`paths` are the absolute paths that are redirected into `root`."""

    def __init__(self, root, address, paths):
        root.mkdir(parents=True, exist_ok=True)
        self.root, self.address, self.paths = root, address, paths
        self.subnet = address.rpartition(".")[0]
        self.environment = {name: value for name, value in os.environ.items() if not name.startswith("ZRAFT_")}
        self.environment["PATH"] = f"{root / 'bin'}:{os.environ['PATH']}"
        self.environment.pop("PYTHONDONTWRITEBYTECODE", None)  # compiling would dominate each command
        self.variables = {}  # exported in the operator's shell, which services do not inherit from

    def localize(self, text):
        """Replace the paths and addresses in a command or a file."""
        if self.paths:
            text = re.sub(rf"(?<![\w/.}}])(?={'|'.join(self.paths)})", str(self.root), text)
        text = re.sub(r"\bzraft-(\d)\.zraft\b", rf"{self.subnet}.1\1", text)
        return text.replace("10.0.0.", f"{self.subnet}.").replace('"*:', f'"{self.address}:')

    def spawn(self, command, **environment):
        """Start a service in its own session, as a service manager does. It logs to the file `journal`."""
        with (self.root / "journal").open("ab") as journal:
            streams = {"stdin": subprocess.DEVNULL, "stdout": journal, "stderr": journal}
            environment = self.environment | environment
            return subprocess.Popen(command, env=environment, cwd=self.root, start_new_session=True, **streams)
