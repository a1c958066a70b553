"""The Django worker of examples/queues/, in a real project."""

import subprocess
import sys
from pathlib import Path

from zraft.local.cluster import eventually
from zraft.recipes import Queue

EXAMPLES = Path(__file__).parents[2] / "examples/queues"
MODULES = {
    "shop/jobs.py": (EXAMPLES / "django_jobs.py").read_text("utf-8"),
    "shop/management/commands/worker.py": (EXAMPLES / "django_worker.py").read_text("utf-8"),
}

SETTINGS = """
SECRET_KEY = "test"
INSTALLED_APPS = ["django.contrib.contenttypes", "django.contrib.auth", "shop"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db.sqlite3"}}
EMAIL_BACKEND = "outbox.Backend"
"""

OUTBOX = """
from django.core.mail.backends.base import BaseEmailBackend
from django.db import connection

class Backend(BaseEmailBackend):
    def send_messages(self, messages):
        with open("sent", "a") as sent:
            print(messages[0].to[0], file=sent)
        connection.connection.close()  # as a restart of the database does
"""

MODELS = """
from shop.jobs import enqueue  # as a signal receiver does, while Django is being set up
"""

SIGN_UP = """
from contextlib import suppress
from django.contrib.auth.models import User
from django.db import transaction
from shop.jobs import enqueue

for number in range(21):
    with suppress(KeyError), transaction.atomic():
        enqueue(User.objects.create(username=f"user{number}", email=f"{number}@example.com").username)
        if number == 20:
            raise KeyError
"""


def test_committed_jobs_are_done_although_connections_break(cluster, tmp_path):
    files = {"settings.py": SETTINGS, "outbox.py": OUTBOX, "shop/models.py": MODELS, **MODULES}
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    (sent := tmp_path / "sent").touch()
    django = [sys.executable, "-m", "django"]
    options = {"cwd": tmp_path, "env": {**cluster.environment, "DJANGO_SETTINGS_MODULE": "settings"}}
    for arguments in (["migrate"], ["shell", "-c", SIGN_UP]):
        subprocess.run([*django, *arguments], check=True, timeout=50, **options)
    with cluster.client(timeout=15) as client:
        queue = Queue(client, "emails")
        assert queue.size() == 20
        with subprocess.Popen([*django, "worker"], stderr=subprocess.PIPE, text=True, **options) as worker:
            try:
                eventually("all jobs are done", lambda: queue.size() == 0, 40)
            finally:
                worker.terminate()
            assert "failed in attempt" not in worker.communicate()[1]
    assert worker.returncode == 0
    assert sorted(sent.read_text().split()) == sorted(f"{number}@example.com" for number in range(20))
