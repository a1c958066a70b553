"""A stand-in for Kubernetes: `kubectl` as the manual uses it, and the controller of one StatefulSet."""

import copy
import json
import os
import subprocess
import threading
import time
from functools import partial
from itertools import count

import yaml

from tests.cluster.runbooks.host import wait_for
from tests.cluster.runbooks.pod import Pod
from tests.cluster.runbooks.stand_in import Failed

VOLUME_DELAY_SECONDS = 4
"""How long running pods keep the old files of a ConfigMap or secret. A real kubelet can take over a minute."""


class Kubernetes:
    """`images` maps each image to its code. Files are relative to `home`. A container that exits is not restarted."""

    def __init__(self, root, subnet, home, images):
        self.root, self.subnet, self.home, self.images = root, subnet, home, images
        self.objects, self.pods, self.claims, self.retained = {}, {}, {}, set()
        self.revisions = []  # the StatefulSet's pod specifications, the current one last
        self.changes = 0
        self._update_volumes_at = 0
        self._numbers = count(1)
        self._lock, self._ending = threading.RLock(), threading.Event()
        self._controller = threading.Thread(target=self._control)
        self._controller.start()

    def close(self):
        self._ending.set()
        self._controller.join()
        for pod in self.pods.values():
            pod.stop(force=True)

    @property
    def stateful_set(self):
        return self._get("StatefulSet", "zraft")["spec"]

    def nodes(self):
        with self._lock:
            return {name: pod for name, pod in self.pods.items() if name[-1].isdigit()}

    def kubectl(self, arguments, streams):
        words = " ".join(arguments).replace("statefulset/", "statefulset ").replace("pod/", "pod ").split()
        flags = [word for word in words if word.startswith("-")]
        match [word for word in words if word not in flags]:
            case ["exec", "pod", name, *_] | ["exec", name, *_]:
                stdin = streams[0] if {"-i", "-it"} & set(flags) else subprocess.DEVNULL
                return self._pod(name).execute(arguments[arguments.index("--") + 1 :], stdin, *streams[1:])
            case ["wait", "pod", name] if "--for=condition=Ready" in flags:
                wait_for(self._pod(name).is_ready, f"{name} to be ready")
            case ["rollout", "status", "statefulset", "zraft"]:
                wait_for(self._is_rolled_out, "the rollout")
            case ["get", "pvc", name, "jsonpath={.spec.volumeName}"]:
                os.write(streams[1], self._claim(name).name.encode())
            case ["get", "configmap", name, r"jsonpath={.data.node\.yaml}"]:
                os.write(streams[1], self._files("ConfigMap", name)["node.yaml"].encode())
            case ["get", "pods", "app=zraft", "name"]:
                os.write(streams[1], "".join(f"pod/{name}\n" for name in self.nodes()).encode())
            case ["create", "secret", "generic", name, "yaml"] if "--dry-run=client" in flags:
                os.write(streams[1], json.dumps(self._secret(name, flags)).encode())
            case ["create", "job", _] if flags == ["--from=cronjob/zraft-backup"]:
                job = self._get("CronJob", "zraft-backup")["spec"]["jobTemplate"]["spec"]
                return self._create_pod("job", job["template"]["spec"]).process.wait()
            case ["apply" | "replace"] as request if flags == ["-f", "-"]:
                with open(streams[0], closefd=False) as stdin:
                    if not (body := stdin.read()):  # the command that feeds the pipe was interrupted
                        raise Failed(f"error: no objects passed to {request[0]}")
                self._change(request, flags, body)
            case ["apply", file]:
                self._change(["apply"], flags, (self.home / file).read_text())
            case request:
                self._change(request, flags, arguments[-1])
        return 0

    def _change(self, request, flags, body):
        with self._lock:
            match request:
                case ["apply"]:
                    for document in yaml.safe_load_all(body):
                        self._apply(document)
                case ["create", "secret", "generic", name]:
                    assert ("Secret", name) not in self.objects
                    self._apply(self._secret(name, flags))
                case ["replace"]:
                    for document in yaml.safe_load_all(body):
                        self._get(document["kind"], document["metadata"]["name"])
                        self._apply(document)
                case ["scale", "statefulset", "zraft"]:
                    self.stateful_set["replicas"] = int(body.removeprefix("--replicas="))
                case ["set", "image", "statefulset", "zraft", assignment]:
                    spec = copy.deepcopy(self.revisions[-1])
                    assert assignment.startswith(f"{spec['containers'][0]['name']}=")
                    spec["containers"][0]["image"] = assignment.partition("=")[2]
                    self._revise(spec)
                case ["rollout", "restart", "statefulset", "zraft"]:
                    self._revise({**self.revisions[-1], "restartedAt": next(self._numbers)})
                case ["rollout", "undo", "statefulset", "zraft"]:
                    self._revise(self.revisions[-2])
                case ["patch", "pv", *_]:
                    if request[2] not in (volume.name for volume in self.claims.values()):
                        raise Failed("error: resource name may not be empty")
                    assert json.loads(body) == {"spec": {"persistentVolumeReclaimPolicy": "Retain"}}
                    self.retained.add(request[2])
                case ["delete", "statefulset", "zraft"] if flags == ["--cascade=orphan"]:
                    self._get("StatefulSet", "zraft")
                    del self.objects["StatefulSet", "zraft"]
                case ["delete", "pod", "app=zraft"] if flags == ["-l"]:
                    for name in self.nodes():
                        self._delete_pod(name)
                case ["delete", "pod" | "pvc" as kind, *names]:
                    for name in names:
                        if name in (self.pods if kind == "pod" else self.claims) or "--ignore-not-found" not in flags:
                            self._delete_pod(name, "--force" in flags) if kind == "pod" else self._delete_claim(name)
                case _:
                    raise NotImplementedError(request, flags)
            self._scale()
            self.changes += 1

    # --- objects

    def _get(self, kind, name):
        return _find(self.objects, (kind, name))

    def _files(self, kind, name):
        return self._get(kind, name)["data"]

    def _pod(self, name):
        return _find(self.pods, name)

    def _claim(self, name):
        return _find(self.claims, name)

    def _apply(self, document):
        kind, name = document["kind"], document["metadata"]["name"]
        self.objects[kind, name] = document
        if kind == "StatefulSet":
            self._revise(document["spec"]["template"]["spec"])
        elif kind in ("ConfigMap", "Secret"):
            self._update_volumes_at = time.monotonic() + VOLUME_DELAY_SECONDS
        elif kind == "PersistentVolumeClaim":
            self._create_claim(name)
        elif kind == "Pod" and name not in self.pods:
            self._create_pod(name, document["spec"])

    def _revise(self, spec):
        self.revisions = [*(earlier for earlier in self.revisions if earlier != spec), spec]

    def _secret(self, name, flags):
        files = [self.home / flag.partition("=")[2] for flag in flags if flag.startswith("--from-file=")]
        return {"kind": "Secret", "metadata": {"name": name}, "data": {file.name: file.read_text() for file in files}}

    def _create_claim(self, name):
        if name not in self.claims:
            self.claims[name] = self.root / f"volume{next(self._numbers)}"
            (self.claims[name] / "lost+found").mkdir(parents=True)

    def _delete_claim(self, name):
        volume = self._claim(name)
        assert not any((pod.root / "data").resolve() == volume for pod in self.pods.values()), f"{name} is in use"
        del self.claims[name]

    def _create_pod(self, name, spec, claims=()):
        volumes = {claim: self._claim(f"{claim}-{name}") for claim in claims}
        for volume in spec["volumes"]:
            match volume:
                case {"configMap": {"name": source}}:
                    volumes[volume["name"]] = partial(self._files, "ConfigMap", source)
                case {"secret": {"secretName": source}}:
                    volumes[volume["name"]] = partial(self._files, "Secret", source)
                case {"emptyDir": _}:
                    volumes[volume["name"]] = None
                case {"persistentVolumeClaim": {"claimName": source}}:
                    volumes[volume["name"]] = self._claim(source)
        [container] = spec["containers"]
        environment = {variable["name"]: self._value(variable, name) for variable in container.get("env", ())}
        number = next(self._numbers)
        address = f"{self.subnet}.1{name[-1]}" if claims else f"{self.subnet}.{100 + number}"
        code = self.images[container["image"]]
        self.pods[name] = Pod(name, self.root / f"{name}.{number}", address, spec, volumes, code, environment)
        return self.pods[name]

    def _value(self, variable, pod):
        if "value" in variable:
            return variable["value"]
        if variable["valueFrom"] == {"fieldRef": {"fieldPath": "metadata.name"}}:
            return pod
        reference = variable["valueFrom"]["secretKeyRef"]
        return self._files("Secret", reference["name"])[reference["key"]]

    def _delete_pod(self, name, force=False):
        self._pod(name).stop(force)
        del self.pods[name]

    # --- the controller

    def _control(self):
        while not self._ending.wait(0.3):
            with self._lock:
                if ("StatefulSet", "zraft") in self.objects:
                    self._replace_a_pod()
                if time.monotonic() >= self._update_volumes_at:
                    for pod in self.pods.values():
                        pod.update_volumes()

    def _wanted(self):
        return [f"zraft-{number}" for number in range(self.stateful_set["replicas"])]

    def _is_current(self, name):
        return self.pods[name].spec == self.revisions[-1]

    def _is_rolled_out(self):
        with self._lock:
            return all(self._is_current(name) and self.pods[name].is_ready() for name in self._wanted())

    def _scale(self):
        if ("StatefulSet", "zraft") not in self.objects:
            return
        for name in self.nodes().keys() - self._wanted():
            self._delete_pod(name)
        claims = [template["metadata"]["name"] for template in self.stateful_set["volumeClaimTemplates"]]
        for name in self._wanted():
            if name not in self.pods:
                for claim in claims:
                    self._create_claim(f"{claim}-{name}")
                self._create_pod(name, self.revisions[-1], claims)

    def _replace_a_pod(self):
        """As in Kubernetes, only the pods with higher numbers must be ready."""
        outdated = [number for number, name in enumerate(self._wanted()) if not self._is_current(name)]
        if outdated and all(self.pods[name].is_ready() for name in self._wanted()[outdated[-1] + 1 :]):
            self._delete_pod(f"zraft-{outdated[-1]}")
            self._scale()


def _find(objects, key):
    if key not in objects:
        raise Failed(f"Error from server (NotFound): {key} not found")
    return objects[key]
