"""What operators do to replicated objects: `zraft-cli objects`, imports, and a restore under running replicas."""

import json
import logging
from dataclasses import dataclass, field
from datetime import date
from decimal import Decimal
from enum import Enum

import pytest

from tests.cluster.restoring import wipe_and_restore
from tests.unit.cli.programs import assert_error, run_cli
from tests.unit.recipes.journal import Journal
from tests.wording import mentions
from zraft.local.cluster import eventually
from zraft.recipes import Diverged, ReplicaFailed, Replicated, command, query
from zraft.recipes.replicated.runtime.engine import Engine
from zraft.testing import Cluster


class Size(Enum):
    LARGE = 1


@dataclass(frozen=True)
class Order:
    size: Size
    price: Decimal


@dataclass
class Orders:
    by_day: dict[date, list[Order]] = field(default_factory=dict)

    @command
    def add(self, day: date, order: Order, note=None):
        self.by_day.setdefault(day, []).append(order)

    @query
    def count(self):
        return sum(map(len, self.by_day.values()))


DAY, ORDER = date(2026, 1, 2), Order(Size.LARGE, Decimal("1.50"))


@pytest.fixture(scope="module")
def single():
    with Cluster(1) as cluster:
        cluster.start()
        yield cluster


@pytest.fixture
def client(single):
    with single.client(timeout=30) as client:
        yield client
        client.delete_prefix("")


@pytest.fixture
def cli(single):
    return lambda *arguments, **options: run_cli("-e", single.endpoints[0], "--timeout", 30, *arguments, **options)


def test_an_object_is_inspected_without_its_class(client, cli, monkeypatch):
    client.set("other/live/manifest", "not an object")
    with Replicated(client, "shop/orders", Orders) as orders:
        orders.call.add(DAY, ORDER)
        assert cli("objects", "checkpoint", "shop/orders").exit_code == 0
        orders.call.add(DAY, Order(Size.LARGE, Decimal(2)), note=["\x1b[2J", 2**20_000])
        monkeypatch.setattr(Engine, "_owes_checkpoint", lambda self: False)  # so that the log remains
    assert (cli("objects", "list").stdout, cli("objects", "list", "x").stdout) == ("shop/orders\n", "")
    shown = json.loads(cli("-o", "json", "objects", "show", "shop/orders").stdout)
    assert (shown["format"], shown["commands"], shown["diverged"]) == ("references", ["add"], False)
    assert shown["position"] == shown["checksum_position"] == shown["checkpoint_position"] + 1
    state = cli("objects", "show", "--state", "shop/orders")
    order = {"Order": {"price": "1.50", "size": {"Size": "LARGE"}}}
    assert (json.loads(state.stdout), "1 later" in state.stderr) == ({"by_day": {"2026-01-02": [order]}}, True)
    assert r'note=["\u001b[2J", "0x1000' in cli("objects", "show", "--log", "shop/orders").stdout
    assert_error(cli("objects", "show", "shop"), 1, "zraft-cli: ... 'shop' ... objects list")
    assert_error(cli("--timeout", 0.5, "objects", "checkpoint", "shop/orders"), 3, "zraft-cli: ... no replica")


def test_an_object_is_dumped_copied_and_put_back_under_a_running_replica(client, cli, tmp_path):
    file = tmp_path / "orders.dump"
    with Replicated(client, "orders", Orders) as orders:
        orders.call.add(DAY, ORDER)
        assert cli("objects", "dump", "orders", file).exit_code == 0
        assert_error(cli("objects", "dump", "orders", file), 1, "zraft-cli: ... exists")
        for _ in range(2):
            orders.call.add(date(2026, 1, 3), ORDER)
            assert_error(cli("objects", "load", "orders", file), 1, "zraft-cli: ... --replace")
            piped = cli("objects", "dump", "orders", "-").stdout_bytes
            assert cli("objects", "load", "copy", "-", "--replace", stdin=piped).exit_code == 0
            assert cli("objects", "load", "--replace", "orders", file).exit_code == 0
            assert orders.call.count() == 1
    with Replicated(client, "copy", Orders) as copy:
        assert copy.call.count() == 2
    assert_error(cli("objects", "load", "other", "-", stdin=file.read_bytes()[:-1]), 2, "zraft-cli: stdin: ... damaged")


def test_an_import_neither_overwrites_an_object_nor_creates_an_empty_one(client, cli):
    client.set("j/setting", "old")
    with Replicated(client, "j", Journal) as journal:
        journal.call.add("a")
        exported = cli("export")
        assert exported.exit_code == 1 and mentions(exported.stderr, "'j' ... objects dump ... --allow-objects")
        allowed = cli("export", "--allow-objects")
        assert (allowed.exit_code, allowed.stderr) == (0, "") and "j/live/manifest" in exported.stdout
        journal.call.add("b"), client.set("j/setting", "new")
        assert_error(cli("import", stdin=exported.stdout), 1, "zraft-cli: nothing ... 'j' ... --skip-objects")
        assert client.get("j/setting") == b"new"
        cli("import", "--skip-objects", stdin=exported.stdout)
        assert (journal.call.read(), client.get("j/setting")) == (["a", "b"], b"old")
        copy = dict(client.range("j/"))
    client.delete_prefix("j/")
    cli("import", "--skip-objects", stdin=exported.stdout)
    assert dict(client.range("j/")) == {b"j/setting": b"old"}
    client.set_many(copy)
    with pytest.raises(ReplicaFailed, match="imported"):
        Replicated(client, "j", Journal)
    assert_error(cli("objects", "show", "j"), 1, "zraft-cli: ... imported")


def test_a_diverged_object_is_recovered_from_the_command_line(client, cli):
    journal = "tests.unit.recipes.journal:Journal"
    with Replicated(client, "j", Journal) as replica:
        replica.call.add("a")
    client.set("j/live/diverged", "1")
    with pytest.raises(Diverged):
        Replicated(client, "j", Journal)
    assert_error(cli("objects", "recover", "j", "missing:Class"), 2, "zraft-cli: ... missing")
    assert_error(cli("objects", "recover", "typo", journal), 1, "zraft-cli: ... 'typo'")
    assert_error(cli("objects", "recover", "j", "decimal:Decimal"), 1, "zraft-cli: Decimal")
    assert cli("objects", "recover", "j", journal).exit_code == 0
    with Replicated(client, "j", Journal) as replica:
        assert replica.call.read() == ["a"]


def test_replicas_continue_after_each_restore_and_say_so(make_cluster, tmp_path, caplog):
    cluster, file = make_cluster(1), tmp_path / "backup"
    with cluster.client(timeout=30) as client, Replicated(client, "j", Journal) as journal:
        journal.call.add("in the backup")
        cluster.run("zraft-cli", "backup", str(file))
        with Replicated(client, "later", Journal) as later:
            for number in (1, 2):
                journal.call.add("lost"), later.call.add("lost"), journal.checkpoint()
                wipe_and_restore(cluster, file)
                assert (journal.call.read(), later.call.read()) == (["in the backup"], [])
                assert (journal.call.add("new"), later.call.add("new"), journal.error) == (2, 1, None)
                eventually("both say so", lambda expected=2 * number: count_continuations(caplog) == expected)


def test_a_diverged_replica_resumes_after_each_restore(make_cluster, tmp_path):
    cluster, file = make_cluster(1), tmp_path / "backup"
    with cluster.client(timeout=30) as client, Replicated(client, "j", Journal) as journal:
        journal.call.add("in the backup")
        cluster.run("zraft-cli", "backup", str(file))
        reader = journal._running().reader
        for restores_the_divergence_first in (False, True):
            journal.call.add("lost")
            client.set("j/live/diverged", "1")
            eventually("it diverges", lambda: isinstance(journal.error, Diverged))
            if restores_the_divergence_first:  # it then diverges while loading, and so has no watch of the log
                cluster.run("zraft-cli", "backup", str(tmp_path / "diverged"))
                wipe_and_restore(cluster, tmp_path / "diverged")
                eventually("it diverges again", lambda: reader.restores == 2 and reader.failure and reader.watch)
            wipe_and_restore(cluster, file)
            eventually("it resumes", lambda: journal.error is None)
            assert journal.call.read() == ["in the backup"]


def count_continuations(caplog):
    return sum(each.levelno == logging.WARNING and "continues" in each.getMessage() for each in caplog.records)
