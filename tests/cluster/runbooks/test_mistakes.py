"""One runbook after another, with the wrong node, the wrong file, or steps out of order."""

import re

import pytest

from tests.cluster.runbooks.host import wait_for
from tests.cluster.runbooks.manual import blocks

pytestmark = [
    pytest.mark.long,
    pytest.mark.parametrize("operator", ["once"], indirect=True),
]


def test_restore_after_a_move_with_a_wrong_file(site, operator):
    stop_n2, move = blocks("Move a node")
    _, stop, restore, start, _ = blocks("Restore a backup")
    m1, m2, m3 = site.start()
    operator.once(site.own, "zraft-cli backup older.backup")
    operator.once(m2, stop_n2)
    m5 = site.machine(5)
    m5.copy_node_from(m2)
    operator.once(m5, move)
    saved = site.writer.progress()
    operator.once(site.own, "zraft-cli backup cluster.backup")

    assert operator.run(m5, restore).status == 1, "the node is running"
    for machine in (m1, m5, m3):
        operator.once(machine, stop)
    assert operator.run(m5, restore, **{"<cluster.backup": "<auth/clients"}).status == 1
    assert operator.run(m5, restore, **{"<cluster.backup": "<older.backup"}).status != 0, "n2 was elsewhere then"
    for machine in (m1, m5, m3):  # two of them still have the old address of n2 in their configuration
        operator.once(machine, restore)
    for machine in (m1, m5, m3):
        operator.once(machine, start)
    assert saved.isdisjoint(site.writer.missing())
    site.expect_voters(n1=m1, n2=m5, n3=m3)

    m4 = site.new_node("n4", 4)
    operator.once(m4, *blocks("Add a node"))
    site.expect_voters(n1=m1, n2=m5, n3=m3, n4=m4)


def test_each_recovery_step_on_the_wrong_machine(site, operator):
    status, recover, reset, start, add = blocks("Recover from quorum loss")
    m1, m2, m3 = site.start()
    m2.crash()
    site.writer.progress()
    m3.lose_disk()

    wait_for(lambda: "the best survivor is n1" in operator.run(m3, status).output, "the best survivor")
    operator.fail(m2, recover, "has a quorum once n2 runs again", answer="n1")
    operator.fail(m3, recover, "no node data found", answer="n1")
    operator.once(m1, recover, answer="n1")
    operator.fail(m1, reset, "needs n1 for a quorum")
    operator.once(m2, start)  # with the old cluster's data
    operator.once(m1, start)
    operator.fail(m2, add, "belong to 2 clusters")
    operator.fail(m1, reset, "needs n1 for a quorum")

    for machine in (m2, m3):
        operator.once(machine, reset)
    operator.once(m1, start)
    operator.once(m3, add)
    site.expect_voters(n1=m1, n2=m2, n3=m3)

    operator.once(m1, reset)  # now an ordinary member, so the others have all its data
    operator.once(m1, "zraft-cli members replace n1")
    site.expect_voters(n1=m1, n2=m2, n3=m3)
    assert site.writer.missing() == set()


def test_each_membership_and_restore_step_on_the_wrong_machine(site, operator):
    [add], (stop_n2, move), (_, disable) = map(blocks, ("Add a node", "Move a node", "Remove a node"))
    _, _, restore, start, _ = blocks("Restore a backup")
    [undo] = blocks("A restored node waits")
    m1, m2, m3 = site.start()
    operator.once(site.own, "zraft-cli backup cluster.backup")

    operator.fail(m1, add, "no node answers")
    operator.fail(m1, move, "no node answers")
    for step in (stop_n2, disable):
        operator.once(m1, step)
        site.writer.progress()
        operator.once(m1, start)
        site.expect_voters(n1=m1, n2=m2, n3=m3)

    operator.fail(m1, restore, "in use by a running node")
    operator.fail(m1, undo, "nothing to replace")  # n1 now waits, and n2 keeps its data
    operator.once(m1, "zraft-cli members replace n1")
    site.expect_voters(n1=m1, n2=m2, n3=m3)
    site.writer.verify()


def test_recovery_with_a_learner_and_a_name_at_a_new_address(site, operator):
    status, recover, reset, start, add = blocks("Recover from quorum loss")
    m1, m2, m3 = site.start()
    m4 = site.new_node("n4", 4)
    operator.once(m4, blocks("Add a node")[0].strip() + " --learner")

    assert operator.run(m1, recover, answer="n1").status == 1, "there is a quorum"
    operator.once(m1, start)
    site.writer.verify()

    m2.lose_disk()
    site.writer.progress()
    m3.lose_disk()
    best = wait_for(lambda: re.search(r"best survivor is (\w+)", operator.run(site.own, status).output), "a survivor")
    assert best[1] == "n1"
    assert operator.run(m1, recover, answer="n4").status == 1
    operator.once(m1, recover, answer="n1")
    operator.once(m1, start)  # before the other survivor is reset
    assert site.writer.missing() == set()
    assert operator.run(m4, recover, answer="").status == 1

    m5 = site.new_node("n2", 5)
    operator.once(m5, start)
    for machine in (m3, m4):
        operator.once(machine, reset)
    operator.once(site.own, add, **{m2.address: m5.address})
    operator.once(m4, *blocks("Add a node"))
    site.expect_voters(n1=m1, n2=m5, n3=m3, n4=m4)
    assert site.writer.missing() == set()


def test_recovery_after_a_restored_node_was_replaced(site, operator):
    _, stop, restore, start, _ = blocks("Restore a backup")
    _, recover, reset, _, add = blocks("Recover from quorum loss")
    m1, m2, m3 = site.start()
    operator.once(site.own, "zraft-cli backup cluster.backup")
    for step in (stop, restore, start, *blocks("A restored node waits")):
        operator.once(m2, step)
    site.expect_voters(n1=m1, n2=m2, n3=m3)

    m2.crash()
    site.writer.progress()
    assert operator.run(m1, blocks("Move a node")[0], n2="n1").status == 1, "n1 is needed for the quorum"
    assert m1.is_running
    m3.crash()
    operator.once(m1, recover, answer="n1")
    operator.once(m2, reset)
    operator.once(m3, reset)
    operator.once(m1, start)
    operator.once(site.own, add)
    site.expect_voters(n1=m1, n2=m2, n3=m3)
    assert site.writer.missing() == set()
