"""The adapters use only what any program may use."""

import ast
from importlib import import_module
from pathlib import Path

import pytest

import zraft

SOURCES = sorted((Path(zraft.__file__).parent / "integrations").rglob("*.py"))
PUBLIC_MODULES = ("zraft", "zraft.recipes", "zraft.txn")


def is_public(name):
    """Return whether a dotted name is outside zraft, in the adapters, or exported by a public module."""
    if name.split(".")[0] != "zraft" or name.startswith("zraft.integrations") or name in PUBLIC_MODULES:
        return True
    module = max((each for each in PUBLIC_MODULES if name.startswith(each + ".")), key=len)
    return name.removeprefix(module + ".").split(".")[0] in import_module(module).__all__


def private_uses(source):
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names if not is_public(alias.name))
        elif isinstance(node, ast.ImportFrom):
            yield from (name for alias in node.names if not is_public(name := f"{node.module}.{alias.name}"))
        elif isinstance(node, ast.Attribute):
            is_private = node.attr.startswith("_") and not node.attr.startswith("__")
            if not is_public(ast.unparse(node)) or (is_private and ast.unparse(node.value) not in ("self", "super()")):
                yield ast.unparse(node)


@pytest.mark.parametrize("path", SOURCES, ids=lambda path: f"{path.parent.name}/{path.name}")
def test_an_adapter_uses_only_public_names(path):
    assert list(private_uses(path.read_text("utf-8"))) == []


@pytest.mark.parametrize(
    "source",
    ["import zraft.client", "from zraft.recipes.queue import layout", "from zraft import protocol", "job._delivery"],
)
def test_the_check_finds_a_private_name(source):
    assert list(private_uses(source))
