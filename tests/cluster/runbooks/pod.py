"""A pod with one container, which runs as a process with the command and the volumes of its manifest."""

import os
import signal
import subprocess
import urllib.request
from pathlib import Path

from tests.cluster.runbooks.host import SECONDS, TUNING, Host, install_zraft


class Pod(Host):
    """`volumes` maps each volume's name to a directory, or to a function that returns the files of a ConfigMap or
    secret. An emptyDir is None."""

    def __init__(self, name, root, address, spec, volumes, code, environment):
        [self.container] = spec["containers"]
        mounts = self.container["volumeMounts"]
        super().__init__(root, address, [*(mount["mountPath"] for mount in mounts), "/tmp/"])
        self.spec, self.sessions, self._sources, self._files = spec, [], {}, {}
        install_zraft(root / "bin", code)
        if not self.container["securityContext"].get("readOnlyRootFilesystem"):
            (root / "tmp").mkdir()
        for mount in mounts:
            path, volume = mount["mountPath"], volumes[mount["name"]]
            if isinstance(volume, Path):
                (root / path.lstrip("/")).symlink_to(volume)
            else:
                (root / path.lstrip("/")).mkdir()
                self._sources[path] = volume or dict
        self.update_volumes()
        self.environment |= {"HOSTNAME": name} | {key: self.localize(value) for key, value in environment.items()}
        self.process = self.spawn([self.localize(word) for word in self.container["command"]])

    def update_volumes(self):
        for directory, read in self._sources.items():
            for name, text in read().items():
                if self._files.get(f"{directory}/{name}") != text:
                    self._write(f"{directory}/{name}", text)

    def _write(self, path, text):
        staged = self.root / "staged"
        staged.write_text(self.localize(text) + TUNING if path.endswith(".yaml") else text)
        staged.chmod(0o440)
        staged.replace(self.root / path.lstrip("/"))
        self._files[path] = text

    def is_ready(self):
        if self.process.poll() is not None:
            return False
        if "readinessProbe" not in self.container:
            return True
        probe = self.container["readinessProbe"]["httpGet"]
        [port] = (port["containerPort"] for port in self.container["ports"] if port["name"] == probe["port"])
        without_proxy = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        try:
            without_proxy.open(f"http://{self.address}:{port}{probe['path']}", timeout=5).close()
        except OSError:
            return False
        return True

    def execute(self, command, stdin, stdout, stderr):
        """Run a command in the container, and return its exit status."""
        match command:
            case ["cat", path] if path in self._files:  # without the changes that the tests need
                os.write(stdout, self._files[path].encode())
                return 0
            case ["sh", *script]:  # never run: process 1 is not the container's here
                assert script == ["-c", "kill -HUP 1"]
                self.process.send_signal(signal.SIGHUP)
                return 0
        assert command[0] in ("zraft-cli", "cat", "ls", "tee"), command
        command, streams = [self.localize(word) for word in command], {"stdout": stdout, "stderr": stderr}
        session = subprocess.Popen(command, env=self.environment, cwd=self.root, stdin=stdin, **streams)
        self.sessions.append(session)
        return session.wait()

    def interrupt(self):
        """Kill the commands that `execute` is running, as the loss of the machine would."""
        for session in self.sessions:
            session.kill()

    def stop(self, force=False):
        self.interrupt()
        self.process.kill() if force else self.process.terminate()
        self.process.wait(SECONDS)
