"""Fixtures for the tests of replicated objects."""

import pytest

from zraft.recipes.replicated.runtime.engine import Engine


@pytest.fixture
def replayed_log(monkeypatch):
    """Closing takes no checkpoint, so the next replica replays the log, as after a kill that follows a checksum."""
    monkeypatch.setattr(Engine, "_owes_checkpoint", lambda self: False)
