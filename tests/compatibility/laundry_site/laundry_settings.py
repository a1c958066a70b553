"""Django's settings."""

CENTURY_SECONDS = 100 * 365 * 86400
INSTALLED_APPS = ["zraft.integrations.django"]
TASKS = {"default": {"BACKEND": "zraft.integrations.django.Backend", "OPTIONS": {"keep_results": CENTURY_SECONDS}}}
