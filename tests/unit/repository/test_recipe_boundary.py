"""Recipes reach a client only through `RecipeClient`, and never through its private attributes."""

import ast
from pathlib import Path

import pytest

from zraft.client.core.leases.renewals import KeptLease
from zraft.client.leases import HeldLease

PACKAGE = Path(__file__).resolve().parents[3] / "zraft"


def violations(source):
    """Return where a private attribute of a client, a lease or a watch is used, or any attribute is changed."""
    found = []
    for node in [each for each in ast.walk(ast.parse(source)) if isinstance(each, ast.Attribute)]:
        owner = node.value.func if isinstance(node.value, ast.Call) else node.value
        name = getattr(owner, "attr", None) or getattr(owner, "id", "")
        is_private = node.attr.startswith("_") and not node.attr.startswith("__")
        if (is_private or not isinstance(node.ctx, ast.Load)) and name.endswith(
            ("client", "lease", "watch", "awaited", "cast")
        ):
            found.append(f"{node.lineno}: {ast.unparse(node)}")
    return found


@pytest.mark.slow
def test_recipes_use_no_private_attribute_of_a_client():
    paths = sorted((PACKAGE / "recipes").rglob("*.py"))
    assert paths
    assert [f"{path.name}:{each}" for path in paths for each in violations(path.read_text())] == []


def test_a_lease_exposes_no_state_that_the_check_would_miss():
    lease = HeldLease(KeptLease(7, 10.0, 10.0, lambda: None), lambda: 0.0)
    assert [name for name in vars(lease) if not name.startswith("_")] == []


@pytest.mark.parametrize(
    ("source", "is_violation"),
    [
        ("client._timeout", True),
        ("self._client._run(steps)", True),
        ("follower.client._turns.waiting", True),
        ("awaited(given)._client", True),
        ("place.lease._client", True),
        ("lease._kept.is_abandoned = True", True),
        ("place.lease.id = 0", True),
        ("self._client.timeout", False),
        ("self._queue._name", False),
    ],
)
def test_the_check_detects_violations(source, is_violation):
    assert bool(violations(source)) == is_violation


def test_no_class_of_the_queue_uses_the_private_members_of_another():
    found = [
        f"{path.name}:{node.lineno}: {ast.unparse(node)}"
        for path in sorted((PACKAGE / "recipes/queue").rglob("*.py"))
        for node in ast.walk(ast.parse(path.read_text()))
        if isinstance(node, ast.Attribute)
        and node.attr.startswith("_")
        and not node.attr.startswith("__")
        and node.attr != "_replace"  # of named tuples
        and (path.name, node.attr) != ("group.py", "_sources")  # of the base class that a group shares with its queues
        and ast.unparse(node.value) not in ("self", "cls", "os", "sys", "super()")
    ]
    assert found == []
