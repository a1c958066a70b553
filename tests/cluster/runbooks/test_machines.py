"""The runbooks for machines with systemd."""

import json
import re
import signal

import pytest

from tests.cluster.runbooks.host import wait_for
from tests.cluster.runbooks.manual import ROOT, blocks
from tests.compatibility.released import PREVIOUS
from zraft.protocol.levels import HIGHEST_LEVEL


def test_add_move_and_remove(site, operator):
    [add] = operator.steps("Add a node")
    stop, move = operator.steps("Move a node")
    remove, disable = operator.steps("Remove a node")
    m1, m2, m3 = site.start()

    m4 = site.new_node("n4", 4)
    operator.follow(m4, add, again="is already a")

    operator.follow(m2, stop)
    m5 = site.machine(5)
    m5.copy_node_from(m2)
    operator.follow(m5, move, again="already has these addresses")
    site.expect_voters(n1=m1, n2=m5, n3=m3, n4=m4)
    assert not m2.enabled and not m2.is_running

    operator.follow(site.own, remove, again="not a member")
    operator.follow(m5, disable)
    assert not m5.enabled and not m5.is_running
    site.expect_voters(n1=m1, n3=m3, n4=m4)
    site.writer.verify()


@pytest.mark.long
def test_replace(site, operator):
    replace, rename = operator.steps("Replace a dead node")
    m1, m2, m3 = site.start()

    m2.lose_disk()
    operator.once(m2, "systemctl start zraft")
    operator.follow(site.own, replace, again="nothing to replace")
    site.expect_voters(n1=m1, n2=m2, n3=m3)

    m2.lose_disk()
    m5 = site.new_node("n2", 5)
    operator.once(m5, "systemctl start zraft")
    replace_and_move = f"{replace.strip()} --peer 10.0.0.5:7201 --client 10.0.0.5:7101"
    operator.follow(site.own, replace_and_move, again="nothing to replace")
    site.expect_voters(n1=m1, n2=m5, n3=m3)

    m5.lose_disk()
    m4 = site.new_node("n4", 4)
    operator.once(m4, "systemctl start zraft")
    addresses = {f"--{kind} ADDR": f"--{kind} {m4.address}:{port}" for kind, port in (("peer", 7201), ("client", 7101))}
    # After an interruption between the two commands, only the removal fails.
    operator.follow(site.own, rename, again="n4 is (already )?a voting member", **addresses)
    site.expect_voters(n1=m1, n3=m3, n4=m4)
    site.writer.verify()


@pytest.mark.long
def test_rolling_upgrade_and_restart(site, operator, previous_release, next_release):
    code, version = next_release
    backup, compare, finalize = operator.steps("Rolling upgrade")
    _, build, switch, restart_node, _ = blocks("Upgrade a machine")
    [switch_back] = blocks("Roll back")
    restart, check = operator.steps("Rolling restart")
    machines = m1, m2, m3 = site.start(previous_release)

    operator.follow(site.own, backup, again="exists")
    for machine in machines:
        operator.once(machine, build, NEW="second", PATH_OF_THE_CHECKOUT=machine.check_out(code))
    operator.once(m2, switch + restart_node, NEW="second")
    wait_for(lambda: f"{PREVIOUS} on n1, n3" in operator.run(site.own, compare).output, "a note on the versions")
    operator.once(m2, switch_back + restart_node, OLD="first")
    assert {report["version"] for report in site.writer.client.status()} == {PREVIOUS}
    for machine in machines:
        operator.once(machine, switch + restart_node, NEW="second")
    site.expect_voters(n1=m1, n2=m2, n3=m3)  # step 3: a node is ready before the leader has heard from it
    versions = operator.run(site.own, compare).output
    assert version in versions and PREVIOUS not in versions
    operator.follow(site.own, finalize)

    for machine in machines:
        before = machine.node
        operator.follow(machine, restart)
        assert machine.node is not before
    site.expect_voters(n1=m1, n2=m2, n3=m3)
    operator.follow(site.own, check)
    assert {report["feature_level"] for report in site.writer.client.status()} == {HIGHEST_LEVEL}
    site.writer.verify()


def test_backups(site, operator):
    backup, stale = operator.steps("Make a backup")
    rotate, schedule = operator.steps("Schedule backups")
    create_scratch, check_scratch = operator.steps("Test a backup")
    [undelete] = operator.steps("Get a deleted prefix back")
    [copy_keys] = operator.steps("Restore for Lua clients")
    m1, m2, m3 = site.start()

    def keys_in(file):
        operator.once(site.own, f"zraft-cli export --backup {file} >keys.jsonl")
        return {json.loads(line)["key"].encode() for line in (site.home / "keys.jsonl").read_text().splitlines()}

    client = site.writer.client
    client.set_many({"shop/deleted": "old", "shop/changed": "old", "mail/deleted": "old"})
    client.set("shop/leased", "old", ttl=600)
    written = site.writer.progress()
    operator.follow(site.own, backup, again="exists")
    operator.follow(site.own, rotate)
    operator.follow(site.own, schedule, PATH_OF_THE_CHECKOUT=ROOT)
    assert "zraft-backup.timer" in site.own.enabled
    newest = [
        max(folder.glob("*.backup")) for folder in (site.home / "backups", site.own.root / "var/lib/zraft-backup")
    ]
    for file in ("cluster.backup", *newest):
        assert written <= keys_in(file)

    for key in ("shop/deleted", "shop/leased", "mail/deleted"):
        client.delete(key)
    client.set_many({"shop/changed": "new", "shop/added": "new"})
    scratch_address = {"127.0.0.1:": f"{site.own.address}:"}
    operator.once(site.own, create_scratch, **scratch_address)
    assert "mail/" in operator.once(site.own, check_scratch, **scratch_address)  # only the backup has it
    assert not (site.home / "backup-test").exists()
    site.expect_voters(n1=m1, n2=m2, n3=m3)

    operator.follow(site.own, undelete)
    expected = {b"shop/added": b"new", b"shop/changed": b"old", b"shop/deleted": b"old", b"shop/leased": b"old"}
    assert {item.key: item.value for item in client.range("shop/")} == expected
    assert 0 < client.show_lease(client.get_entry("shop/leased").lease).ttl <= 600
    assert client.get("mail/deleted") is None
    site.writer.verify()

    m2.lose_disk()
    m3.lose_disk()
    operator.follow(site.own, stale, again="exists")
    assert written <= keys_in("survivor.backup")

    m1.lose_disk()
    for machine in (m1, m2, m3):
        operator.once(machine, "systemctl start zraft")
    assert written <= site.writer.missing()
    operator.follow(site.own, copy_keys, again="exist")
    assert written.isdisjoint(site.writer.missing())


def test_quotas_and_their_audit_log(site, operator):
    [usage] = operator.steps("See what takes the space")
    limit, lift = operator.steps("Limit an application")
    [revoke] = operator.steps("Free leaked leases")
    operator.once(site.own, "zraft-cli auth add auth mail --role write --prefix mail/")
    [read_audit_log] = operator.steps("Read the audit log")
    machines = site.start()
    client = site.writer.client
    operator.once(site.own, "ZRAFT_CREDENTIALS=auth/mail.key zraft-cli set mail/draft text --ttl 600")

    assert "mail/" in operator.follow(site.own, usage)
    assert "100.0 MiB" in operator.follow(site.own, limit)
    operator.follow(site.own, lift, again="has no quota")
    assert client.quotas() == []
    operator.follow(site.own, revoke, again="owns no leases")
    assert client.get("mail/draft") is None

    for machine in machines:  # the search must find the lines of both log formats
        machine.config.write_text(machine.config.read_text() + "log: json\n")
        machine.node.send_signal(signal.SIGHUP)
    journals = [machine.root / "journal" for machine in machines]
    wait_for(lambda: all('"message": "reloaded' in journal.read_text() for journal in journals), "the reloads")
    operator.fail(site.own, "ZRAFT_CREDENTIALS=auth/mail.key zraft-cli set shop/price 0", "permission denied")
    audit = "".join(operator.run(machine, read_audit_log).output for machine in machines)
    assert re.search(r"outcome of .*quota.* by admin .*shop/.*: succeeded", audit)
    assert re.search(r'"message": "refused mail .*shop/price', audit)
    assert all("audit: " in line or "refused " in line for line in audit.splitlines())
    site.writer.verify()


def test_restore(site, operator):
    verify, stop, restore, start, check = operator.steps("Restore a backup")
    [undo] = operator.steps("A restored node waits")
    machines = m1, m2, m3 = site.start()
    saved = site.writer.progress()
    operator.once(site.own, "zraft-cli backup cluster.backup")
    later = site.writer.progress() - saved

    # One node is restored by mistake, and is replaced.
    operator.once(m2, stop)
    operator.follow(m2, restore)
    operator.once(m2, start)
    operator.follow(m2, undo)
    site.expect_voters(n1=m1, n2=m2, n3=m3)
    site.writer.verify()

    operator.follow(m1, verify)
    for machine in machines:
        operator.follow(machine, stop)
    before_restore = set(site.writer.acknowledged)
    ids = {found for each in machines for found in re.findall(r"new cluster (\w+)", operator.follow(each, restore))}
    assert len(ids) == 1
    for machine in machines:
        operator.follow(machine, start)
    missing = site.writer.missing()
    assert missing & later and missing <= before_restore - saved
    site.expect_voters(n1=m1, n2=m2, n3=m3)
    operator.follow(site.own, check)


@pytest.mark.long
def test_quorum_loss(site, operator):
    status, recover, reset, start, add = operator.steps("Recover from quorum loss")
    m1, m2, m3 = site.start()

    # The second time, the first survivor is among those that return.
    for name, survivor, late, names in (("n1", m1, m2, {}), ("n2", m2, m1, {"n2": "n1", m2.address: m1.address})):
        # The survivor has every write once `late` is down. That returns with its old data, and n3 with a new disk.
        late.crash()
        site.writer.progress()
        m3.lose_disk()
        best = f"the best survivor is {name}"
        wait_for(lambda best=best: best in operator.run(site.own, status).output, best)
        operator.follow(survivor, recover, answer=name)
        operator.fail(survivor, reset, f"needs {name} for a quorum")
        for machine in (late, m3):
            operator.follow(machine, reset)
        operator.follow(survivor, start)
        operator.follow(site.own, add, again="is already a", **names)
        site.expect_voters(n1=m1, n2=m2, n3=m3)
        assert site.writer.missing() == set()
