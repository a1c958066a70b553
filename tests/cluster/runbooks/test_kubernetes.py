"""The runbooks for Kubernetes."""

import re
import shutil

import pytest
import yaml

from bin.checkout_files import copy_shipped
from tests.cluster.runbooks import manual
from tests.cluster.runbooks.host import SECONDS, Host, install_zraft, new_subnet, wait_for
from tests.cluster.runbooks.kubernetes import Kubernetes
from tests.cluster.runbooks.stand_in import StandIn, install
from tests.cluster.runbooks.writer import Writer
from zraft import Client

MIB = 1024 * 1024


class Deployment(Host):
    """The operator's machine, with a copy of deploy/ as its working directory, and the cluster that it has deployed.

    The image `zraft` is this checkout. The nodes start from `manifest`, if given, and the image `old` is `old_code`.
    """

    def __init__(self, root, operator, cleanup, manifest=None, old_code=None):
        super().__init__(root / "own", f"{new_subnet()}.1", ())
        self.operator, self.home, self.manifest = operator, root / "deploy", root / "deploy/kubernetes.yaml"
        copy_shipped(root, "deploy/**/*")
        if manifest:
            self.manifest.write_text(manifest)
        self.kubernetes = Kubernetes(root, self.subnet, self.home, {"zraft": manual.ROOT, "old": old_code})
        self.stand_ins = [StandIn(self.root / "bin", "kubectl", self.kubernetes.kubectl)]
        cleanup.callback(self.stand_ins[0].close)
        cleanup.callback(self.kubernetes.close)
        # Unlike a real operator's machine, this one can reach the nodes, so its programs must not try.
        install_zraft(root / "bin", prologue='[ "$1" = auth ] && [ "$2" != old-keys ] || exit 127')
        install(self.root / "bin", "zraft-cli", "exit 127")
        install(self.root / "bin", "sleep", f"exec {shutil.which('sleep')} 0.5")  # there are no DNS caches to wait for

        credentials, start, join = operator.steps("Deploy on Kubernetes")
        [cli] = operator.steps("Run zraft-cli on Kubernetes")
        for step in (credentials, start, join, cli):
            operator.once(self, step)
        # Each step runs in a new shell.
        (self.root / "functions").write_text("".join(re.findall(r"^[\w-]+\(\) .*\n", cli, re.MULTILINE)))
        self.variables = {"BASH_ENV": str(self.root / "functions")}
        [application] = yaml.safe_load(manual.configuration("Connect an application on Kubernetes"))["containers"]
        [self.endpoints] = (self.localize(each["value"]) for each in application["env"] if "ENDPOINTS" in each["name"])
        self.writer = Writer(self.endpoints, self.home / "auth/admin.key")
        cleanup.callback(self.writer.close)
        self.writer.progress()
        self.writer.errors.clear()
        operator.observers += [lambda: self.kubernetes.changes, self.writer.membership_index]

    def images(self):
        return {pod.container["image"] for pod in self.kubernetes.nodes().values()}

    def expect_voters(self, count):
        expected = {f"zraft-{number}": ("voter", f"tcp://{self.subnet}.1{number}:7201") for number in range(count)}
        wait_for(lambda: self.writer.members() == expected, expected)
        assert self.kubernetes.nodes().keys() == expected.keys()
        wait_for(lambda: self.operator.run(self, "zraft-cli health").status == 0, "a healthy cluster")

    def mount(self, secret, file):
        """Return a file with the present content of a secret."""
        path = self.root / f"{file}.{self.kubernetes.changes}"
        path.write_text(self.kubernetes.objects["Secret", secret]["data"][file])
        path.chmod(0o600)
        return path

    def nodes_have_the_access_list(self):
        lists = {(pod.root / "auth/clients").read_text() for pod in self.kubernetes.nodes().values()}
        return lists == {(self.home / "auth/clients").read_text()}

    def accepts(self, credentials):
        """Return how many nodes accept these credentials."""
        with Client(self.endpoints, credentials=credentials) as client:
            return sum(bool(report.get("client_role")) for report in client.status())


@pytest.fixture
def own(tmp_path, operator, cleanup):
    return Deployment(tmp_path, operator, cleanup)


@pytest.mark.long
def test_the_manifest_of_a_running_cluster_can_start_another(own, tmp_path, operator, cleanup):
    used = own.manifest.read_text()
    assert "\n    join: true\n" in used
    own.writer.close()
    Deployment(tmp_path / "second", operator, cleanup, used).expect_voters(3)


@pytest.mark.long
def test_scale(own, operator):
    grow, shrink = operator.steps("Scale on Kubernetes")
    operator.follow(own, grow, again="is already a")
    own.expect_voters(5)
    operator.follow(own, shrink, again="already has this membership")
    own.expect_voters(3)
    # The names are used a second time.
    operator.once(own, grow)
    own.expect_voters(5)
    own.writer.verify()


def test_replace_a_lost_volume(own, operator):
    [replace] = operator.steps("Replace a lost volume on Kubernetes")
    own.kubernetes.pods["zraft-1"].stop(force=True)
    shutil.rmtree(own.kubernetes.claims["data-zraft-1"] / "node")
    operator.once(own, "kubectl delete pod zraft-1")
    operator.follow(own, replace, again="nothing to replace")
    own.expect_voters(3)
    own.writer.verify()


def test_change_a_setting_without_a_restart(own, operator):
    [reload] = operator.steps("Change settings on Kubernetes")
    before = own.kubernetes.nodes()
    own.manifest.write_text(own.manifest.read_text().replace("    log: json", "    log: json\n    quota_bytes: 20MiB"))
    operator.once(own, reload)  # a repetition would hide a signal that came before the new file
    wait_for(lambda: [each["own_quota_bytes"] for each in own.writer.client.status()] == [20 * MIB] * 3, "the quota")
    operator.follow(own, reload)
    assert own.kubernetes.nodes() == before
    own.writer.verify()


@pytest.mark.long
def test_upgrade_and_roll_back(tmp_path, operator, cleanup, previous_release):
    restart, back_up, upgrade = operator.steps("Restarts and upgrades on Kubernetes")
    manifest = (manual.DEPLOY / "kubernetes.yaml").read_text().replace("image: zraft", "image: old")
    own = Deployment(tmp_path, operator, cleanup, manifest, previous_release)
    operator.follow(own, back_up)
    assert {file.stat().st_mode & 0o777 for file in own.home.glob("*.backup")} == {0o600}
    operator.follow(own, upgrade, NEW_IMAGE="zraft")
    assert own.images() == {"zraft"}

    before = set(own.kubernetes.nodes().values())
    operator.follow(own, restart)
    assert before.isdisjoint(own.kubernetes.nodes().values())

    operator.follow(own, upgrade, NEW_IMAGE="old")
    assert own.images() == {"old"}
    own.expect_voters(3)
    own.writer.verify()


@pytest.mark.long
def test_rotate_the_key_of_an_application(own, operator):
    [connect] = operator.steps("Connect an application on Kubernetes")
    rotate, retire = operator.steps("Rotate an application's key on Kubernetes")
    operator.once(own, connect)
    old = own.mount("zraft-shop", "shop.key")
    assert own.nodes_have_the_access_list()

    operator.follow(own, rotate)
    assert own.nodes_have_the_access_list()
    new = own.mount("zraft-shop", "shop.key")
    assert own.accepts(old) == 3

    operator.follow(own, retire)
    wait_for(lambda: own.accepts(old) == 0, "the rejection of the old key")
    with Client(own.endpoints, SECONDS, credentials=new) as client:
        client.set("shop/key", "value")
    own.writer.verify()


@pytest.mark.long
def test_rotate_the_key_of_the_cluster(own, operator):
    [connect] = operator.steps("Connect an application on Kubernetes")
    rotate, application, check, finish = operator.steps("Rotate the cluster's key on Kubernetes")
    operator.once(own, connect)
    secrets = [("zraft-admin", "admin.key"), ("zraft-shop", "shop.key")]
    old = [own.mount(*secret) for secret in secrets]
    for step in (rotate, application, check, finish):
        operator.follow(own, step)
    own.expect_voters(3)
    assert [own.accepts(file) for file in old] == [0, 0]
    assert [own.accepts(own.mount(*secret)) for secret in secrets] == [3, 3]
    assert own.writer.missing() == set()


def test_scheduled_backup_and_restore(own, operator):
    show, fetch, stop, restore, start = operator.steps("Restore on Kubernetes")
    saved = own.writer.progress()
    operator.once(own, manual.header_commands("kubernetes-backup.yaml"))
    del own.kubernetes.pods["job"]
    later = own.writer.progress() - saved

    [name] = set(re.findall(r"zraft-\w+\.backup", operator.follow(own, show)))
    operator.fail(own, fetch, "No such file", FILE="mistyped.backup")
    assert not (own.home / "cluster.backup").exists()
    operator.follow(own, fetch, again="NotFound", FILE=name)
    assert (own.home / "cluster.backup").stat().st_mode & 0o777 == 0o600
    operator.follow(own, stop)
    before_restore = set(own.writer.acknowledged)
    assert len(set(re.findall(r"new cluster (\w+)", operator.follow(own, restore)))) == 1
    operator.follow(own, start)
    missing = own.writer.missing()
    assert missing & later and missing <= before_restore - saved
    own.expect_voters(3)


@pytest.mark.long
def test_quorum_loss(own, operator):
    orphan, recover, reset, release, start, add = operator.steps("Recover on Kubernetes")
    pods, lost = own.kubernetes.pods, own.kubernetes.claims["data-zraft-2"]
    pods["zraft-1"].stop(force=True)
    own.writer.progress()
    pods["zraft-2"].stop(force=True)
    wait_for(lambda: "the best survivor is zraft-0" in operator.run(own, "zraft-cli status").output, "a survivor")

    operator.follow(own, orphan, again="NotFound")
    operator.follow(own, recover, answer="zraft-0")
    operator.fail(own, reset, "needs zraft-0 for a quorum", **{"zraft-1": "zraft-0"})
    operator.follow(own, reset)
    operator.follow(own, release, again="NotFound")
    operator.follow(own, start)
    operator.follow(own, add, again="is already a")
    own.expect_voters(3)
    assert own.writer.missing() == set()
    assert lost.name in own.kubernetes.retained
