"""A mutable object that the state holds in several places remains one object."""

import asyncio
import logging
import random
from collections import deque
from dataclasses import dataclass, field
from typing import NamedTuple

import pytest

from tests.unit.recipes.replicated.priced_shop import load, saved
from tests.unit.recipes.replicated.scene import (
    crash,
    create_basic,
    delay_checkpoints,
    entries,
    logged,
    opened,
    published,
    store_no_checksums,
)
from tests.unit.recipes.virtual_node import in_virtual_time
from zraft.recipes import AsyncReplicated, Replicated, command, query, register_type
from zraft.recipes.replicated.machine.basic_values import pack
from zraft.recipes.replicated.machine.model import Model
from zraft.recipes.replicated.machine.references import has_references
from zraft.recipes.replicated.store import inspection, loading, transfer
from zraft.testing import check


class Line(deque):
    pass


class Bag:
    def __init__(self, items):
        self.items = items


register_type(Line, encode=list, decode=lambda cls, items: cls(items))
register_type(Bag, encode=lambda bag: bag.items, decode=lambda cls, items: cls(list(items)))


@dataclass(eq=False)
class Node:
    left: object = None
    right: object = None


@dataclass(frozen=True)
class Frozen:
    left: object = None
    right: object = None


class Pair(NamedTuple):
    left: object
    right: object = None


@dataclass
class Graph:
    first: Node | Frozen | Pair | Line | Bag | None = None
    second: object = None


def copied(first, second=None):
    model = Model(Graph)
    data = model.encode(Graph(first, second))
    state = model.decode(data)
    assert model.encode(state) == data
    return state


# ---- the encoding --------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("value", [[], {}, [(0, b"")], {1: 2**70}, {1}, bytearray(b"a"), Node(), Line([1]), Bag([])])
@pytest.mark.parametrize(
    ("wrap", "unwrap"),
    [
        (lambda value: value, lambda value: value),
        (lambda value: [{"k": (value,)}], lambda outer: outer[0]["k"][0]),
        *[(cls, lambda outer: outer.left) for cls in (Node, Frozen, Pair)],
        (lambda value: Line([value, bytearray()]), lambda outer: outer[0]),
    ],
)
def test_a_shared_object_remains_one(value, wrap, unwrap):
    state = copied(wrap(value), value)
    assert unwrap(state.first) is state.second and type(state.second) is type(value)
    assert isinstance(value, Node | Bag) or state.second == value


def test_the_parts_of_a_repeated_immutable_object_remain_shared():
    first, second, third = copied([Frozen([])] * 3).first
    assert first.left is second.left is third.left


@pytest.mark.parametrize("make", [lambda: (1, (2,)), lambda: Frozen(1), lambda: Pair(1), lambda: frozenset([1])])
def test_the_identity_of_immutable_values_does_not_change_the_encoding(make):
    model, value = Model(Graph), make()
    assert model.encode(Graph(value, value)) == model.encode(Graph(make(), make()))


def test_the_stored_formats_do_not_change():
    model, items = Model(Graph), [1]
    copies = pack({"first": pack(items), "second": pack(items)})
    assert model.encode(Graph([1], [1])) == model.encode(Graph(items, items), split=True) == copies
    root = b"\x82\xa5first\x92\xc7\x00\x0c\x00\xa6second\x92\xc7\x00\x0c\x00"
    assert model.encode(Graph(items, items)) == b"\xc1\xc1" + pack([{}, {0: pack(items)}, root])


@pytest.mark.slow
def test_a_doubly_linked_list_may_be_longer_than_the_stack():
    last = head = Node()
    for _ in range(3000):
        last.right = last = Node(last)
    node, length = copied(head).first, 0
    while node.right:
        assert node.right.left is node
        node, length = node.right, length + 1
    assert length == 3000


def test_the_deepest_argument_can_be_stored_beside_shared_objects():
    nested = innermost = []
    for _ in range(400):
        nested = [nested]
    assert has_references(Model(Graph).encode(Graph(nested, innermost)))


def shape(value, numbers):
    """Describe a graph, with the order of discovery in place of identities."""
    if isinstance(value, int):
        return value
    if not isinstance(value, tuple):
        if id(value) in numbers:
            return f"object {numbers[id(value)]}"
        numbers[id(value)] = len(numbers)
    parts = vars(value).values() if isinstance(value, Node) else value.values() if isinstance(value, dict) else value
    return type(value), [shape(part, numbers) for part in parts]


@pytest.mark.slow
def test_random_graphs_keep_their_shape():
    for seed in range(200):
        choice = random.Random(seed).choice
        objects = [choice([list, dict, Node])() for _ in range(6)]
        for each in objects:
            left, right = choice([*objects, 1]), choice([(choice(objects),), choice(objects), 2])
            if isinstance(each, list):
                each += [left, right]
            else:
                (each if isinstance(each, dict) else vars(each)).update(left=left, right=right)
        state = copied(*objects[:2])
        assert shape([state.first, state.second], {}) == shape(objects[:2], {}), seed


def test_a_cycle_may_pass_through_a_registered_class():
    parent = Node(right=Line())
    parent.right.append(Node(parent))
    parent = copied(parent).first
    assert parent.right[0].left is parent


def test_a_cycle_of_pydantic_models_is_kept():
    pydantic = pytest.importorskip("pydantic")

    class Person(pydantic.BaseModel):
        friends: list = []

    @dataclass
    class People:
        first: Person = field(default_factory=Person)

    model, state = Model(People), People()
    state.first.friends.append(state.first)
    person = model.decode(model.encode(state)).first
    assert person.friends[0] is person


def test_a_cycle_that_cannot_be_rebuilt_is_rejected():
    line, items, frozen, state = Line(), [], Frozen(), Graph()
    line.append(line)
    items.append(Bag(items))
    vars(frozen).update(left=frozen, right=frozen)
    for value, cause in ((line, "Line contains itself"), (items, "inside its cycle"), (frozen, "recursion")):
        with pytest.raises(TypeError, match=cause):
            copied(value)

    @dataclass
    class Owner:
        me: "Owner | None" = None

    state = Owner()
    state.me = state
    with pytest.raises(TypeError, match="Owner .* contains itself"):
        Model(Owner).encode(state)


def test_a_snapshot_shares_objects_with_itself_and_with_the_fields_that_it_leaves_out():
    @dataclass
    class Base:
        lists: list = field(default_factory=list)

        def snapshot(self):
            return self.lists

        @classmethod
        def restore(cls, data):
            return cls(data)

    @dataclass
    class Derived(Base):
        last: list | None = None

    model, items = Model(Derived), [1]
    state = model.decode(model.encode(Derived([items, items])))
    assert state.lists[0] is state.lists[1]
    state = model.decode(model.encode(Derived([items], items)))
    assert state.lists[0] is state.last


# ---- replicas ------------------------------------------------------------------------------------------------------


@dataclass
class Order:
    is_paid: bool = False
    ledger: list | None = None


@dataclass
class Orders:
    by_id: dict[int, Order] = field(default_factory=dict)
    ledger: list[Order] = field(default_factory=list)

    @command
    def add(self, number, is_cyclic=False):
        self.by_id[number] = order = Order(ledger=self.ledger if is_cyclic else None)
        self.ledger.append(order)

    @command
    def pay(self, number):
        self.by_id[number].is_paid = True

    @command
    def are_one(self, first, second):
        return first is second, [self.ledger, self.ledger]

    @query
    def unpaid(self):
        return sum(not order.is_paid for order in self.ledger)


@dataclass
class Indexed(Orders):
    version = 2
    index: list[Order] = field(default_factory=list)

    @classmethod
    def migrate(cls, old):
        return cls(old.by_id, old.ledger, old.ledger)

    @query
    def is_indexed(self):
        return self.index is self.ledger


async def dump_file(node, directory):
    (path := directory / "dump").write_bytes((await saved(node)).encode())
    return path


@pytest.mark.slow
def test_blocking_replicas_keep_shared_objects(client, other):
    with Replicated(client, "j", Orders, checkpoint_every=2) as orders:
        for number in range(5):
            orders.call.add(number)
        with Replicated(other, "j", Orders) as late:
            for number in range(5):
                late.call.pay(number)
            assert (orders.call.unpaid(), late.call.unpaid(), orders.error, late.error) == (0, 0, None, None)


@pytest.mark.parametrize("is_cyclic", [False, True])
@pytest.mark.parametrize("checkpoint_every", [1, 2, 1000])
@pytest.mark.parametrize("is_basic", [False, True])
@in_virtual_time
async def test_concurrent_callers_keep_shared_objects(node, caplog, is_basic, checkpoint_every, is_cyclic):
    if is_basic:
        await create_basic(node, Orders, checkpoint_every=checkpoint_every)
    replicas = [await opened(node, Orders, checkpoint_every=checkpoint_every).start() for _ in range(3)]
    await asyncio.gather(*(each.call.add(number, is_cyclic) for number, each in enumerate(replicas)))
    await replicas[0].checkpoint()
    replicas.append(await opened(node, Orders).start())
    await asyncio.gather(*(each.call.pay(number) for number, each in enumerate(replicas[1:])))
    assert [(await each.call.unpaid(), each.error) for each in replicas] == [(0, None)] * 4
    assert logged(caplog, logging.WARNING) + logged(caplog, logging.ERROR) == []


@in_virtual_time
async def test_a_crash_before_the_switch_keeps_shared_objects(node):
    await create_basic(node, Orders, checkpoint_every=1)
    orders = await opened(node, Orders).start()
    orders._running().checkpointer._extend = lambda: asyncio.sleep(1)
    await orders.call.add(1)
    await crash(orders)
    assert [entry.keeps_references for entry in await entries(node)] == [False]
    async with opened(node, Orders) as late:
        await late.call.pay(1)
        assert await late.call.unpaid() == 0


@in_virtual_time
async def test_arguments_and_results_are_copied_by_value_and_need_no_switch(node):
    await create_basic(node, Orders)
    async with opened(node, Orders) as orders:
        items = []
        are_one, (first, second) = await orders.call.are_one(items, items)
        assert not are_one and first is not second
        items.append(items)
        with pytest.raises(TypeError, match="argument"):
            await orders.call.are_one(items, None)
        await orders.checkpoint()
    assert not (await published(node)).keeps_references


@pytest.mark.parametrize("is_basic", [False, True])
@in_virtual_time
async def test_a_migration_and_a_new_instance_may_share_objects(node, is_basic):
    @dataclass
    class Born(Indexed):
        def __post_init__(self):
            self.index = self.ledger

    if is_basic:
        await create_basic(node, Orders)
    async with opened(node, Indexed, previous=Orders) as orders:
        await orders.upgrade()
    async with opened(node, Indexed) as late, AsyncReplicated(node.client, "born", Born) as born:
        assert await late.call.is_indexed() and await born.call.is_indexed()


@pytest.mark.parametrize("is_basic", [False, True])
@pytest.mark.usefixtures("replayed_log")
@in_virtual_time
async def test_a_dump_keeps_shared_objects(node, tmp_path, is_basic):
    if is_basic:
        await create_basic(node, Orders)
    async with opened(node, Orders) as orders:
        await orders.call.add(1, True)
        await orders.checkpoint()
        await orders.call.add(2)
    loaded = await loading.load(node.client, await transfer.locate(node.client, b"j"))
    assert inspection.summary(loaded)["format"] == "references"
    assert inspection.checkpoint_state(loaded) == {
        "by_id": {"1": {"$ref": 0}},
        "ledger": {"$ref": 1},
        "$shared": {"0": {"Order": {"is_paid": False, "ledger": {"$ref": 1}}}, "1": [{"$ref": 0}]},
    }
    check(Indexed, [], previous=Orders, dump=await dump_file(node, tmp_path))
    await load(node, await saved(node))
    async with opened(node, Orders) as copy:
        await copy.call.pay(1)
        assert await copy.call.unpaid() == 1


# ---- logs that continue from a split checkpoint --------------------------------------------------------------------


async def splitting(node):
    """Open a replica that writes its checksums and checkpoints without references."""
    orders = await opened(node, Orders).start()
    replica = orders._running().reader.replica
    replica._in_current_format = lambda encode: encode(replica.state, split=True)
    return orders


@pytest.mark.parametrize("has_checksum", [False, True])
@in_virtual_time
async def test_a_log_after_an_unpublished_split_checkpoint_opens_as_it_was_left(node, tmp_path, has_checksum):
    await create_basic(node, Orders, checkpoint_every=3)
    old = await splitting(node)
    delay_checkpoints(old, 60)
    store_no_checksums(old)
    for number in range(4):
        await old.call.add(number)
    await old.call.pay(0)
    assert await old.call.unpaid() == 4
    if has_checksum:
        await old._running().store_checksum()
    await crash(old)
    check(Orders, [], dump=await dump_file(node, tmp_path))
    async with opened(node, Orders) as new:
        assert await new.call.unpaid() == 4
        await new.checkpoint()
        await new.call.pay(3)
        assert (await new.call.unpaid(), new.error) == (3, None)


@in_virtual_time
async def test_a_split_that_only_a_checksum_shows_is_replayed(node):
    await create_basic(node, Orders, checkpoint_every=2)
    first, second = await splitting(node), await splitting(node)
    for each in (first, second):
        await each.call.are_one(Order(), None)
        delay_checkpoints(each, 60)
    await asyncio.gather(first.call.add(0), second.call.pay(0))
    await second._running().store_checksum()
    assert len({entry.position for entry in (await entries(node))[-2:]}) == 1  # both were sent before the checkpoint
    for each in (first, second):
        await crash(each)
    async with opened(node, Orders) as new:
        assert (await new.call.unpaid(), new.error) == (1, None)
