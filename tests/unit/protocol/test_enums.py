"""Tests of `direct_members`: apart from the speed, the enumeration behaves as before."""

from enum import Enum, IntEnum

import pytest

from zraft.protocol.enums import direct_members


@direct_members
class Color(Enum):
    RED = "red"
    BLUE = "blue"


@direct_members
class Size(IntEnum):
    SMALL = 1
    LARGE = 2


def test_members_keep_their_identity_name_and_value():
    assert Color.RED is Color("red") is Color["RED"]
    assert list(Color) == [Color.RED, Color.BLUE]
    assert (Color.BLUE.name, Color.BLUE.value) == ("BLUE", "blue")
    assert Size.LARGE == 2
    assert Size.SMALL < Size.LARGE


def test_a_member_is_an_attribute_of_its_class():
    assert vars(Color)["RED"] is Color.RED
    assert vars(Size)["LARGE"] is Size.LARGE


def test_no_member_can_be_replaced():
    with pytest.raises(AttributeError):
        Color.RED = Color.BLUE
