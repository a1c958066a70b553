"""The programs in the README and the guides print what their comments say, also when they run a second time.

A comment after a `print` call is its output. `a, then b` stands for the lines of a loop.
"""

import re
import subprocess
import sys
from pathlib import Path

import pytest

DOCS = Path(__file__).parents[2] / "docs"
PAGES = ["../README"]
PAGES += [f"guides/{name}" for name in ("client", "transactions", "watches", "locks", "queues")]


def blocks(page):
    return re.findall(r"^```python\n(.*?)^```", (DOCS / f"{page}.md").read_text("utf-8"), re.DOTALL | re.MULTILINE)


def shown_output(code):
    comments = re.findall(r"^ *print\(.*\)  # (.*)", code, re.MULTILINE)
    return [line for comment in comments for line in comment.split(", then ")]


def run(cluster, code, *arguments):
    """Run Python, and check that its output has the lines that `code` shows, in their order."""
    done = subprocess.run(
        [sys.executable, *arguments], env=cluster.environment, capture_output=True, text=True, timeout=50
    )
    assert done.returncode == 0, done.stderr
    printed = iter(done.stdout.splitlines())
    for line in shown_output(code):
        assert line in printed, f"{line!r} is missing from:\n{done.stdout}"


def programs():
    """Yield every program that ends by itself. The workers and services have their own test files."""
    for page in PAGES:
        for number, code in enumerate(blocks(page), 1):
            marks = [pytest.mark.essential] if (page, number) == (PAGES[0], 1) else []
            if not code.startswith("# shop/"):
                yield pytest.param(code, id=f"{page}-{number}", marks=marks)


@pytest.mark.parametrize("code", list(programs()))
def test_a_program_prints_what_it_shows(cluster, code, tmp_path):
    (script := tmp_path / "example.py").write_text(code)  # a child process cannot import the code of `-c`
    for _ in range(2):
        run(cluster, code, script)


def test_the_minimal_client_of_the_protocol_finds_the_leader_without_zraft(cluster):
    code = (DOCS.parent / "examples/protocol/minimal_client.py").read_text("utf-8")
    leader = cluster.leader().endpoint
    followers_first = sorted(cluster.endpoints, key=lambda endpoint: endpoint == leader)
    code, count = re.subn(r"(?m)^NODES = .*", f"NODES = {followers_first}", code)
    assert count == 1 and "zraft" not in code and shown_output(code)
    run(cluster, code, "-c", code)


def test_a_replicated_object_is_opened_upgraded_and_checked(cluster, tmp_path):
    """The blocks of this page build on each other."""
    first, *_, upgrade, tests = blocks("guides/replicated-objects")
    assert shown_output(first)
    for _ in range(2):
        run(cluster, first, "-c", first)

    seats, seats_v2 = (block.split("\nwith zraft.Client()")[0] for block in (first, upgrade))
    for _ in range(2):
        run(cluster, upgrade, "-c", seats + upgrade)

    script = tmp_path / "seats.py"  # `check` imports the classes from a file
    calls = "".join(f"    {name}()\n" for name in re.findall(r"^def (test_\w+)", tests, re.MULTILINE))
    script.write_text(f"{seats}{seats_v2}{tests}if __name__ == '__main__':\n{calls}")
    run(cluster, tests, script)
