"""Pydantic models as arguments, results and fields of replicated objects."""

from dataclasses import dataclass, field
from enum import Enum

import pydantic
import pytest

from zraft.recipes import command
from zraft.recipes.replicated.machine.model import Model


class Kind(Enum):
    SALE = "sale"


class Tagged(pydantic.BaseModel):
    kind: Kind = Kind.SALE


class Line(pydantic.BaseModel, extra="allow"):
    cents: int = pydantic.Field(0, alias="dollars")
    note: str | None = None
    password: str = pydantic.Field("", exclude=True)
    tags: tuple[Tagged, ...] = ()
    due: pydantic.FutureDate | None = None
    _visits: int = 0

    @pydantic.field_validator("cents")
    @classmethod
    def _convert(cls, dollars):
        return dollars * 100

    @pydantic.computed_field
    @property
    def is_free(self) -> bool:
        return not self.cents


def book_of(cls):
    @dataclass
    class Book:
        lines: list[cls] = field(default_factory=list)

        @command
        def post(self, line: cls) -> cls:
            self.lines.append(line)
            return line

    return Model(Book)


@pytest.mark.parametrize("line", [Line(), Line(dollars=2, note=None, password="x", tags=[Tagged()], extra=(1, 2))])
def test_a_model_is_copied_exactly_and_not_validated_again(line):
    line._visits, model = 3, book_of(Line)
    state = model.cls()
    result = model.run(state, model.encode_call("post", [line], {})).unwrap()
    [stored] = model.decode(model.encode(state)).lines
    assert (result, stored, model.problems()) == (line, line, [])
    assert stored.model_dump(exclude_unset=True) == line.model_dump(exclude_unset=True)


def test_a_root_model_is_copied():
    numbers = pydantic.RootModel[list[int]]
    model = book_of(numbers)
    assert model.decode(model.encode(model.cls([numbers([1])]))).lines == [numbers([1])]


def test_a_model_gains_a_field_in_place_and_uses_it_after_the_upgrade():
    before = pydantic.create_model("Row", cents=(int, ...))
    after = pydantic.create_model("Row", cents=(int, ...), notes=(list, []))
    old, new = book_of(before), book_of(after)
    deployed, data = new.restricted_to(old.schema), old.encode(old.cls([before(cents=1)]))
    assert deployed.encode(new.cls([after(cents=1, notes=[])])) == data
    assert new.decode(data).lines == [after(cents=1)]
    with pytest.raises(TypeError, match=r"Row\.notes"):
        deployed.encode_call("post", [after(cents=1, notes=["early"])], {})
    with pytest.raises(TypeError, match=r"Row\.notes"):
        book_of(pydantic.create_model("Row", cents=(int, ...), notes=(list, ...))).decode(data)
