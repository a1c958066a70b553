"""Records how long the tests of each file take. durations.txt has the figures of `.ci/run` on two cores.

    rm tests/durations.txt; ZRAFT_TEST_DURATIONS=$PWD/tests/durations.txt .ci/run

Each phase of bin/test appends a block, with the slowest file first. A line has the seconds, the number of tests, and
the file. The seconds include fixtures and the wait for a core, so their sum exceeds the time of a parallel phase.
"""

from collections import Counter

import pytest

SHORTEST_SECONDS = 2
"""Faster files are summed up in one line."""


def append_durations(path, reports):
    seconds, counts = Counter(), Counter()
    for report in reports:
        if isinstance(report, pytest.TestReport):
            seconds[report.fspath] += report.duration
            counts[report.fspath] += report.when == "setup"
    rows = [(taken, counts[name], name) for name, taken in seconds.most_common() if taken >= SHORTEST_SECONDS]
    fast = [name for name, taken in seconds.items() if taken < SHORTEST_SECONDS]
    if fast:
        rows.append((sum(map(seconds.get, fast)), sum(map(counts.get, fast)), f"faster files: {len(fast)}"))
    with open(path, "a", encoding="utf-8") as file:
        file.writelines(f"{taken:5.0f} {count:5} {name}\n" for taken, count, name in rows)
        file.write("\n")
