"""The priorities, unique jobs and rate limits that 0.16.0 stored keep their meaning (clinic_data.py)."""

import json
import time

import pytest

from tests.compatibility import clinic, opened_archive
from tests.compatibility.archives import extract
from tests.compatibility.clinic_data import ARCHIVES
from tests.compatibility.released import CURRENT_CODE, cli

expected, opened = opened_archive.expected, opened_archive.opened


@pytest.fixture(scope="module", params=ARCHIVES)
def folder(tmp_path_factory, request):
    """The directory that contains the extracted archive. Tests only read it."""
    return extract(ARCHIVES[request.param], tmp_path_factory.mktemp("clinic"))


def check_jobs(client, ids):
    assert clinic.admit(client, "clinic/patients") == ids
    assert clinic.treat(client, "clinic/patients") == clinic.TREATMENTS


def check_rate_limit(client):
    assert [clinic.try_call(client, "clinic/pager") for _ in range(2)] == [True, False]


def test_keys_and_leases_are_unchanged(opened, expected):
    assert opened.found == expected["contents"]


def test_jobs_stay_unique_and_keep_their_priority(opened, expected):
    check_jobs(opened.client, expected["ids"])


def test_a_rate_limit_keeps_its_count(opened):
    check_rate_limit(opened.client)


def test_an_export_keeps_all_that(cluster, folder, expected):
    with cluster.client(15.0) as client:
        client.delete_prefix("clinic/")
        cli(CURRENT_CODE, "-e", ",".join(cluster.endpoints), "import", folder / "export.jsonl")
        check_jobs(client, expected["ids"])
        check_rate_limit(client)


def test_exported_keys_expire_when_they_would_have(cluster, folder, request):
    records = map(json.loads, (folder / "export.jsonl").read_text().splitlines())
    exported = {record["key"].encode(): record["expires_at"] for record in records if "lease" in record}
    with cluster.client(15.0) as client:
        client.delete_prefix("clinic/")
        cli(CURRENT_CODE, "-e", ",".join(cluster.endpoints), "import", folder / "export.jsonl")
        ends = {lease.id: time.time() + lease.left for lease in client.leases()}
        imported = {entry.key: ends[entry.lease] for entry in client.range("clinic/") if entry.lease}
    assert len(exported) == (6 if request.node.callspec.params["folder"] == "0.16.0" else 7)  # a key for the period
    assert imported == pytest.approx(exported, abs=60)
