"""Python's errors for wrong arguments name the class and the method that the user called."""

import inspect

import pytest

import zraft
from tests.docs.api_reference import members
from zraft import recipes

RECIPES = [each for name in recipes.__all__ if inspect.isclass(each := getattr(recipes, name))]


@pytest.mark.parametrize(
    "cls",
    [zraft.Client, zraft.AsyncClient, zraft.Transaction, zraft.AsyncTransaction]
    + [each for each in RECIPES if not issubclass(each, Exception | str)],
)
def test_an_unexpected_argument(cls):
    instance = cls() if cls in (zraft.Client, zraft.AsyncClient) else object.__new__(cls)
    methods = {"__init__": cls.__init__, **members(cls)}
    for name in filter(lambda name: inspect.isfunction(methods[name]), methods):
        with pytest.raises(TypeError, match=rf"^{cls.__name__}\.{name}\(\) got an unexpected keyword argument 'x'"):
            methods[name](instance, x=1)
