"""`Output.is_empty` considers every field."""

from dataclasses import fields

import pytest

from zraft.raft.interface import NOTHING, Output

SOMETHING = {int: 1, list: ["something"], type(None): "a write"}


@pytest.mark.parametrize("name", [field.name for field in fields(Output)])
def test_any_field_makes_an_output_nonempty(name):
    output = Output()
    something = SOMETHING[type(getattr(output, name))]
    setattr(output, name, something)
    assert not output.is_empty()


def test_the_default_output_is_empty():
    assert Output().is_empty()
    assert NOTHING.is_empty()
