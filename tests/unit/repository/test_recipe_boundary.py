"""Recipes reach a client only through `RecipeClient`, and never through its private attributes."""

import ast
from pathlib import Path

import pytest

PACKAGE = Path(__file__).resolve().parents[3] / "zraft"


def violations(source):
    """Return the uses of a private attribute of anything that is named like a client, a lease or a watch."""
    found = []
    for node in [each for each in ast.walk(ast.parse(source)) if isinstance(each, ast.Attribute)]:
        owner = node.value.func if isinstance(node.value, ast.Call) else node.value
        name = getattr(owner, "attr", None) or getattr(owner, "id", "")
        is_private = node.attr.startswith("_") and not node.attr.startswith("__")
        if is_private and name.endswith(("client", "lease", "watch", "awaited", "cast")):
            found.append(f"{node.lineno}: {ast.unparse(node)}")
    return found


def test_recipes_use_no_private_attribute_of_a_client():
    paths = sorted((PACKAGE / "recipes").rglob("*.py"))
    assert paths
    assert [f"{path.name}:{each}" for path in paths for each in violations(path.read_text())] == []


@pytest.mark.parametrize(
    ("source", "is_violation"),
    [
        ("client._timeout", True),
        ("self._client._run(steps)", True),
        ("follower.client._turns.waiting", True),
        ("awaited(given)._client", True),
        ("place.lease._client", True),
        ("self._client.timeout", False),
        ("self._queue._name", False),
    ],
)
def test_the_check_detects_violations(source, is_violation):
    assert bool(violations(source)) == is_violation
