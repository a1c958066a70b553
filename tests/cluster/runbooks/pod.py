"""A pod with one container, which runs as a process with the command and the volumes of its manifest."""

import subprocess
import urllib.request

from tests.cluster.runbooks.host import SECONDS, TUNING, Host, install_zraft


class Pod(Host):
    """`volumes` maps each volume's name to a directory, or to the files of a ConfigMap."""

    def __init__(self, name, root, address, spec, volumes, code, environment):
        [self.container] = spec["containers"]
        mounts = {mount["mountPath"]: volumes[mount["name"]] for mount in self.container["volumeMounts"]}
        super().__init__(root, address, [*mounts, "/tmp/"])
        self.spec, self.sessions = spec, []
        (root / "tmp").mkdir()
        install_zraft(root / "bin", code)
        for path, volume in mounts.items():
            target = root / path.lstrip("/")
            if isinstance(volume, dict):
                target.mkdir()
                for file, text in volume.items():
                    (target / file).write_text(self.localize(text) + TUNING)
            else:
                target.symlink_to(volume)
        self.environment |= {"HOSTNAME": name} | {key: self.localize(value) for key, value in environment.items()}
        self.process = self.spawn([self.localize(word) for word in self.container["command"]])

    def is_ready(self):
        if self.process.poll() is not None:
            return False
        if "readinessProbe" not in self.container:
            return any((self.root / "tmp").iterdir())  # a real container is long past its first command by then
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
