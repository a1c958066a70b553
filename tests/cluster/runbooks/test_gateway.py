"""The installation of the gateway's systemd unit."""

import shutil
import subprocess

import pytest

from tests.cluster.runbooks.host import wait_for
from tests.cluster.runbooks.manual import ROOT


def test_a_gateway_starts_without_its_cluster_and_a_failed_start_is_reported(site, operator):
    if not shutil.which("curl") or not subprocess.getoutput("openssl version").startswith("OpenSSL 3"):
        pytest.skip("needs curl and OpenSSL 3")
    [certificates] = operator.steps("Create certificates")
    credentials, install, start = operator.steps("Run under systemd")
    operator.once(site.own, certificates)
    operator.once(site.own, credentials)
    machines = m1, _, _ = site.start()
    operator.once(m1, "cp auth/{monitor,app}.key .")
    operator.once(m1, install, PATH_OF_THE_CHECKOUT=ROOT)
    m1.variables["no_proxy"] = m1.address
    as_prometheus = {"127.0.0.1": m1.address}
    wait_for(lambda: operator.run(m1, start, **as_prometheus).status == 0, "a ready gateway")
    assert "zraft-etcd" in m1.enabled
    site.writer.verify()

    for machine in machines:
        operator.once(machine, "systemctl stop zraft")
    operator.once(m1, "systemctl restart zraft-etcd")
    operator.fail(m1, "rm /etc/zraft-etcd/monitor.key && systemctl restart zraft-etcd", "failed with status 2")
