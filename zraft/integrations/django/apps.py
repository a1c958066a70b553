"""The app, which only provides the command."""

from django.apps import AppConfig


class ZraftConfig(AppConfig):
    name = "zraft.integrations.django"
    label = "zraft"  # the default would be "django"
