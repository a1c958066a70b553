"""After Ctrl-C, bash continues with the next line of a pasted block. That must not skip a safety check."""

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
    for sections in (manual.SECTIONS, manual.CHANGELOG)
    for title in sections
    for number, block in enumerate(manual.blocks(title, sections), 1)
    if "until zraft-cli health" in block
]


@pytest.mark.skipif(sys.platform != "linux" or not shutil.which("setsid"), reason="requires Linux and setsid")
@pytest.mark.parametrize("block", WAITING)
def test_interrupting_the_wait_stops_no_node(block, tmp_path):
    host, log = Host(tmp_path, "127.0.0.1", ("/etc/zraft", "/opt/zraft")), tmp_path / "log"
    install(tmp_path / "bin", "zraft-cli", "exit 1")
    install(tmp_path / "bin", "sleep", f"echo waiting; exec {shutil.which('sleep')} {SECONDS}")
    for program in ("systemctl", "kubectl"):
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
