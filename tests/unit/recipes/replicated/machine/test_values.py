"""The types of arguments, results and fields: their encoding, and what annotations decide."""

import enum
from collections import OrderedDict, defaultdict, deque
from collections.abc import Sequence
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, date, datetime, time, timedelta, timezone, tzinfo
from decimal import Decimal, localcontext
from functools import cached_property
from pathlib import Path
from random import Random
from typing import Annotated, Any, ClassVar, Generic, Literal, NamedTuple, NewType, Optional, TypedDict, TypeVar
from uuid import UUID
from zoneinfo import ZoneInfo, available_timezones

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.wording import facts
from zraft.recipes import VersionMismatch, command, query, register_type
from zraft.recipes.replicated.machine import classes
from zraft.recipes.replicated.machine.basic_values import pack, unpack
from zraft.recipes.replicated.machine.model import Model
from zraft.recipes.replicated.machine.values import MAX_ARGUMENT_DEPTH, is_extended

T = TypeVar("T")


class State(enum.Enum):
    NEW = enum.auto()
    DONE = enum.auto()


class Level(enum.IntEnum):
    LOW = 1


class Access(enum.IntFlag):
    READ = 1
    WRITE = 2


class Point(NamedTuple):
    x: int
    y: int = 0


@dataclass(frozen=True)
class Job:
    name: str
    state: State = State.NEW
    parent: "Job | None" = None


@dataclass
class Box:
    value: Any = None

    @command
    def put(self, value: Job | Level | Access | Point):
        self.value = value
        return value


def holding(annotation, default=None, **members):
    fields = [("value", annotation, field(default_factory=lambda: default))]
    return make_dataclass("Holder", fields, namespace={"put": command(lambda self, value: None), **members})


def stored(model, value):
    return model.decode(model.encode(model.cls(value))).value


@pytest.fixture(autouse=True)
def own_hooks(monkeypatch):
    monkeypatch.setattr(classes, "_hooks", {})


KEYS = st.recursive(
    st.one_of(
        st.none(),
        st.integers(),
        st.sampled_from([2**64, -(2**63) - 1]),
        st.text(max_size=3),
        st.binary(max_size=3),
        st.datetimes(timezones=st.sampled_from([None, UTC, timezone(timedelta(hours=-3, minutes=30))])),
        st.dates(),
        st.times(),
        st.timedeltas(),
        st.decimals(allow_nan=False),
        st.uuids(),
        st.sampled_from([*State, Access(0), Access(3), Point(1, 2), Job("a", State.DONE, Job("b"))]),
    ),
    lambda inner: st.tuples(inner, inner) | st.frozensets(inner, max_size=1),
    max_leaves=4,
)
VALUES = st.recursive(
    KEYS | st.floats(allow_nan=False) | st.booleans() | st.just(Level.LOW),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(KEYS, inner, max_size=3) | st.sets(KEYS, max_size=1),
    max_leaves=6,
)


@pytest.mark.slow
@given(VALUES)
def test_a_value_keeps_its_type_as_an_argument_a_field_and_a_result(value):
    model, state = Model(Box), Box()
    result = model.run(state, model.encode_call("put", [value], {})).unwrap()
    assert repr(result) == repr(state.value) == repr(stored(model, value)) == repr(value)


LOOK_ALIKES = [
    *((tag, b"") for tag in range(12)),  # `ExtType` is a named tuple
    *((False, b""), (0.0, b""), (-0.0, b""), (True, b""), [0, b""], ((0, b""),)),
    *(b"\xc1", b"\xc7\x00\x00", pack((1,)), b"", 0),
]


def random_value(rng, depth):
    """Return nested look-alikes of the marks. Some contain a set, which selects the extended encoding."""
    if not depth or rng.random() < 0.3:
        return rng.choice([(0, b""), rng.choice(LOOK_ALIKES), rng.choice([*LOOK_ALIKES, {(0, b"")}])])
    items = [random_value(rng, depth - 1) for _ in range(rng.randrange(3))]
    return rng.choice([items, items, tuple(items), dict(zip([(0, b""), b"\xc1"], items, strict=False))])


@pytest.mark.parametrize("seed", range(3))
def test_a_look_alike_of_a_mark_survives_as_an_argument_a_field_and_a_result(seed):
    rng, model = Random(seed), Model(Box)
    for value in (random_value(rng, depth=3) for _ in range(200)):
        state = Box()
        result = model.run(state, model.encode_call("put", [value], {})).unwrap()
        assert repr(result) == repr(state.value) == repr(stored(model, value)) == repr(value)


@pytest.mark.parametrize("value", [[b""], [1, (0, b"")], ((0, b""),), [(1, b"")], [[0, b""]]])
def test_other_values_with_empty_bytes_keep_the_basic_encoding(value):
    assert not is_extended(Model(Box).encode(Box(value)))


def test_the_extended_encoding_does_not_change():
    model = Model(Box)
    value = [(1,), {2}, frozenset(), date(2026, 1, 2), Decimal("1.50"), State.DONE, Point(3), timedelta(1)]
    tag = [b"\xc7\x00" + bytes([code]) for code in range(12)]
    items = [
        b"\x92" + tag[0] + b"\x01",
        b"\x92" + tag[1] + b"\x02",
        b"\x91" + tag[2],
        b"\x92" + tag[4] + pack("2026-01-02"),
        b"\x92" + tag[7] + pack("1.50"),
        b"\x93" + tag[10] + pack("State") + pack("DONE"),
        b"\x93" + tag[10] + pack("Point") + pack({"x": 3, "y": 0}),
        b"\x94" + tag[6] + b"\x01\x00\x00",
    ]
    assert model.encode(Box(value)) == b"\xc1" + pack({"value": b"\xc1\x98" + b"".join(items)})
    others = [datetime(2026, 1, 2, 3), time(4, fold=1), UUID(int=5), bytearray(b"6"), -(2**64)]
    items = [
        b"\x94" + tag[3] + pack("2026-01-02T03:00:00") + b"\xc0\x00",
        b"\x94" + tag[5] + pack("04:00:00") + b"\xc0\x01",
        b"\x92" + tag[8] + pack(UUID(int=5).bytes),
        b"\x92" + tag[9] + pack(b"6"),
        b"\x92" + tag[11] + pack("-0x10000000000000000"),
    ]
    assert model.encode(Box(others)) == b"\xc1" + pack({"value": b"\xc1\x95" + b"".join(items)})


@pytest.mark.parametrize("annotation", [Job, datetime, Decimal, set[int], float, list[int], "Unknown"])
@pytest.mark.parametrize("value", [1, "2026-01-01", (1, [2.0]), {"b": 1, "a": b""}, None])
def test_basic_values_are_stored_as_before_whatever_their_annotation(annotation, value):
    model = Model(holding(annotation))
    assert model.encode(model.cls(value)) == pack({"value": pack(value)})
    assert repr(stored(model, value)) == repr(value)


def test_an_extended_value_cannot_be_read_as_a_basic_one():
    with pytest.raises(ValueError):
        unpack(Model(Box).encode_call("put", [{1}], {}))


@pytest.mark.parametrize("items", [[8, 0, 16], [(8,), 8, 0, 32, 64, 1.5]])
def test_equal_sets_have_equal_encodings(items):
    model = Model(Box)
    one, other = map(set, (items, items[::-1]))
    assert list(one) != list(other)
    assert model.encode(Box([one])) == model.encode(Box([other]))


def test_a_decimal_is_exact_in_any_context():
    model, value = Model(Box), Decimal("1.2345E+30")
    call = model.encode_call("put", [value], {})
    with localcontext() as context:
        context.prec, context.capitals = 2, 0
        assert model.encode_call("put", [value], {}) == call
        assert model._codec.unpack(call)[1] == [value]


@pytest.mark.skipif("Europe/Berlin" not in available_timezones(), reason="needs the time zone database")
def test_a_time_keeps_its_zone_and_fold():
    ambiguous = datetime(2026, 10, 25, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin"))
    assert repr(stored(Model(Box), ambiguous)) == repr(ambiguous)


def test_another_time_zone_class_is_stored_only_if_its_offset_is_fixed():
    class Fixed(tzinfo):
        def utcoffset(self, when):
            return timedelta(hours=2)

    class Varying(tzinfo):
        def utcoffset(self, when):
            return when and timedelta(hours=when.month)

    assert stored(Model(Box), datetime(2026, 1, 1, tzinfo=Fixed())).tzinfo == timezone(timedelta(hours=2))
    with pytest.raises(TypeError, match="ZoneInfo"):
        stored(Model(Box), datetime(2026, 1, 1, tzinfo=Varying()))


def containing_itself():
    items = [bytearray()]
    items.append(items)
    return items


@dataclass(frozen=True)
class Special(Job):
    extra: int = 0


@pytest.mark.parametrize(
    ("value", "cause"),
    [
        (deque(), "deque ... register_type"),
        (defaultdict(list), "defaultdict"),
        (Special("a"), "Special ... annotation"),
        (Access(4), "bits"),
    ],
)
def test_an_unsupported_value_is_named(value, cause):
    with pytest.raises(TypeError, match=facts(f"Box.value ... {cause}")):
        stored(Model(Box), value)


def test_a_list_with_a_bytearray_may_contain_itself():
    buffer, inner = copied = stored(Model(Box), containing_itself())
    assert type(buffer) is bytearray and inner is copied


def test_an_attribute_of_a_nested_dataclass_must_be_a_field():
    @dataclass
    class Inner(Generic[T]):
        @cached_property
        def derived(self):
            return 1

    model, inner = Model(holding(Inner[int])), Inner[int]()
    assert inner.derived == 1 and stored(model, inner) == inner
    inner.other = 1
    with pytest.raises(TypeError, match=r"Inner\.other"):
        stored(model, inner)


def nested(depth):
    value = []
    for _ in range(depth - 1):
        value = [value]
    return value


def test_a_call_that_could_not_be_decoded_or_stored_is_not_encoded():
    model = Model(Box)
    assert stored(model, model._codec.unpack(model.encode_call("put", [nested(MAX_ARGUMENT_DEPTH - 2)], {}))[1])
    for depth in (MAX_ARGUMENT_DEPTH, 1022, 1023, 2000):
        with pytest.raises(TypeError, match=r"Box\.put"):
            model.encode_call("put", [nested(depth)], {})
    register_type(complex, encode=str, decode=lambda cls, data: 1 / 0)
    with pytest.raises(TypeError, match="division"):
        Model(holding(complex)).encode_call("put", [1j], {})


class Row(TypedDict):
    job: Job


@pytest.mark.parametrize(
    "annotation",
    [
        dict[int, list[Job]],
        Optional[Job],  # noqa: UP045
        Annotated[Job, "text"],
        NewType("Id", Job),
        TypeVar("Bound", bound=Job),
        Row,
        list["Job"],
        "Mapping[str, Job]",
        Literal[State.DONE],
    ],
)
def test_annotations_name_the_classes(annotation):
    model = Model(holding(annotation, __module__=__name__))
    model.cls.__module__ = __name__
    assert stored(Model(model.cls), State.DONE) is State.DONE


def test_stored_data_cannot_name_other_classes():
    data = Model(Box).encode(Box(Job("a")))
    with pytest.raises(TypeError, match="Job"):
        Model(holding(State)).decode(data)


def test_classes_with_one_name_are_told_apart():
    first, second = (make_dataclass("Same", ["n"]) for _ in range(2))
    first.__module__, second.__module__ = "one", "other"
    assert stored(Model(holding(first | second)), [first(1), second(1)]) == [first(1), second(1)]


def test_a_hook_covers_the_subclasses_that_annotations_name():
    class Base:
        def __init__(self, **values):
            vars(self).update(values)

    class User(Base):
        pass

    class Admin(User):
        pass

    register_type(Base, encode=vars, decode=lambda cls, data: cls(**data))
    register_type(Path, encode=str, decode=lambda cls, data: cls(data))
    model = Model(holding(User | Path))
    user, path = stored(model, [User(tags={"a"}), Path("x")])
    assert (type(user), vars(user), path) == (User, {"tags": {"a"}}, Path("x"))
    with pytest.raises(TypeError, match=facts("Admin ... annotation")):
        stored(model, Admin())
    with pytest.raises(TypeError):
        register_type(User(), encode=vars, decode=dict)


# ---- classes that change -------------------------------------------------------------------------------------------


def edited(before, after):
    """Return the models of a class whose annotation changes, both with the schema of the first."""
    old = Model(holding(before))
    return old, Model(holding(after)).restricted_to(old.schema)


def test_a_renamed_or_reordered_class_has_the_same_encoding():
    before, after = make_dataclass("Old", ["a", "b"]), make_dataclass("New", ["b", "a"])
    old, new = edited(before, after)
    data = old.encode(old.cls(before(a=1, b=2)))
    assert new.decode(data).value == after(a=1, b=2)
    assert new.encode(new.decode(data)) == data


def test_a_class_that_was_only_renamed_is_not_taken_for_another_that_has_grown():
    small, large = make_dataclass("Small", ["a"]), make_dataclass("Large", ["a", "b"])
    grown, renamed = make_dataclass("Grown", ["a", ("c", int, 0)]), make_dataclass("Renamed", ["a", "b"])
    old, new = edited(small | large, grown | renamed)
    assert new.decode(old.encode(old.cls([small(1), large(2, 3)]))).value == [grown(1), renamed(2, 3)]


def test_a_new_field_keeps_its_default_until_the_upgrade():
    before, after = make_dataclass("Task", ["a"]), make_dataclass("Task", ["a", ("b", int, 7)])
    old, new = edited(before, after)
    data = old.encode(old.cls(before(1)))
    assert (new.decode(data).value, new.encode(new.cls(after(1)))) == (after(1, 7), data)
    with pytest.raises(TypeError, match=facts("Task.b ... version")):
        new.encode_call("put", [after(1, 8)], {})


@pytest.mark.parametrize(("fields", "named"), [([], "Task.a"), (["a", "b"], "Task.b")])
def test_a_removed_field_or_one_without_a_default_is_refused(fields, named):
    before = make_dataclass("Task", ["a"])
    old, new = edited(before, make_dataclass("Task", fields))
    with pytest.raises(TypeError, match=named):
        new.decode(old.encode(old.cls(before(1))))


def test_a_new_member_or_class_cannot_be_sent_before_the_upgrade():
    before, after = enum.Enum("Color", "RED BLUE"), enum.Enum("Color", "GREEN BLUE")
    old, new = edited(before, after | Point)
    assert new.encode_call("put", [after.BLUE], {}) == old.encode_call("put", [before.BLUE], {})
    for value, name in ((after.GREEN, "Color.GREEN"), (Point(1), "Point")):
        with pytest.raises(TypeError, match=facts(f"{name} ... version")):
            new.encode_call("put", [value], {})
    with pytest.raises(TypeError, match="Color.RED"):
        new.decode(old.encode(old.cls(before.RED)))


def test_a_query_may_use_classes_that_the_schema_lacks():
    def describe(self, point: Point) -> Job:
        return Job(str(point.x))

    new = Model(holding(int, describe=query(describe))).restricted_to(Model(holding(int)).schema)
    assert new.query(new.cls(), new.encode_call("describe", [Point(1)], {})).unwrap() == Job("1")


@pytest.mark.parametrize(
    ("args", "kwargs", "added"),
    [([1], {}, None), ([1, 2], {}, "second"), ([1], {"second": 2}, "second"), ([], {"renamed": 1}, None)],
)
def test_a_parameter_that_the_schema_lacks_cannot_be_sent(args, kwargs, added):
    new = Model(holding(int, put=command(lambda self, renamed, second=0: None)))
    new = new.restricted_to(Model(holding(int)).schema)
    if added is None:
        assert not is_extended(new.encode_call("put", args, kwargs))
    else:
        with pytest.raises(VersionMismatch, match=added):
            new.encode_call("put", args, kwargs)


# ---- fields that cannot be stored ----------------------------------------------------------------------------------


@dataclass
class Opaque:
    path: Path


@pytest.mark.parametrize(
    ("annotation", "default"), [(dict[int, deque], {}), (Path | None, None), (list[Opaque], []), (set[complex], set())]
)
def test_an_annotation_that_cannot_be_stored_is_a_problem(annotation, default):
    [problem] = Model(holding(annotation, default)).problems()
    assert "Holder.value" in problem


@pytest.mark.parametrize(
    ("annotation", "default"),
    [(Sequence[str], []), (object, None), (Any, None), (Row, {}), (OrderedDict[str, int], {}), (Path, ""), ("X", 0)],
)
def test_a_loose_annotation_is_no_problem(annotation, default):
    assert Model(holding(annotation, default)).problems() == []


def test_a_variable_without_an_annotation_is_a_problem_but_a_constant_is_not():
    @dataclass
    class Base:
        seen = {}
        count = 0
        PRICES = {}
        rates = {"a": 1}
        limit: ClassVar[int] = 3

        @command
        def add(self, key):
            self.seen[key] = self.rates[key], self.PRICES, self.limit
            self.count += 1

    class Undecorated(Base):
        waiting: list = field(default_factory=list)

    names = [problem.split()[0] for problem in Model(Undecorated).problems()]
    assert names == ["Undecorated.count", "Undecorated.seen", "Undecorated.waiting"]
