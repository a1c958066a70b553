"""Follows docs/tutorials/application.md: its files, commands and key presses, in the terminals that it names."""

import re
import shutil
import signal

import pytest

from tests.cluster.tutorials.page import ROOT, Command, File, Reader, steps
from tests.sampling import repetitions

pytestmark = pytest.mark.unforked  # zraft-chaos finds a node by its command line

SKIPPED = ("bin/zraft-cluster", ".venv/bin/python -m pip install")
"""The test has its own cluster on free ports, and pytest."""
KEEPS_RUNNING = re.compile(r"-m shop (display|raise-prices|worker)")
NUMBERS_VARY = re.compile(r"zraft-cli set|kill-node|pytest|\.\.\.|pid")
TERMINAL = re.compile(r"terminal (\d)", re.IGNORECASE)


class Learner:
    """Does what the page says. A step belongs to the terminal that the text before it names last."""

    def __init__(self, reader):
        self.reader = reader
        self.terminal = None
        self.programs = {}  # by terminal
        self.worker_pids = []

    def follow(self, step):
        if isinstance(step, File):
            self.reader.write(step)
            return
        for sentence in step.prose.split(". "):
            self.terminal = (TERMINAL.findall(sentence) or [self.terminal])[-1]
            self.press_keys(sentence)
        if not isinstance(step, Command):
            check_numbers(step.text, self.programs[self.terminal].expect(step.text))
        elif step.text.startswith("bin/zraft-node"):
            self.reader.cluster.heal()
        elif not step.text.startswith(SKIPPED):
            self.enter(step)

    def press_keys(self, sentence):
        program = self.programs.get(self.terminal)
        if "Ctrl-C" in sentence:
            program.interrupt()
            assert program.unread.split() == ["Aborted!"]
        if "Ctrl-Z" in sentence:
            program.signal(signal.SIGSTOP)  # SIGTSTP is ignored in a process group without a terminal
        if "`fg`" in sentence:
            program.signal(signal.SIGCONT)
        if "press enter" in sentence.lower():
            program.type("\n")

    def enter(self, command):
        if "kill-node" in command.text:
            self.reader.cluster.leader().ended_on_purpose = True
            command = command._replace(output=re.sub(r"bin/zraft-node .*", "...", command.output))  # other paths
        if KEEPS_RUNNING.search(command.text):
            self.programs[self.terminal] = self.reader.start(command)
            printed = self.programs[self.terminal].printed
            self.worker_pids += re.findall(r"pid (\d+)", printed)
        else:
            printed = self.reader.run(command, **({"PID": self.worker_pids[0]} if self.worker_pids else {}))
        if not NUMBERS_VARY.search(command.text + command.output):
            check_numbers(command.output, printed)


def check_numbers(shown, printed):
    """Prices, attempts and the revenue must be exactly as shown."""
    assert printed.split() == shown.split()


@pytest.mark.parametrize("times", [1, *repetitions([2])])
def test_the_tutorial_runs_on_one_cluster(cluster, tmp_path, times):
    shutil.copy(ROOT / "setup.cfg", tmp_path)  # the reader's pytest finds these settings too
    for _ in range(times):
        term = cluster.leader().status()["term"]
        with Reader(tmp_path, cluster) as reader:
            learner = Learner(reader)
            for step in steps("application.md"):
                learner.follow(step)
            assert [each.command for each in reader.terminals if each.process.poll() is None] == []
        assert len(learner.worker_pids) == 2
        assert cluster.leader().status()["term"] > term
        cluster.wait_converged()
        with cluster.client() as client:
            assert client.range("") == []
