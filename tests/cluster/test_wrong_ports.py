"""Each kind of connection to each kind of other server: a clear error, and no abort, leak or busy loop.

Every program runs in a process of its own, because libzmq could abort it.
"""

import re
import socket
import subprocess
import sys
import time
import urllib.error
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import pytest
import yaml

from tests.other_servers import OTHER_SERVERS, OtherServer
from zraft.local.cluster import eventually
from zraft.local.ports import PortReservation

pytestmark = [pytest.mark.exclusive, pytest.mark.skipif(sys.platform != "linux", reason="requires /proc")]

PROGRAMS = Path(sys.executable).parent
PATIENT_SECONDS = 120
WATCHED_SECONDS = 4
CLEAR = "is not a zraft node|check that it is the `client` address|has authentication disabled"
UNREACHED = "cannot be reached|no node can be reached|this client cannot reach"

SYNC = """
import sys, zraft
with zraft.Client(sys.argv[1], credentials=sys.argv[2] or None, timeout=2) as client:
    while True:
        try: client.get("k")
        except zraft.Unavailable as error: print(error, flush=True)
"""
ASYNC = """
import asyncio, sys, zraft
async def main():
    async with zraft.AsyncClient(sys.argv[1], credentials=sys.argv[2] or None, timeout=2) as client:
        while True:
            try: await client.get("k")
            except zraft.Unavailable as error: print(error, flush=True)
asyncio.run(main())
"""


class Trial(ExitStack):
    """One program that is given the address of `other`. Each kind returns a function that says what it reports."""

    def __init__(self, folder, other, auth):
        super().__init__()
        folder.mkdir()
        self.folder, self.other, self.auth = folder, other, auth
        self.ports = self.enter_context(closing(PortReservation()))
        self.credentials = ["--credentials", auth / "admin.key"] if auth else []
        self.processes = []

    def start(self, *command):
        log = self.folder / f"{len(self.processes)}.log"
        with log.open("w") as output:
            process = self.enter_context(subprocess.Popen(command, stdout=output, stderr=output))
        self.callback(process.kill)
        self.processes.append(process)
        return log.read_text

    def address(self):
        return f"tcp://127.0.0.1:{self.ports.take()}"

    def node(self, name, cluster, **settings):
        settings |= {"node": name, "data_dir": name, "cluster": cluster}
        settings |= {"auth_dir": str(self.auth)} if self.auth else {}
        (path := self.folder / f"{name}.yaml").write_text(yaml.safe_dump(settings))
        return self.start(PROGRAMS / "zraft-node", path)

    def client(self, source=SYNC):
        return self.start(sys.executable, "-c", source, self.other.endpoint, *(self.credentials[1:] or [""]))

    def async_client(self):
        return self.client(ASYNC)

    def cli(self):
        def run():
            command = [PROGRAMS / "zraft-cli", "-e", self.other.endpoint, *self.credentials, "get", "k"]
            done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENT_SECONDS)
            assert done.returncode == 3, done.stderr
            return done.stderr

        return run

    def gateway(self):
        url = f"http://127.0.0.1:{self.ports.take()}"
        log = self.start(PROGRAMS / "zraft-etcd", "-e", self.other.endpoint, *self.credentials, "--listen", url)
        return lambda: fetch(f"{url}/v3/kv/range", b'{"key": "aw=="}') + log().partition("\n")[2]

    def console(self):
        url = f"http://127.0.0.1:{self.ports.take()}"
        log = self.start(PROGRAMS / "zraft-web", "-e", self.other.endpoint, *self.credentials, "--listen", url)
        [console] = self.processes
        eventually("the console starts or exits", lambda: "token=" in log() or console.poll(), PATIENT_SECONDS)
        if console.poll():
            return log
        (token,) = re.findall(r"token=([\w-]+)", log())
        return lambda: fetch(f"{url}/api/cluster", None, {"Authorization": f"Bearer {token}"})

    def peer(self):
        """The `peer` address of n2 is wrong. It still reaches n1, which sends its responses to that address."""
        cluster = {name: {"client": self.address(), "peer": self.address()} for name in ("n1", "n2")}
        bind = dict(cluster["n2"])
        cluster["n2"]["peer"] = self.other.endpoint
        self.node("n2", cluster, bind=bind)
        return self.node("n1", cluster)

    def link_to_the_leader(self):
        """A follower serves its JSON lines port as a client of the leader, whose `client` address is wrong."""
        cluster = {name: {"client": self.address(), "peer": self.address()} for name in ("n1", "n2")}
        bind, port = dict(cluster["n1"]), self.ports.take()
        cluster["n1"]["client"] = self.other.endpoint
        self.node("n1", cluster, bind=bind, election_timeout_ms=[2_000, 2_100])
        role = {"json_role": "read"} if self.auth else {}
        self.node("n2", cluster, json=f"127.0.0.1:{port}", election_timeout_ms=[50_000, 60_000], **role)

        def ask():
            with suppress(ConnectionError), socket.create_connection(("127.0.0.1", port), PATIENT_SECONDS) as lines:
                lines.sendall(b'{"op": "get", "key": "k"}\n')
                with lines.makefile() as responses:
                    return responses.readline()
            return ""

        return ask


def fetch(url, body, headers=()):
    request = urllib.request.Request(url, body, dict(headers))
    try:
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request) as response:
            return response.read().decode()
    except urllib.error.HTTPError as error:
        with error:
            return error.read().decode()
    except urllib.error.URLError:  # it is still starting
        return ""


def usage(process):
    """Return its CPU time in seconds, and the number of its descriptors."""
    fields = Path(f"/proc/{process.pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / 100, len(list(Path(f"/proc/{process.pid}/fd").iterdir()))


def check(trial, kind, name):
    report = kind(trial)
    expected = f"{trial.other.endpoint}[^;]*({CLEAR})" if name != "silence" else UNREACHED
    if kind is Trial.link_to_the_leader:
        expected = '"ok": ?true'  # the follower forwards the request instead
    if kind is Trial.console and trial.auth and name == "echo" and trial.processes[0].poll():
        # An echo looks like a node without authentication, and a console exits if it learns that as it starts.
        assert trial.processes[0].returncode == 2 and re.fullmatch(f"zraft-web: {expected}.*\n", report())
        return

    def is_reported():
        text = report()
        assert [process.poll() for process in trial.processes] == [None] * len(trial.processes), (name, text)
        return trial.other.accepted and re.search(expected, text)

    eventually(f"{name} is reported", is_reported, PATIENT_SECONDS)
    before, began, accepted = list(map(usage, trial.processes)), time.monotonic(), trial.other.accepted
    while time.monotonic() < began + WATCHED_SECONDS:
        is_reported()
        time.sleep(0.2)
    seconds = time.monotonic() - began
    for (cpu_before, files_before), (cpu, files) in zip(before, map(usage, trial.processes), strict=True):
        assert cpu - cpu_before < 0.25 * seconds and files < files_before + 12, name
    assert trial.other.accepted - accepted < 60 * seconds, name
    eventually(f"the connections to {name} are closed", lambda: len(trial.other.open) <= 3)


KINDS = [
    Trial.client,
    Trial.async_client,
    Trial.cli,
    Trial.gateway,
    Trial.console,
    Trial.peer,
    Trial.link_to_the_leader,
]


@pytest.mark.sample(2)
@pytest.mark.parametrize("has_auth", [False, pytest.param(True, marks=pytest.mark.repetition)], ids=["plain", "curve"])
@pytest.mark.parametrize("kind", KINDS, ids=lambda kind: kind.__name__)
def test_another_server_gets_a_clear_error(tmp_path, kind, has_auth):
    auth = tmp_path / "auth" if has_auth else None
    if auth:
        subprocess.run([PROGRAMS / "zraft-cli", "auth", "init", auth], check=True, capture_output=True)

    def run(number, name):
        with OtherServer(OTHER_SERVERS[name]) as other, Trial(tmp_path / str(number), other, auth) as trial:
            check(trial, kind, name)

    with ThreadPoolExecutor(len(OTHER_SERVERS)) as pool:
        list(pool.map(run, range(len(OTHER_SERVERS)), OTHER_SERVERS))
