"""The first example of each framework in docs/guides/frameworks.md runs as it is written."""

import os
import re
import shlex
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.missing_packages import needs

pytestmark = pytest.mark.long
PAGE = (Path(__file__).parents[3] / "docs/guides/frameworks.md").read_text("utf-8")


def section(framework):
    text = PAGE.split(f"\n## {framework}\n")[1].split("\n## ")[0]
    return re.findall(r"^```python\n(.*?)^```", text, re.DOTALL | re.MULTILINE), re.findall(r"(?m)^    (\w.*)", text)


@pytest.fixture
def shell(cluster, tmp_path):
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    return {"cwd": tmp_path, "env": cluster.environment | {"PATH": path}, "text": True}


@contextmanager
def running(command, shell):
    with subprocess.Popen(shlex.split(command), **shell) as worker:
        try:
            yield
        finally:
            worker.terminate()
    assert worker.returncode == 0


@pytest.mark.parametrize("framework", ["Celery", "Dramatiq"])
def test_a_worker_adds_two_numbers(framework, shell, tmp_path):
    needs(framework.lower())
    [tasks], lines = section(framework)
    (tmp_path / "tasks.py").write_text(tasks)
    caller = next(line for line in lines if line.startswith("python -c"))
    with running(lines[lines.index(caller) - 1], shell):
        assert subprocess.check_output(caller, shell=True, timeout=100, **shell) == "5\n"


def test_a_worker_greets_alice(shell, tmp_path):
    needs("django")
    (settings, tasks, caller), _ = section("Django")
    subprocess.run(["django-admin", "startproject", "mysite", "."], check=True, **shell)
    with open(tmp_path / "mysite/settings.py", "a") as file:
        file.write(settings)
    (tmp_path / "mysite/tasks.py").write_text(tasks)
    with running("python manage.py zraft_worker", shell):
        output = subprocess.check_output(["python", "manage.py", "shell", "-c", caller], timeout=100, **shell)
    assert output.splitlines()[-1] == "Hello, Alice!"
