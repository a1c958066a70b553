"""Runs what the container of the one-node trial would run, without a container engine."""

import json
import os
import re
import shlex
import subprocess
import sys
from contextlib import closing
from pathlib import Path

from tests.cluster.runbooks import manual
from zraft.local.ports import PortReservation

PROGRAMS = Path(sys.executable).parent


def test_the_trial_serves_the_command_of_the_guide(tmp_path):
    [block] = manual.blocks("Try one node in Docker")
    _, start, use = map(shlex.split, block.splitlines())
    image = (manual.DEPLOY / "Containerfile").read_text()
    [entrypoint] = json.loads(re.search(r"^ENTRYPOINT (.*)", image, re.MULTILINE)[1])
    [volume] = re.findall(r"^VOLUME (.*)", image, re.MULTILINE)
    program, *arguments = use[use.index(start[start.index("--name") + 1]) + 1 :]

    with closing(PortReservation()) as ports:
        client, peer = ports.take(), ports.take()
        config = tmp_path / Path(start[-1]).name
        text = (manual.DEPLOY / config.name).read_text()
        # Outside a container, "*" would open the port to the network.
        for old, new in {"*": "127.0.0.1", ":7101": f":{client}", ":7201": f":{peer}"}.items():
            text = text.replace(old, new)
        config.write_text(text.replace(f"data_dir: {volume}/", f"data_dir: {tmp_path}/"))
        environment = {**os.environ, "ZRAFT_ENDPOINTS": f"tcp://127.0.0.1:{client}"}

        def run(*arguments):
            command = [PROGRAMS / program, "--timeout", "30", *arguments]
            return subprocess.run(command, env=environment, stdout=subprocess.PIPE, text=True, check=True).stdout

        with subprocess.Popen([PROGRAMS / entrypoint, config]) as node:
            try:
                run(*arguments)
                assert run("get", "k") == "v\n"
            finally:
                node.terminate()
    assert node.returncode == 0
    assert (tmp_path / "node").is_dir()
