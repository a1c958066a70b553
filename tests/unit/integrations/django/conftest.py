"""The fixture of the tests of the Django app."""

from tests.unit.integrations.django.project import site  # noqa: F401
