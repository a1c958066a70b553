"""Running a user's class: inherited hooks, contexts, exceptions and code ids."""

import decimal
import json
import threading
import time
from contextvars import Context, ContextVar
from dataclasses import asdict, dataclass, field
from functools import cached_property

import pytest

from zraft.errors import VersionMismatch
from zraft.recipes import command, query
from zraft.recipes.replicated.machine.basic_values import pack
from zraft.recipes.replicated.machine.migration import check_upgrade
from zraft.recipes.replicated.machine.model import MAX_SHAPES, Model
from zraft.recipes.replicated.machine.values import is_extended


def run(model, state, name, *arguments):
    return (model.run if name in model.commands else model.query)(state, model.encode_call(name, arguments, {}))


# ---- migrations ----------------------------------------------------------------------------------------------------


@dataclass
class V1:
    cents: int = 0


def third_version(migrate, owner_version=2):
    @dataclass
    class V2(V1):
        version = owner_version
        waiting: list = field(default_factory=list)

    V2.migrate = classmethod(migrate)

    @dataclass
    class V3(V2):
        version = 3
        added: str = "default"

    return V2(5, ["bob"]), Model(V3)


@pytest.mark.parametrize(
    "migrate",
    [
        lambda cls, old: cls(old.cents),
        lambda cls, old: cls(old.cents * 100, old.waiting),
        lambda cls, old: cls(old.dollars),
        lambda cls, old: cls(old.cents, [old.waiting.pop()][:0]),
        lambda cls, old: cls(**asdict(old)),
    ],
)
def test_the_migration_of_an_earlier_version_changes_no_field(migrate):
    old, model = third_version(migrate)
    assert not model.try_migration(old)
    assert model.migrate(old) == model.cls(5, ["bob"], "default")


def test_an_inherited_migration_that_loses_nothing_still_runs():
    old, model = third_version(lambda cls, old: cls(**asdict(old), added="computed"))
    assert (model.try_migration(old), model.migrate(old).added) == (False, "computed")


def test_a_migration_for_all_versions_still_runs_but_drops_no_field():
    old, model = third_version(lambda cls, old: cls(old.cents * old.version))
    assert (model.try_migration(old), model.migrate(old)) == (False, model.cls(10, ["bob"]))
    old, model = third_version(lambda cls, old: cls(old.cents + 1, old.waiting), owner_version=1)
    assert (model.try_migration(old), model.migrate(old)) == (False, model.cls(6, ["bob"]))
    old, model = third_version(lambda cls, old: old.version.missing)
    with pytest.raises(AttributeError):
        model.try_migration(old)


def test_a_version_that_only_adds_defaulted_fields_needs_no_migration():
    @dataclass
    class V2:
        version: int = 2
        added: set = field(default_factory=set)
        cents: int = 0

    check_upgrade(V2, V1)
    assert (Model(V2).try_migration(V1(5)), Model(V2).migrate(V1(5))) == (True, V2(cents=5))


def test_a_version_that_removes_a_field_needs_its_own_migration():
    @dataclass
    class V2:
        version = 2
        dollars: int = 0

    with pytest.raises(TypeError, match="cents"):
        check_upgrade(V2, V1)


def test_a_migration_that_reads_the_clock_is_refused():
    @dataclass
    class V2(V1):
        version = 2
        since: int = field(default_factory=time.perf_counter_ns)

    with pytest.raises(TypeError, match="deterministic"):
        Model(V2).try_migration(V1())


# ---- snapshots -----------------------------------------------------------------------------------------------------


class Tags:
    def __init__(self, tags=()):
        self.tags = set(tags)

    def snapshot(self):
        return sorted(self.tags)

    @classmethod
    def restore(cls, data):
        return cls(data)


def test_an_inherited_snapshot_drops_no_attribute():
    class Counted(Tags):
        def __init__(self, tags=()):
            super().__init__(tags)
            self.count, self.size, self.lock = 0, len(self.tags), threading.Lock()

    model, state = Model(Counted), Counted("ab")
    assert model.encode(state) == pack(["a", "b"])
    state.count = 3
    restored = model.decode(model.encode(state))
    assert (restored.tags, restored.count, restored.size) == ({"a", "b"}, 3, 2)
    state.count = range(3)
    with pytest.raises(TypeError, match=r"Counted\.count"):
        model.encode(state)


@pytest.mark.parametrize("is_general", [True, False])
def test_an_inherited_snapshot_drops_no_field(is_general):
    @dataclass
    class Base:
        first: int = 0

        def snapshot(self):
            return asdict(self) if is_general else {"first": self.first}

        @classmethod
        def restore(cls, data):
            return cls(**data)

    @dataclass(slots=True)
    class Extended(Base):
        second: int | None = 0

    model = Model(Extended)
    for second in (2, None):
        data = model.encode(Extended(1, second))
        assert (model.decode(data), is_extended(data)) == (Extended(1, second), not is_general)


# ---- contexts and caches -------------------------------------------------------------------------------------------

USER = ContextVar("user", default="nobody")


@dataclass
class Observer:
    total: int = 0

    @command
    def observe(self):
        seen = self.look()
        decimal.getcontext().prec = 1
        USER.set("a command")
        return seen

    @query
    def look(self):
        return USER.get(), decimal.getcontext().prec

    @cached_property
    def doubled(self):
        return 2 * self.total

    @query
    def read(self):
        return self.doubled

    @command
    def add(self):
        self.total += 1


def test_each_command_gets_the_same_context_and_a_query_that_of_its_caller():
    def as_user(name, precision, function):
        USER.set(name)
        decimal.setcontext(decimal.Context(prec=precision))
        return function()

    def calls(model):
        return [run(model, Observer(), name).unwrap() for name in ("observe", "observe", "look")]

    plain = Model(Observer)
    assert Context().run(as_user, "caller", 5, lambda: calls(plain)) == [("nobody", 28)] * 2 + [("caller", 5)]
    opener = Context()
    opener.run(as_user, "opener", 7, list)
    bound = plain.running_in(opener.copy())
    opener.run(lambda: setattr(decimal.getcontext(), "prec", 9))
    assert Context().run(as_user, "caller", 5, lambda: calls(bound)) == [("opener", 7)] * 2 + [("caller", 5)]


def test_a_query_leaves_no_cached_property_behind():
    model, state = Model(Observer), Observer(1)
    assert run(model, state, "read").unwrap() == 2
    assert model.encode(state) == model.encode(Observer(1))
    run(model, state, "add")
    assert run(model, state, "read").unwrap() == 4


def test_a_property_that_a_command_cached_is_not_stored():
    model, state = Model(Observer), Observer(1)
    assert state.doubled == 2
    data = model.encode(state)
    assert is_extended(data) and vars(model.decode(data)) == {"total": 1}


# ---- exceptions ----------------------------------------------------------------------------------------------------


class Conflict(Exception):
    def __init__(self, name, *, row):
        super().__init__(f"conflict on {name}")
        self.row = row


class Slotted(Exception):
    __slots__ = ("row",)

    def __init__(self, row):
        super().__init__()
        self.row = row


@dataclass(frozen=True)
class Frozen(Exception):
    row: dict


def caused_by(cause):
    error = ValueError()
    error.__cause__ = cause
    return error


@pytest.mark.parametrize(
    ("make", "reach"),
    [
        (KeyError, lambda error: error.args[0]),
        (lambda row: Conflict("bolt", row=row), lambda error: error.row),
        (Slotted, lambda error: error.row),
        (Frozen, lambda error: error.row),
        (StopIteration, lambda error: error.value),
        (lambda row: FileExistsError(None, "exists", row), lambda error: error.filename),
        (lambda row: caused_by(KeyError(row)), lambda error: error.__cause__.args[0]),
        (lambda row: ValueError([KeyError(row)]), lambda error: error.args[0][0].args[0]),
        (lambda row: ValueError(KeyError(row)), lambda error: error.args[0].args[0]),
    ],
)
@pytest.mark.parametrize("mark", [command, query])
def test_an_exception_keeps_its_content_but_does_not_refer_to_the_state(make, reach, mark):
    @dataclass
    class Stock:
        row: dict = field(default_factory=lambda: {"count": 1})

        @mark
        def fail(self):
            raise make(self.row)

    state = Stock()
    error = run(Model(Stock), state, "fail").error
    assert (type(error), str(error)) == (type(make({})), str(make({"count": 1})))
    assert reach(error) == state.row and reach(error) is not state.row


def test_an_exception_holds_neither_the_object_nor_a_view_of_it():
    @dataclass
    class Stock:
        rows: dict = field(default_factory=dict)

        @command
        def misspelled(self):
            return self.row

        @query
        def view(self):
            raise OSError(self.rows.keys())

        @command
        def parse(self):
            return json.loads("{")

    model, state = Model(Stock), Stock({"a": 1})
    error = run(model, state, "misspelled").error
    assert (error.name, error.obj, error.__traceback__.tb_next.tb_frame.f_locals) == ("row", None, {})
    assert run(model, state, "view").error.args == ("dict_keys(['a'])",)
    assert run(model, state, "parse").error.pos == 1


# ---- code ids ------------------------------------------------------------------------------------------------------

SOURCE = """
from dataclasses import dataclass
from zraft.recipes import command, query

FEE = 1
HOST = "a"

def rounded(amount):
    return round(amount, 2)

@dataclass
class Rule:
    limit: int = 0
    kind: str = ""

    def allows(self, amount):
        return amount > 0

@dataclass
class Account:
    balance: int = 0
    rate = 5

    @command
    def deposit(self, amount, bonus=3):
        net = rounded(amount) - FEE + bonus
        print(HOST, net in {"x", "y"}, Rule().allows(net))
        self.balance += self._taxed(net)

    def _taxed(self, amount):
        return [each * self.rate for each in [amount]][0] - 7

    @query
    def total(self):
        return self.balance + 0
"""


def code_of(source):
    names = {"__name__": __name__}
    exec(compile(source, "account.py", "exec"), names)
    return Model(names["Account"]).code


@pytest.mark.parametrize(
    ("old", "new", "matters"),
    [
        ("FEE = 1", "FEE = 2", True),
        ("amount, 2", "amount, 3", True),
        ("amount > 0", "amount > 1", True),
        ("rate = 5", "rate = 6", True),
        ("bonus=3", "bonus=4", True),
        ("- 7", "+ 7", True),
        ("each * self", "each + self", True),
        ('"y"', '"z"', True),
        ('HOST = "a"', 'HOST = "b"', False),
        ("net", "remainder", False),
        ("bonus=3):", 'bonus: int = 3) -> None:\n        """Text."""\n\n        # a comment', False),
        ("balance + 0", "balance", False),
        ('limit: int = 0\n    kind: str = ""', 'kind: str = ""\n    limit: int = 0', False),
    ],
)
def test_the_code_id_covers_what_commands_run(old, new, matters):
    assert old in SOURCE
    assert (code_of(SOURCE.replace(old, new)) != code_of(SOURCE)) is matters


# ---- the shapes of calls -------------------------------------------------------------------------------------------


@dataclass
class Labels:
    @command
    def add(self, name: str, color: str = "red") -> None: ...

    @command
    def add_all(self, **colors: str) -> None: ...


@pytest.mark.parametrize(
    ("name", "args", "kwargs"),
    [("add", [], {"color": "b"}), ("add", ["a"], {"name": "b"}), ("add_all", ["a"], {"color": "b"})],
)
def test_a_valid_call_does_not_admit_one_of_another_shape(name, args, kwargs):
    model = Model(Labels)
    for _ in range(2):
        model.encode_call("add", ["a"], {"color": "b"})
        with pytest.raises(TypeError, match=f"Labels.{name}"):
            model.encode_call(name, args, kwargs)


def test_a_valid_call_is_checked_again_under_a_stored_schema():
    model = Model(Labels)
    model.encode_call("add", ["a", "b"], {})
    restricted = model.restricted_to(model.schema._replace(commands={"add": ["self", "name"]}))
    with pytest.raises(VersionMismatch, match="color"):
        restricted.encode_call("add", ["a", "b"], {})


def test_arbitrary_keywords_take_bounded_memory():
    model = Model(Labels)
    for number in range(MAX_SHAPES + 1):
        model.encode_call("add_all", [], {f"label{number}": "red"})
    assert len(model._valid_shapes) == MAX_SHAPES
