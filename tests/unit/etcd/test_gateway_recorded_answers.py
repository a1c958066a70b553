"""The gateway's responses match those recorded from a real etcd."""

from pathlib import Path

import pytest

from tests.interop import etcd_cases
from tests.interop.ask_etcd import differences, read_transcript
from tests.interop.etcd_probe import Probe
from tests.sampling import sampled

ANSWERS = read_transcript((Path(etcd_cases.__file__).parent / "etcd-3.5.30-answers.txt").read_text())

# The gateway reports version 3.6, which has added these fields. `dbSizeQuota` needs a store with a quota.
ANSWERS["general/version"][-1] = ANSWERS["general/version"][-1].replace("}", ', "storage": <storage>}')
ANSWERS["general/status"].insert(5, '  "downgradeInfo": {},')
ANSWERS["general/status"].insert(-2, '  "storageVersion": <storageVersion>,')

DIFFERENT = {
    "election/campaign again with another value": "the header has the revision after the update, not before",
    "odd/path /v3": "404 instead of a redirect to a 404",
}
"""Known differences, with their reasons."""


@pytest.mark.slow
@pytest.mark.parametrize(
    "group", ["general", "range", "put", "delete", "compare", "txn", "compaction", "lease", "election", "odd"]
)
def test_responses_match_etcd(gateway, group):
    assert different_cases(gateway, group) == {title for title in DIFFERENT if title.startswith(f"{group}/")}


@pytest.mark.slow
@pytest.mark.parametrize("group", sampled(["expiry", "watch", "lock"], ["lock"]))
def test_time_dependent_responses_match_etcd(gateway, group):
    assert different_cases(gateway, group) == set()


def different_cases(gateway, group):
    probe = Probe(f"http://127.0.0.1:{gateway.port}")
    probe.begin(group)
    etcd_cases.GROUPS[group](probe)
    wanted = {title: lines for title, lines in ANSWERS.items() if title.split("/")[0] == group}
    assert len(wanted) > 1
    return set(differences(wanted, probe.cases))
