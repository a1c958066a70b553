"""A machine with a stand-in for systemd, which runs the units that the manual installs."""

import os
import re
import shlex
import shutil
import socket
import threading
from contextlib import suppress

from tests.cluster.runbooks.host import SECONDS, TUNING, Host, install_zraft
from tests.cluster.runbooks.manual import DEPLOY
from tests.cluster.runbooks.packages import Packages
from tests.cluster.runbooks.stand_in import Failed, StandIn, install

PATHS = ("/etc/zraft", "/etc/systemd/", "/opt/zraft", "/usr/local/sbin", "/var/lib/zraft")
DATA_DIRS = {"n1": "../../var/lib/zraft", "n2": '"/var/lib/zraft"', "n3": "'../../var/lib/zraft/'  # a comment"}
"""Other spellings of the manual's `data_dir`, which every runbook must accept. Other nodes keep the manual's."""


class Machine(Host):
    """Its shell has the operator's credentials and the current `zraft-cli`, as the manual requires."""

    def __init__(self, root, address, home):
        super().__init__(root, address, PATHS)
        self.home = home
        self.config, self.data = root / "etc/zraft/node.yaml", root / "var/lib/zraft"
        self.link = root / "opt/zraft"
        self.node = self.gateway = None
        self.enabled = set()
        self._loaded = {}
        self._jobs = threading.Lock()
        for directory in ("etc/systemd/system", "opt", "usr/local/sbin"):
            (root / directory).mkdir(parents=True)
        self.environment["PATH"] = f"{root / 'usr/local/sbin'}:{self.environment['PATH']}"
        self.environment.pop("PYTHONPATH", None)  # it would override the installed version
        programs = root / "bin"
        install_zraft(programs)
        (programs / "zraft-node").unlink()  # the one on a real PATH is the installed version, which may be old
        # All processes have the user of the test.
        install(programs, "useradd", "")
        install(programs, "runuser", '[ "$1 $3" = "-u --" ] && USER=$2 exec "${@:4}"')
        install(programs, "install", f'[ "$2" = -o ] && set -- "$1" "${{@:4}}"\nexec {shutil.which("install")} "$@"')
        install(programs, "sync", "")  # it would wait for the writes of all other tests
        install(programs, "journalctl", f'[ "$*" = "-u zraft" ] && exec cat "{root}/journal"')
        self.packages = Packages(programs)
        self.stand_ins = [StandIn(programs, "systemctl", self._systemctl), self.packages.pip]

    def configure(self, text, node):
        """Install a configuration from the manual, and the keys."""
        shutil.copytree(self.home / "auth", self.config.parent / "auth", ignore=shutil.ignore_patterns("admin.key"))
        text = re.sub(r"^node: \w+", f"node: {node}", text)
        if node in DATA_DIRS:
            text, count = re.subn(r"^data_dir: .*", f"data_dir: {DATA_DIRS[node]}", text, flags=re.MULTILINE)
            assert count == 1
        self.config.write_text(self.localize(text) + TUNING)

    def check_out(self, code):
        """Switch this machine's checkout to `code`, and return its path. As with git, ignored files remain."""
        checkout = self.root / "checkout"
        shutil.copytree(DEPLOY, checkout / "deploy", dirs_exist_ok=True)
        (checkout / "deploy/zraft-env").write_text(self.localize((DEPLOY / "zraft-env").read_text()))
        (checkout / "zraft").unlink(missing_ok=True)
        (checkout / "zraft").symlink_to(code / "zraft")
        return checkout

    def add_gateway(self):
        """Install the gateway's unit, edited for plain HTTP on this machine's address."""
        options = f"--listen http://{self.address}:2379 --credentials {self.home}/auth/admin.key"
        unit = (DEPLOY / "zraft-etcd.service").read_text().replace("\\\n", "")
        (self.root / "etc/systemd/system/zraft-etcd.service").write_text(re.sub(r"--listen .*", options, unit))

    def copy_node_from(self, other):
        """Copy a node's files, and change its own addresses to those of this machine."""
        shutil.copytree(other.data, self.data)
        shutil.copytree(other.config.parent, self.config.parent)
        text = other.config.read_text().replace(str(other.root), str(self.root))
        self.config.write_text(text.replace(f"{other.address}:", f"{self.address}:"))

    @property
    def is_running(self):
        return self.node is not None and self.node.poll() is None

    def crash(self):
        for process in filter(None, (self.node, self.gateway)):
            process.kill()
            process.wait()

    def lose_disk(self):
        self.crash()
        shutil.rmtree(self.data)

    def state(self):
        """Return a value that changes whenever a command changes this machine."""
        files = set()
        with suppress(OSError):  # a file is being moved
            files = {path for path in self.root.glob("var/lib/*/*") if path.suffix not in (".wal", ".snapshot")}
            files.add(self.config.stat().st_mtime_ns)
        environments = {name: os.path.realpath(self.link.parent / name) for name in os.listdir(self.link.parent)}
        return files, self.is_running and self.node.pid, environments

    def close(self):
        self.crash()
        for stand_in in self.stand_ins:
            stand_in.close()
        self.crash()

    def _systemctl(self, arguments, _streams):
        with self._jobs:
            match arguments:
                case ["start", "zraft"]:
                    self._start()
                case ["stop", "zraft"]:
                    self._stop()
                case ["restart", "zraft"]:
                    self._stop()
                    self._start()
                case ["stop", "zraft-etcd"]:
                    self._terminate(self.gateway)
                case ["restart", "zraft-etcd"]:
                    self._terminate(self.gateway)
                    self._start_service("zraft-etcd.service", "gateway")
                case ["enable", "zraft-etcd"]:
                    self.enabled.add("zraft-etcd")
                case ["daemon-reload"]:
                    self._loaded.clear()
                case ["enable", "--now", "zraft"]:
                    self.enabled.add("zraft")
                    self._start()
                case ["disable", "--now", "zraft"]:
                    self.enabled.discard("zraft")
                    self._stop()
                case ["enable", "--now", timer] if timer.endswith(".timer"):
                    assert "OnCalendar" in self._unit(timer)
                    self.enabled.add(timer)
                case ["restart", service] if self._unit(service)["Type"] == "oneshot":
                    if self._launch(service).wait():
                        raise Failed(f"{service} failed")
                case _:
                    raise NotImplementedError(arguments)

    def _unit(self, name):
        """Return the settings of a unit and its drop-ins. As with systemd, later edits need a `daemon-reload`."""
        if name not in self._loaded:
            units = self.root / "etc/systemd/system"
            text = "".join(file.read_text() for file in (units / name, *sorted(units.glob(f"{name}.d/*.conf"))))
            text = self.localize(text).replace("\\\n", "").replace("[::]", self.address)
            self._loaded[name] = dict(re.findall(r"^(\w+)=(.*)", text, re.MULTILINE))
        return self._loaded[name]

    def _launch(self, name, **environment):
        unit = self._unit(name)
        (self.root / "var/lib" / unit.get("StateDirectory", "")).mkdir(parents=True, exist_ok=True)
        environment |= dict(pair.split("=") for pair in shlex.split(unit.get("Environment", "")))
        credentials = self.root / "run" / name
        credentials.mkdir(parents=True, exist_ok=True)
        if "LoadCredential" in unit:
            file, source = unit["LoadCredential"].split(":")
            shutil.copy(source, credentials / file)
        command = unit["ExecStart"].replace("${CREDENTIALS_DIRECTORY}", str(credentials))
        return self.spawn(shlex.split(command), **environment)

    def _start(self):
        if not self.is_running:
            self._start_service("zraft.service", "node")

    def _start_service(self, name, attribute):
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notifications:
            notifications.bind("")
            notifications.settimeout(0.1)
            process = self._launch(name, NOTIFY_SOCKET=f"@{notifications.getsockname()[1:].decode()}")
            setattr(self, attribute, process)
            if self._unit(name).get("Type") != "notify":
                return
            while process.poll() is None:
                with suppress(TimeoutError):
                    if b"READY=1" in notifications.recv(4096):
                        return
        raise Failed(f"{name} failed with status {process.returncode}")

    def _stop(self):
        self._terminate(self.node)

    def _terminate(self, process):
        if process is not None:
            process.terminate()
            process.wait(SECONDS)
