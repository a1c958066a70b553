"""The gateway answers many small questions as a real etcd did."""

from pathlib import Path

import pytest

from tests.interop import etcd_cases
from tests.interop.ask_etcd import differences, read_transcript
from tests.interop.etcd_probe import Probe

ANSWERS = read_transcript((Path(etcd_cases.__file__).parent / "etcd-3.5.30-answers.txt").read_text())

DIFFERENT = {
    "general/status": "says nothing of the size of a database",
    "odd/path /v3": "404 instead of a redirection to what is a 404",
}
"""Cases with another answer, and why."""


@pytest.mark.parametrize("group", ["general", "range", "put", "delete", "compare", "txn", "compaction", "lease", "odd"])
def test_answers_are_those_of_etcd(gateway, group):
    assert different_cases(gateway, group) == {title for title in DIFFERENT if title.startswith(f"{group}/")}


@pytest.mark.slow
@pytest.mark.parametrize("group", ["expiry", "watch"])
def test_answers_that_take_time_are_those_of_etcd(gateway, group):
    assert different_cases(gateway, group) == set()


def different_cases(gateway, group):
    probe = Probe(f"http://127.0.0.1:{gateway.port}")
    probe.begin(group)
    etcd_cases.GROUPS[group](probe)
    wanted = {title: lines for title, lines in ANSWERS.items() if title.split("/")[0] == group}
    assert len(wanted) > 1
    return set(differences(wanted, probe.cases))
