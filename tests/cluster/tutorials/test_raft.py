"""Follows docs/tutorials/raft.md twice on one cluster.

Only the commands that the page tells its reader to repeat are repeated. All others must succeed at the first attempt.
"""

import re
import shlex
import sys

import pytest

from tests.cluster.cluster import eventually
from tests.cluster.tracing import has_excerpt, lines_in, wait_until_traced
from tests.cluster.tutorials.page import ROOT, SECONDS, Command, File, Output, Reader, matches, steps
from tests.sampling import repetitions

pytestmark = pytest.mark.unforked  # zraft-chaos finds a node by its command line

PAGE = (ROOT / "docs/tutorials/raft.md").read_text("utf-8")
# With the page's 150 to 300 ms, a busy machine would cause elections. Longer timeouts only lengthen the reader's waits.
ELECTION_TIMEOUT_MS = [400, 800]
# `status` abbreviates its table on a terminal, which is what the page shows. The import may replace sys.stdout.
CLI_ON_A_TERMINAL = (
    "import sys, zraft.cli.shared.program; from zraft.cli.main import main; sys.stdout.isatty = lambda: True; main()"
)


def split_status(output):
    """Return the rows of a status table as dictionaries, and the text below it."""
    header, *lines = output.splitlines()
    columns, cells = header.split(), [re.split(r" {2,}", line.strip()) for line in lines]
    rows = [dict(zip(columns, row, strict=True)) for row in cells if len(row) == len(columns)]
    return rows, "\n".join(lines[len(rows) :])


def commit_index(rows):
    return max((int(row["COMMIT"]) for row in rows if row["COMMIT"].isdigit()), default=0)


def lesson_of(rows):
    """Return what a status table teaches: the roles, and the differences between the numbers, which vary themselves."""
    leader, committed = next((row for row in rows if row["ROLE"] == "leader"), None), commit_index(rows)
    return {
        row["NODE"]: {
            "role": row["ROLE"],
            "indexes": [int(row[each]) - committed for each in ("COMMIT", "APPLIED", "LAST") if row[each].isdigit()],
            "as on the leader": leader and [row[column] == leader[column] for column in ("TERM", "LEADER", "STATE")],
        }
        for row in rows
    }


class Student:
    """Follows the page, and checks the claims that depend on numbers, which `Reader` ignores."""

    def __init__(self, reader):
        self.reader, self.cluster = reader, reader.cluster
        self.latest_job = None
        self.last_index = 0  # in the latest table
        self.either_may_lead = False
        self.shift = 0  # how much higher the log indexes are than on the page, in that table
        self.trace = None
        self.trace_read = 0  # the number of its lines that precede the latest excerpt's command

    def follow(self, step):
        if isinstance(step, File):
            self.reader.write(step)
        elif isinstance(step, Output):
            self.read_trace(step)
        elif step.text == "bin/zraft-chaos trace":
            self.trace, self.trace_read = self.reader.start(step), 0
            self.wait_for_trace()
        elif step.text == "bin/zraft-cluster":
            self.cluster.leader()
        elif started := re.fullmatch(r"bin/zraft-node configs/(n\d)\.yaml >>var/\1\.log 2>&1 &", step.text):
            self.start_node(started[1])
        elif step.text == "kill $! && wait $!":
            assert self.latest_job.stop() == 0
        elif " kill-node " in step.text:
            self.kill_node(step)
        elif step.text.endswith(" status"):
            self.repeat_status(step)
        elif "compacted_index" in step.text:
            self.repeat_until_compacted(step)
        elif " stall-actor " in step.text:
            self.wait_for_trace()
            self.reader.run(step)
        elif "`n1 is already the leader`" in step.prose and self.cluster.wait_for_leader() == "n1":
            self.reader.run(step._replace(output="... n1 is already the leader"), status=1)
        else:
            self.reader.run(step, status=3 if step.output.startswith("zraft-cli:") else 0)

    def wait_for_trace(self):
        wait_until_traced(self.trace, [node.name for node in self.cluster.running])
        self.trace_read = len(lines_in(self.trace.printed))

    def read_trace(self, step):
        def is_shown():
            lines = lines_in(self.trace.printed)[self.trace_read :]
            swaps = [{}, {"n2": "n3", "n3": "n2"}] if self.either_may_lead or " Propose " in step.text else [{}]
            return any(has_excerpt(lines, step.text, names, shift) for names in swaps)

        shift = None if step.heading == "Kill an actor" else self.shift  # the log always starts at 1
        eventually(f"the trace has the lines under {step.heading!r}", is_shown, SECONDS)

    def start_node(self, name):
        if name in self.cluster.nodes:
            self.cluster.nodes[name].start()
        else:
            self.cluster.start_joining(name)
        self.latest_job = self.cluster.nodes[name]

    def kill_node(self, step):
        victim = self.cluster.nodes[step.output.split()[1]]
        victim.ended_on_purpose = True
        self.wait_for_trace()
        self.reader.run(step)
        victim.wait()
        self.either_may_lead = step.text.endswith("leader")

    def repeat_status(self, step):
        shown, notes = split_status(step.output)
        lessons = [lesson_of(shown)]
        if self.either_may_lead and "n2" in lessons[0]:
            lessons.append(lessons[0] | {"n2": lessons[0]["n3"], "n3": lessons[0]["n2"]})

        def rows_as_shown():
            printed = self.reader.run(step._replace(output="..."), status=None)
            rows, below = split_status(printed)
            is_as_shown = lesson_of(rows) in lessons and matches(notes, below)
            return rows if is_as_shown and printed.split()[:10] == step.output.split()[:10] else None

        rows = eventually(f"the status is as shown under {step.heading!r}", rows_as_shown, SECONDS)
        if commit_index(shown):
            self.shift = commit_index(rows) - commit_index(shown)
        self.last_index = max(int(row["LAST"]) for row in rows if row["LAST"].isdigit())

    def repeat_until_compacted(self, step):
        def is_compacted():
            return min(map(int, re.findall(r": (\d+)", self.reader.run(step)))) > self.last_index

        eventually("both logs are compacted", is_compacted, SECONDS)


def keys_and_members(cluster):
    with cluster.client() as client:
        keys = client.range("")
    reports = cluster.wait_converged()
    return keys, {name: report["faults"] or {} for name, report in reports.items()}


@pytest.mark.parametrize("times", [1, *repetitions([2])])
def test_the_tutorial_can_be_followed(make_cluster, tmp_path, times):
    cluster = make_cluster(election_timeout_ms=ELECTION_TIMEOUT_MS)
    (tmp_path / "var").symlink_to(cluster.folder)
    before = keys_and_members(cluster)
    with Reader(tmp_path, cluster) as reader:
        reader.add_program("bin/zraft-cli", shlex.join(["env", "COLUMNS=80", sys.executable, "-c", CLI_ON_A_TERMINAL]))
        student = Student(reader)
        for _ in range(times):
            student.either_may_lead = False
            for step in steps("raft.md"):
                student.follow(step)
            student.trace.interrupt()
            assert keys_and_members(cluster) == before


def test_the_named_configurations_and_source_files_exist():
    commands = " ".join(step.text for step in steps("raft.md") if isinstance(step, Command))
    paths = re.findall(r"configs/\w+\.yaml", commands) + re.findall(r"`(zraft/[\w/]+\.py)`", PAGE)
    assert paths and [path for path in paths if not (ROOT / path).is_file()] == []


@pytest.mark.parametrize(
    ("line", "is_shown"),
    [
        ("n1 ** entries 17..18 after 16/5 as of entry 19; commit 17, durable up to 17", True),
        ("n1 ** entries 17..17 after 16/5 as of entry 19; commit 17, durable up to 17", False),
        ("n1 ** entries 18..18 after 16/5 as of entry 19; commit 17, durable up to 17", False),
        ("n1 ** entries 17..18 after 15/5 as of entry 19; commit 17, durable up to 17", False),
        ("n1 ** entries 17..18 after 16/5 as of entry 20; commit 17, durable up to 17", False),
    ],
)
def test_only_the_terms_of_an_excerpt_may_differ_freely(line, is_shown):
    excerpt = "20:20:45.452930 n1 ** entries 7..8 after 6/2 as of entry 9; commit 7, durable up to 7\n"
    assert has_excerpt([line], excerpt, {}, shift=10) == is_shown
