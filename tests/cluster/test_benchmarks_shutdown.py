"""A benchmark stops its servers and deletes their data when it is terminated."""

import os
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

BENCHMARKS = Path(__file__).parents[2] / "benchmarks"
RUN_FAKE_STORE = """
import signal, sys
import click, peers, rounds

phase = sys.argv.pop(1)

def reach(name):
    if name == phase:
        signal.raise_signal(signal.SIGTERM)

class Fake(peers.Peer):
    name = "fake"
    def launch(self):
        print(self.spawn(["sleep", "60"], "server").pid, flush=True)
        reach("launch")
    def fill(self):
        reach("fill")
    def stop(self):
        reach("stop")
        super().stop()

@click.command(cls=rounds.Benchmark)
def main():
    with rounds.running(store := Fake()):
        store.fill()

main()
"""


@pytest.mark.skipif(sys.platform != "linux", reason="the benchmarks require Linux")
@pytest.mark.parametrize("phase", ["launch", "fill", "stop"])
def test_sigterm_stops_the_servers(tmp_path, phase):
    command = [sys.executable, "-c", RUN_FAKE_STORE, phase]
    environment = {**os.environ, "ZRAFT_BENCHMARKS_DIR": str(tmp_path)}
    done = subprocess.run(command, cwd=BENCHMARKS, env=environment, capture_output=True, text=True, timeout=60)
    assert done.stdout, done.stderr
    with suppress(ProcessLookupError):
        os.kill(int(done.stdout), signal.SIGKILL)
        pytest.fail("the server was still running")
    assert done.returncode == 128 + signal.SIGTERM, done.stderr
    assert list(tmp_path.iterdir()) == []
