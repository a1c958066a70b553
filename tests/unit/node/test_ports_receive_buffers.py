"""A small frame that waits for a stalled actor takes little memory."""

import os
import subprocess
import sys
import time
from pathlib import Path

import pytest
import yaml
import zmq

from zraft.node.config import load_config
from zraft.node.ports import Ports

FRAMES = 1_000
MEASURE = "import sys; from tests.unit.node.test_ports_receive_buffers import measure; measure(sys.argv[1])"


def resident_bytes():
    return int(Path("/proc/self/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")


def measure(path):
    """Print the memory for each frame that a socket in a node's context has received, and nobody reads."""
    context = zmq.Context()
    _ports = Ports(context, load_config(path), None)
    receiver, sender = context.socket(zmq.PULL), context.socket(zmq.PUSH)
    receiver.rcvhwm = 0
    sender.connect(f"tcp://127.0.0.1:{receiver.bind_to_random_port('tcp://127.0.0.1')}")
    sender.send(b"")
    receiver.recv()
    before = resident_bytes()
    for _ in range(FRAMES):
        sender.send(bytes(50))
        time.sleep(0.0005)  # so that it arrives alone, like a heartbeat
    print((resident_bytes() - before) // FRAMES, flush=True)
    os._exit(0)


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="requires /proc")
def test_an_unread_frame_keeps_no_receive_buffer(tmp_path):
    cluster = {"n1": {"client": "tcp://127.0.0.1:7101", "peer": "tcp://127.0.0.1:7201"}}  # never bound
    (path := tmp_path / "n1.yaml").write_text(yaml.safe_dump({"node": "n1", "data_dir": "n1", "cluster": cluster}))
    run = subprocess.run([sys.executable, "-c", MEASURE, path], capture_output=True, text=True, timeout=120, check=True)
    assert int(run.stdout) < 1_000
