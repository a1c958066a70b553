import pytest

from tests.unit.actors import frontend_harness


@pytest.fixture(autouse=True)
def frontends_free_everything(monkeypatch):
    """Wherever a test has stopped, its frontends must hold nothing once their clients have gone."""
    monkeypatch.setattr(frontend_harness.FrontendHarness, "created", harnesses := [])
    yield
    for harness in harnesses:
        harness.disconnect_all()
        assert harness.leftovers() == {}
