"""The upgrade and rollback of one machine that has a node, a gateway and a worker."""

import json
import urllib.request
from contextlib import suppress
from pathlib import Path

from tests.cluster.runbooks.host import SECONDS, wait_for
from tests.cluster.runbooks.manual import ROOT
from tests.compatibility.released import PREVIOUS
from zraft import __version__
from zraft.recipes import Queue

WORKER = """
import zraft, zraft.recipes
with zraft.Client() as client:
    queue = zraft.recipes.Queue(client, "jobs")
    queue.work(lambda job: client.set(job.value, zraft.__file__), handle_signals=True)
"""


def gateway_reads(machine):
    body = json.dumps({"key": "bG9hZC8w"}).encode()
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with suppress(OSError), opener.open(f"http://{machine.address}:2379/v3/kv/range", body, SECONDS) as response:
        return "header" in json.load(response)


def test_upgrade_roll_back_and_remove(site, operator, cleanup, previous_release):
    install, build, switch, restart, restart_gateway = operator.steps("Upgrade a machine")
    save_units, copy_units = operator.steps("Update the units")
    [switch_back] = operator.steps("Roll back")
    [remove] = operator.steps("Remove an old version")
    m1, m2, m3 = site.start(previous_release)
    client, jobs = site.writer.client, (f"job/{number}" for number in range(100))

    def start_worker():
        process = m2.spawn([m2.link / "bin/python", "-c", WORKER], **m2.variables | credentials)
        cleanup.callback(process.wait)
        cleanup.callback(process.kill)
        return process

    def stop_worker():
        worker.terminate()
        assert worker.wait(SECONDS) == 0

    def expect(version, environment):
        """Check that the node, the gateway and the worker of n2 run from this environment."""
        site.expect_voters(n1=m1, n2=m2, n3=m3)
        assert [report["version"] for report in client.status()] == [PREVIOUS, version, PREVIOUS]
        wait_for(lambda: gateway_reads(m2), "the gateway")
        for process in (m2.node, m2.gateway):
            with open(f"/proc/{process.pid}/cmdline") as arguments:
                assert arguments.read().startswith(f"{environment}/bin/python")
        Queue(client, "jobs").put(job := next(jobs))
        assert wait_for(lambda: client.get(job), "the worker").startswith(f"{environment}/lib/".encode())

    credentials = {"ZRAFT_CREDENTIALS": str(site.home / "auth/admin.key")}
    m2.add_gateway()
    operator.once(m2, restart_gateway)
    worker = start_worker()
    expect(PREVIOUS, f"{m2.link}-first")

    checkout = m2.check_out(ROOT)
    operator.follow(m2, install, PATH_OF_THE_CHECKOUT=checkout)
    operator.follow(m2, build, again="already exists", NEW="second", PATH_OF_THE_CHECKOUT=checkout)
    m2.packages.has_index = False
    settings = m2.config.read_text()
    m2.config.write_text(settings + "heartbeat: 70\n")
    operator.fail(m2, switch, "unknown setting", NEW="second")
    m2.config.write_text(settings)

    operator.follow(m2, switch, NEW="second")
    expect(PREVIOUS, f"{m2.link}-first")  # until they restart
    units = m2.root / "etc/systemd/system"
    edited = (units / "zraft-etcd.service").read_text()
    differences = operator.follow(m2, save_units, PATH_OF_THE_CHECKOUT=checkout)
    [edit] = {line[1:] for line in differences.splitlines() if line.startswith("+ExecStart=")}
    (units / "zraft-etcd.service.d").mkdir()
    (units / "zraft-etcd.service.d/override.conf").write_text(f"[Service]\nExecStart=\n{edit}\n")
    for step in (copy_units, save_units):
        operator.follow(m2, step, PATH_OF_THE_CHECKOUT=checkout)
    assert (units / "zraft-etcd.service.saved").read_text() == (units / "zraft-etcd.service.~1~").read_text() == edited
    assert not list(units.glob("zraft-backup*"))
    for step in (restart, restart_gateway):
        operator.follow(m2, step)
    stop_worker()
    worker = start_worker()
    expect(__version__, f"{m2.link}-second")

    operator.follow(m2, switch_back, OLD="first")
    operator.once(m2, restart + restart_gateway)
    operator.fail(m2, remove, f"{worker.pid} {m2.link}/bin/python", OLD="second")
    stop_worker()
    worker = start_worker()
    expect(PREVIOUS, f"{m2.link}-first")

    operator.follow(m2, remove, again="is not an environment", OLD="second")
    temporary_links = filter(Path.is_symlink, m2.link.parent.glob("Cu??????"))  # an interrupted `ln -f` leaves one
    remaining = set(m2.link.parent.iterdir()).difference(temporary_links)
    assert sorted(path.name for path in remaining) == ["zraft", "zraft-first"]
    site.writer.verify()
