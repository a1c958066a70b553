import pytest

from tests.unit.actors import frontend_scene


@pytest.fixture(autouse=True)
def frontends_free_everything(monkeypatch):
    """Wherever a test has stopped, its frontends must hold nothing once their clients have gone."""
    monkeypatch.setattr(frontend_scene.Scene, "created", scenes := [])
    yield
    for scene in scenes:
        scene.disconnect_all()
        assert scene.leftovers() == {}
