"""Every built-in type keeps its type, or is refused by name, in every place where a value is stored."""

import builtins
import types
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

import pytest

from tests.wording import facts
from zraft.recipes import command, query, register_type
from zraft.recipes.replicated.machine import classes
from zraft.recipes.replicated.machine.basic_values import pack
from zraft.recipes.replicated.machine.model import Model
from zraft.recipes.replicated.machine.records import Checksum, Manifest, digest
from zraft.recipes.replicated.machine.replica import Replica

KEPT = [
    None,
    True,
    1,
    2**70,
    1.5,
    "a",
    b"a",
    bytearray(b"a"),
    [1],
    (1,),
    {1: 2},
    {1},
    frozenset([1]),
    frozendict(b=1, a=2),
]
REFUSED = [
    *(1j, memoryview(b"a"), range(2), slice(1), object(), int, sentinel("MISSING"), ValueError(), ..., NotImplemented),
    *(enumerate([]), filter(None, []), map(int, []), reversed(()), zip(), super(int, 1), {}.keys(), len, t"{1}"),
    *(classmethod(len), staticmethod(len), property(), types.MappingProxyType({}), types.SimpleNamespace()),
    *(type(f"Sub{type(each).__name__}", (type(each),), {})(each) for each in KEPT[2:]),
]


@dataclass(frozen=True)
class Record:
    value: Any


@dataclass
class Box:
    value: Any = None

    @command
    def put(self, value: Record):
        self.value = value

    @command
    def take(self):
        return self.value

    @query
    def read(self, value=None):
        return self.value if value is None else value


class Snapshots(Box):
    def snapshot(self):
        return self.value

    @classmethod
    def restore(cls, data):
        return cls(data)


def as_argument(value):
    model, state = Model(Box), Box()
    model.run(state, model.encode_call("put", [value], {})).unwrap()
    return state.value


def as_result(value):
    return (model := Model(Box)).run(Box(value), model.encode_call("take", [], {})).unwrap()


def through_a_query(value):
    return (model := Model(Box)).query(Box(), model.encode_call("read", [], {"value": value})).unwrap()


def in_a_field(value):
    return (model := Model(Box)).decode(model.encode(Box(value))).value


def in_a_snapshot(value):
    return (model := Model(Snapshots)).decode(model.encode(Snapshots(value))).value


def beside_a_shared_object(value):
    return in_a_field([value, shared := [], shared])[0]


PLACES = [as_argument, as_result, through_a_query, in_a_field, in_a_snapshot, beside_a_shared_object]


def nestings(value):
    yield from (value, [value], {"k": (value,)}, frozendict(k=[value]), Record(value), [2**70, Record((value,))])
    with suppress(TypeError):  # it is not hashable
        yield from ({value: 1}, {(value,): 1}, frozenset([value]), frozendict({value: 1}))


def test_the_samples_cover_all_built_in_types():
    named = {each for name, each in vars(builtins).items() if isinstance(each, type) and name[0] != "_"}
    assert {each for each in named if not issubclass(each, BaseException)} <= set(map(type, KEPT + REFUSED))


@pytest.mark.parametrize("place", PLACES)
def test_a_supported_type_is_kept(place):
    values = [each for value in KEPT for each in nestings(value)]
    assert list(map(repr, map(place, values))) == list(map(repr, values))


@pytest.mark.parametrize("place", PLACES)
def test_any_other_type_is_refused_by_name(place):
    for value in REFUSED:
        for each in nestings(value):
            with pytest.raises(TypeError, match=facts(f"cannot be replicated ... {type(value).__name__}")):
                place(each)


def test_objects_are_shared_and_cyclic_through_a_frozendict():
    cycle = [shared := []]
    cycle.append(frozendict(shared=shared, cycle=cycle))
    copy = in_a_field(cycle)
    assert copy[1]["shared"] is copy[0] and copy[1]["cycle"] is copy


def test_a_state_that_earlier_releases_could_not_encode_is_compared_but_matches_their_checksum():
    def checksum(limit):
        data = Model(Box).encode(Box([frozendict(limit=limit), shared := [], shared]))
        manifest = Manifest(1, 1, 1, position=1, is_extended=True, keeps_references=True)
        return Replica({1: Model(Box)}, manifest, data, {1: Model(Box).schema}).checksum()

    own, released = checksum(1), Checksum(1, digest(bytes(16) + digest(b"")))
    assert released.confirms(own) and not released.confirms_state(own)
    assert Checksum.decode(own.encode()).confirms_state(own)
    assert not Checksum.decode(checksum(2).encode()).confirms(own)


def test_a_set_in_a_frozendict_is_found():
    assert Model(Box).sets(Box(frozendict(k={1})))


def test_the_annotation_of_a_frozendict_is_checked():
    @dataclass
    class Settings:
        good: frozendict[str, int] = frozendict()
        bad: frozendict[str, complex] = frozendict()

    [problem] = Model(Settings).problems()
    assert "Settings.bad" in problem


def test_hashes_cover_the_encoding_in_which_earlier_releases_lost_these_types():
    model, shared = Model(Box), [1]
    exact, lost = [frozendict(k=shared), frozendict(k=shared), memoryview(b"a")], [{"k": [1]}, {"k": [1]}, b"a"]
    assert model.encode_as_released(Box(exact)) == pack({"value": pack(lost)})
    for result in (exact, exact[0], bytearray(b"a")):
        assert model.run(Box(result), model.encode_call("take", [], {})).fingerprint() == pack(result)


def test_an_object_whose_default_was_stored_as_a_dict_keeps_the_state_that_its_callers_saw():
    @dataclass
    class Settings:
        current: frozendict = field(default_factory=frozendict)

    manifest = Manifest(1, 1, 1, state_hash=digest(pack({"current": pack({})})), is_extended=True)
    assert type(Replica({1: Model(Settings)}, manifest, b"").state.current) is dict


def test_a_frozendict_that_a_hook_has_stored_is_still_read(monkeypatch):
    @dataclass
    class Settings:
        current: frozendict = frozendict()

    monkeypatch.setattr(classes, "_hooks", {})
    register_type(frozendict, encode=dict, decode=lambda cls, data: cls(data))
    model = Model(Settings)
    stored = model.encode_as_released(Settings([frozendict(a=1), shared := [], shared]))
    assert b"frozendict" in stored and repr(model.decode(stored).current[0]) == repr(frozendict(a=1))
