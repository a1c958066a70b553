"""The blocks that wait until a node can be stopped, as an operator pastes them."""

import os
import select
import shutil
import subprocess
import sys

import pytest

from tests.cluster.runbooks import manual
from tests.cluster.runbooks.host import SECONDS, Host
from tests.cluster.runbooks.stand_in import install

WAITING = [
    pytest.param(block, id=f"{title} {number}")
    for title in manual.SECTIONS
    for number, block in enumerate(manual.blocks(title), 1)
    if "until zraft-cli health" in block
]


@pytest.mark.skipif(sys.platform != "linux" or not shutil.which("setsid"), reason="requires Linux and setsid")
@pytest.mark.parametrize("block", WAITING)
def test_interrupting_the_wait_stops_no_node(block, tmp_path):
    """After Ctrl-C, bash continues with the next line of a pasted block. That must not skip a safety check."""
    host, log = Host(tmp_path, "127.0.0.1", ("/etc/zraft", "/opt/zraft")), tmp_path / "log"
    install(tmp_path / "bin", "zraft-cli", '[ "$1" = backup ]')
    install(tmp_path / "bin", "sleep", f"echo waiting; exec {shutil.which('sleep')} {SECONDS}")
    for program in ("systemctl", "kubectl", "docker", "replace-secret"):
        install(tmp_path / "bin", program, f'echo "$@" >>"{log}"')
    install(tmp_path / "bin", "runuser", "")  # the check before the wait
    keyboard, terminal = os.openpty()

    def expect(text):
        screen = b""
        while text not in screen:
            assert select.select([keyboard], [], [], SECONDS)[0], screen
            screen += os.read(keyboard, 4096)

    environment = host.environment | {"TERM": "xterm", "PS1": "prompt>", "HISTFILE": "", "INPUTRC": os.devnull}
    streams = {"stdin": terminal, "stdout": terminal, "stderr": terminal}
    shell = subprocess.Popen(["setsid", "--ctty", "bash", "--norc", "-i"], env=environment, **streams)
    try:
        expect(b"prompt>")
        os.write(keyboard, f"\x1b[200~{host.localize(block)}\x1b[201~\n".encode())
        expect(b"waiting")
        log.write_text("")
        os.write(keyboard, b"\x03")
        expect(b"prompt>")
    finally:
        shell.kill()
        shell.wait()
        os.close(keyboard)
        os.close(terminal)
    assert log.read_text() == ""


@pytest.mark.skipif(sys.platform != "linux", reason="requires GNU sed")
@pytest.mark.parametrize("setting", [b"node: n1\n", b"node: n1\r\n", b'node: "n1"  # it\'s the first\n'])
def test_the_name_of_the_node_is_read_from_its_configuration(setting):
    lines = {line for block in WAITING for line in block.values[0].splitlines() if "node=$(sed" in line}
    assert lines
    for line in lines:
        script = line.replace("/etc/zraft/node.yaml", "") + '; echo "$node"'
        assert subprocess.check_output(["bash", "-c", script], input=b"# node: n2\n" + setting) == b"n1\n"
