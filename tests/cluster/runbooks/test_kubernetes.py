"""The runbooks for Kubernetes."""

import re
import shutil

import pytest

from bin.checkout_files import copy_shipped
from tests.cluster.runbooks import manual
from tests.cluster.runbooks.host import Host, install_zraft, new_subnet, wait_for
from tests.cluster.runbooks.kubernetes import Kubernetes
from tests.cluster.runbooks.stand_in import StandIn
from tests.cluster.runbooks.writer import Writer


class Deployment(Host):
    """The operator's machine, with a copy of deploy/ as its working directory, and the cluster that it has deployed."""

    def __init__(self, root, operator, cleanup, images):
        super().__init__(root / "own", f"{new_subnet()}.1", ())
        self.operator, self.home = operator, root / "deploy"
        copy_shipped(root, "deploy/**/*")
        self.kubernetes = Kubernetes(root, self.subnet, self.home, images)
        self.stand_ins = [StandIn(self.root / "bin", "kubectl", self.kubernetes.kubectl)]
        cleanup.callback(self.stand_ins[0].close)
        cleanup.callback(self.kubernetes.close)
        # The shell builds some pod names from variables, so `localize` cannot replace them all.
        resolve = (
            f'for word; do shift; set -- "$@" "$(sed -E "s/zraft-(.)\\.zraft/{self.subnet}.1\\1/" <<<"$word")"; done'
        )
        install_zraft(self.root / "bin", prologue=resolve)

        credentials, start = operator.steps("Deploy on Kubernetes")
        assert credentials == manual.header_commands("kubernetes.yaml")
        operator.once(self, credentials)
        operator.once(self, start)
        endpoints = self.localize(re.search(r"ZRAFT_ENDPOINTS=(\S+)", (self.home / "kubernetes.yaml").read_text())[1])
        self.variables = {"ZRAFT_ENDPOINTS": endpoints, "ZRAFT_CREDENTIALS": "auth/admin.key"}
        self.writer = Writer(endpoints, self.home / "auth/admin.key")
        cleanup.callback(self.writer.close)
        self.writer.progress()
        self.writer.errors.clear()
        operator.observers += [lambda: self.kubernetes.changes, self.writer.membership_index]

    def enable_join(self):
        """Follow the last step of the deployment."""
        manifest = self.home / "kubernetes.yaml"
        manifest.write_text(manifest.read_text().replace("    data_dir:", "    join: true\n    data_dir:"))
        self.operator.once(self, "kubectl apply -f kubernetes.yaml")

    def images(self):
        return {pod.container["image"] for pod in self.kubernetes.pods.values()}

    def expect_voters(self, count):
        expected = {f"zraft-{number}": ("voter", f"tcp://{self.subnet}.1{number}:7201") for number in range(count)}
        wait_for(lambda: self.writer.members() == expected, expected)
        assert self.kubernetes.pods.keys() == expected.keys()
        wait_for(lambda: self.operator.run(self, "zraft-cli health").status == 0, "a healthy cluster")


@pytest.fixture
def own(tmp_path, operator, cleanup):
    return Deployment(tmp_path, operator, cleanup, {"zraft": manual.ROOT})


def test_scale(own, operator):
    grow, shrink = operator.steps("Scale on Kubernetes")
    own.enable_join()
    operator.follow(own, grow, again="is already a")
    own.expect_voters(5)
    operator.follow(own, shrink, again="already has this membership")
    own.expect_voters(3)
    # The names are used a second time.
    operator.once(own, grow)
    own.expect_voters(5)
    own.writer.verify()


@pytest.mark.long
def test_upgrade_and_roll_back(tmp_path, operator, cleanup, previous_release):
    restart, upgrade = operator.steps("Restarts and upgrades on Kubernetes")
    [roll_back] = manual.blocks("Roll back to 0.3.0 on Kubernetes", manual.UPGRADE_NOTES)
    own = Deployment(tmp_path, operator, cleanup, {"zraft": previous_release, "new": manual.ROOT})
    operator.follow(own, upgrade, NEW_IMAGE="new")
    assert own.images() == {"new"}

    before = set(own.kubernetes.pods.values())
    operator.follow(own, restart)
    assert before.isdisjoint(own.kubernetes.pods.values())

    operator.follow(own, roll_back, OLD_IMAGE="zraft")
    assert own.images() == {"zraft"}
    own.expect_voters(3)
    own.writer.verify()


def test_scheduled_backup_and_restore(own, operator):
    stop, restore, start = operator.steps("Restore on Kubernetes")
    own.enable_join()
    saved = own.writer.progress()
    operator.once(own, manual.header_commands("kubernetes-backup.yaml"))
    del own.kubernetes.pods["job"]
    [backup] = own.kubernetes.claims["zraft-backup"].glob("*.backup")
    shutil.copy(backup, own.home / "cluster.backup")
    later = own.writer.progress() - saved

    operator.follow(own, stop)
    before_restore = set(own.writer.acknowledged)
    assert len(set(re.findall(r"new cluster (\w+)", operator.follow(own, restore)))) == 1
    operator.follow(own, start)
    missing = own.writer.missing()
    assert missing & later and missing <= before_restore - saved
    own.expect_voters(3)


def test_quorum_loss(own, operator):
    orphan, recover, reset, release, start, add = operator.steps("Recover on Kubernetes")
    own.enable_join()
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
    wait_for(lambda: operator.run(own, "zraft-cli status").output.count("joining") == 2, "the joining nodes")
    operator.follow(own, add, again="is already a")
    own.expect_voters(3)
    assert own.writer.missing() == set()
    assert lost.name in own.kubernetes.retained
