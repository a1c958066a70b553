"""Imports releases of an application from files, as separate processes would."""

import sys
import tempfile
from importlib.util import module_from_spec, spec_from_file_location
from pathlib import Path

import pytest

from zraft.recipes.replicated.machine.classes import cached_names


@pytest.fixture
def deploy(tmp_path, monkeypatch):
    """Takes the source of each module, in the order of their imports, and returns the last module."""

    def deploy(**sources):
        folder = Path(tempfile.mkdtemp(dir=tmp_path))
        for name, source in sources.items():
            module = module_from_spec(spec_from_file_location(name, folder / f"{name}.py"))
            Path(module.__file__).write_text(source)
            monkeypatch.setitem(sys.modules, name, module)
            exec(compile(source, module.__file__, "exec"), vars(module))
        return module

    yield deploy
    cached_names.cache_clear()  # it would keep each deployed class and its module, which adds up to gigabytes


def edited(sources, old, new):
    assert any(old in source for source in sources.values())
    return {name: source.replace(old, new) for name, source in sources.items()}
