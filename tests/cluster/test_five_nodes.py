"""The ways to a larger local cluster work as the README and the programs' messages spell them."""

import re
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from tests.cluster.cluster import eventually
from zraft.local.ports import is_free

pytestmark = [pytest.mark.exclusive, pytest.mark.timeout(180)]  # consecutive ports cannot be reserved

README = (Path(__file__).parents[2] / "README.md").read_text("utf-8")


class Terminal:
    """Runs commands in a directory, and collects the output of those in the background."""

    def __init__(self, folder):
        self.folder, self.processes = folder, []

    def words(self, command):
        program, *arguments = shlex.split(command.removesuffix("&"), comments=True)
        return [Path(sys.executable).with_name(Path(program).name), *arguments]

    def run(self, command):
        subprocess.run(self.words(command), cwd=self.folder, check=True)

    def start(self, command):
        with open(self.folder / "output", "a") as output:
            self.processes.append(subprocess.Popen(self.words(command), cwd=self.folder, stdout=output, stderr=output))

    def wait_for(self, pattern):
        return eventually(pattern, lambda: re.search(pattern, (self.folder / "output").read_text()), 60)

    def stop(self):
        for process in self.processes:
            process.terminate()
            process.wait(30)


@pytest.fixture
def terminal(tmp_path):
    terminal = Terminal(tmp_path)
    yield terminal
    terminal.stop()


@pytest.fixture
def port():
    return next(first for first in range(9101, 32_000, 300) if all(map(is_free, range(first, first + 205))))


def test_five_nodes_serve_json_after_two_failures(terminal, port):
    text = README.split("## Five nodes")[1].split("\n## ")[0].replace("8101", str(port))
    init, start, *kills = re.findall(r"(?m)^    (bin/.*)", text)
    terminal.run(init)
    terminal.start(start)
    terminal.wait_for("The cluster serves")
    for kill in kills:
        terminal.run(kill)
    terminal.wait_for("(?s)n4 killed.*n5 killed")
    script = "".join(re.findall(r"(?m)^    ((?:exec|echo) .*\n)", text)).replace("8301", str(port + 200))
    printed = subprocess.check_output(["bash", "-c", script], text=True).splitlines()
    assert len(printed) == 2 and printed == re.findall("# (.*)", script)


def test_the_advice_adds_a_node_that_was_only_listed_in_the_files(terminal, port):
    terminal.run(f"zraft-cluster --init . --nodes 1 --port {port}")
    terminal.start("zraft-cluster --configs .")
    terminal.run("zraft-cli -c n1.yaml --timeout 30 set k v")
    terminal.stop()
    (terminal.folder / "n1.yaml").unlink()
    terminal.run(f"zraft-cluster --init . --nodes 2 --port {port}")
    terminal.start("zraft-cluster --configs .")
    set_aside, start, add = terminal.wait_for("n2 is not a member.*\n(.*)\n(.*)\n(.*)\n").groups()
    terminal.wait_for("n2: not running")
    terminal.run(set_aside)
    terminal.start(start)
    assert add.endswith(terminal.wait_for("waiting to be added.* (members add .*)`")[1])
    terminal.run(add)
    terminal.wait_for("n2: role (follower|leader).* started elsewhere")


def test_the_table_shows_a_member_that_was_added_with_the_command_in_its_log(terminal, port):
    terminal.run(f"zraft-cluster --init first --nodes 1 --port {port}")
    addresses = {"client": f"127.0.0.1:{port + 1}", "peer": f"127.0.0.1:{port + 101}"}
    (terminal.folder / "n2.yaml").write_text(f"node: n2\ndata_dir: n2\njoin: true\ncluster: {{n2: {addresses}}}")
    terminal.start("zraft-cluster --configs first")
    terminal.start("zraft-node n2.yaml")
    terminal.wait_for("The cluster serves")
    terminal.run(terminal.wait_for("waiting to be added.*`(.*)`")[1] + " -c first/n1.yaml")
    terminal.wait_for(f"n2: role (follower|leader).* pid {terminal.processes[1].pid}, started elsewhere")
