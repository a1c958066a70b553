"""The program in modern/ works as a replicated object, in `check`, and as the handler of jobs and partitions."""

import importlib
import sys
from dataclasses import dataclass
from functools import partial
from importlib.util import module_from_spec, spec_from_file_location

import pytest

import zraft
from tests.unit.recipes.modern import program
from tests.unit.recipes.modern.program import ASYNC_HANDLERS, HANDLERS, NextTill, Till, Unordered, calls
from tests.wording import facts
from zraft.recipes import AsyncPartitioner, AsyncQueue, Partitioner, Queue, Replicated
from zraft.recipes.replicated.machine.model import Model
from zraft.testing import check

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def handled(monkeypatch):
    monkeypatch.setattr(program, "handled", [])
    return program.handled


def perform(target, call):
    call = call if isinstance(call, partial) else partial(*call)
    return repr(getattr(target, call.func.__name__)(*call.args, **call.keywords))


def test_a_replica_behaves_like_the_plain_object_across_checkpoints_and_an_upgrade(client, caplog):
    plain = Till()
    for call in calls():
        with Replicated(client, "till", Till) as till:
            assert perform(till.call, call) == perform(plain, call)
    with Replicated(client, "till", NextTill, previous=Till) as till:
        till.upgrade()
        plain = NextTill.migrate(plain)
        assert (till.call.undo(), till.call.show()) == (plain.undo(), plain.show())
    assert not caplog.records


def test_every_kind_of_annotation_names_its_class():
    assert Model(Till).schema.classes.keys() == {"Cash", "Coupon", "Gift", "Line", "Note", "Size"}


def test_a_default_or_constraint_that_is_not_used_refuses_nothing():
    type Rows[T = set] = list[T]

    @dataclass
    class Table[N: (int, complex)]:
        rows: Rows[N] = ()

    assert (Model(Table).problems(), Model(Table).sets(Table())) == ([], [])


@pytest.mark.thorough
def test_check_accepts_the_class_and_finds_a_mistake_in_the_new_syntax():
    check(NextTill, [*calls(), "upgrade", (NextTill.undo,)], previous=Till)
    with pytest.raises(AssertionError, match=facts("order of a set ... program.py")):
        check(Unordered, [(Unordered.split, [1, 9, 17, 2])])


SHOP = """
from dataclasses import dataclass
from zraft.recipes import command
{lazy}{statement}

@dataclass
class Shop:
    total: int = 0

    @command
    def sell(self):
        self.total += {expression}
"""
IMPORTS = [
    ("from store.prices import price", "price()"),
    ("from store.prices import PRICE as COST", "COST"),
    ("from store import prices", "prices.price()"),
    ("import store.prices", "store.prices.price()"),
    ("import store.prices as costs", "costs.PRICE"),
    ("from store import price", "price()"),
]


@pytest.mark.parametrize(("statement", "expression"), IMPORTS)
def test_a_code_id_covers_a_lazy_import_whether_or_not_it_has_run(tmp_path, statement, expression):
    def code_id(lazy, price=3, has_run=False):
        (folder := tmp_path / f"{lazy}{price}{has_run}" / "store").mkdir(parents=True)
        (folder / "__init__.py").write_text(
            f"{lazy}from .prices import price" * statement.endswith("store import price")
        )
        (folder / "prices.py").write_text(f"PRICE = {price}\ndef price(): return PRICE")
        (folder / "shop.py").write_text(SHOP.format(lazy=lazy, statement=statement, expression=expression))
        spec = spec_from_file_location("store", folder / "__init__.py")
        sys.modules["store"] = module_from_spec(spec)
        spec.loader.exec_module(sys.modules["store"])
        try:
            shop = importlib.import_module("store.shop").Shop
            if has_run:
                shop().sell()
            return Model(shop).code
        finally:
            for name in ("store", "store.prices", "store.shop"):
                sys.modules.pop(name, None)

    assert code_id("lazy ") == code_id("lazy ", has_run=True) == code_id("") != code_id("lazy ", price=5)


@pytest.mark.parametrize("isolate", [False, pytest.param(True, marks=pytest.mark.thorough)])
@pytest.mark.parametrize("handler", HANDLERS)
def test_a_queue_runs_the_handler(client, handler, isolate):
    queue = Queue(client, "jobs", max_attempts=1)
    job = queue.put("tea")
    queue.work(handler, until_empty=True, isolate=isolate, keep_results=60)
    assert queue.result(job) == b"3"


@pytest.mark.parametrize("handler", HANDLERS)
def test_a_partitioner_runs_the_handler(client, handler, handled, monkeypatch):
    partitioner = Partitioner(client, "parts", 1)
    monkeypatch.setattr(program, "render", lambda _: partitioner.stop())
    partitioner.run(handler)
    assert len(handled) == 1


@pytest.mark.parametrize("handler", ASYNC_HANDLERS)
async def test_the_async_recipes_run_the_handler(node, handler, handled, monkeypatch):
    async with zraft.AsyncClient(node.endpoint) as client:
        queue, partitioner = AsyncQueue(client, "jobs", max_attempts=1), AsyncPartitioner(client, "parts", 1)
        job = await queue.put("tea")
        await queue.work(handler, until_empty=True, keep_results=60)
        assert await queue.result(job) == b"3"
        monkeypatch.setattr(program, "render", lambda _: partitioner.stop())
        await partitioner.run(handler)
    assert len(handled) == 2
