import pytest

from tests.unit.statemachine.driver import Driver, User


@pytest.fixture
def driver():
    return Driver()


@pytest.fixture
def user():
    return User()
