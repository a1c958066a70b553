"""The job results, partitions, permits and shared references that 0.15.0 stored keep their meaning (studio_data.py)."""

import pytest

from tests.compatibility import opened_archive, studio
from tests.compatibility.archives import extract
from tests.compatibility.released import CURRENT_CODE, cli
from tests.compatibility.studio_data import ARCHIVES
from zraft import InvalidRequest
from zraft.recipes import Partitioner, Queue

expected, opened = opened_archive.expected, opened_archive.opened


@pytest.fixture(scope="module", params=ARCHIVES)
def folder(tmp_path_factory, request):
    """The directory that contains the extracted archive. Tests only read it."""
    return extract(ARCHIVES[request.param], tmp_path_factory.mktemp("studio"))


def test_keys_and_leases_are_unchanged(opened, expected):
    assert opened.found == expected["contents"]


def test_every_job_keeps_its_result_and_attempts(opened, expected):
    assert studio.outcomes(opened.client, "renders", expected["ids"]) == studio.OUTCOMES


def test_a_member_keeps_its_partitions_until_its_lease_ends(opened, expected):
    client = opened.client
    with pytest.raises(InvalidRequest):  # so the stored member is recognized
        Partitioner(client, "crews", studio.PARTITIONS + 1).run(lambda partition: None)
    owner = studio.Owner(client, "crews")
    oldest = min(client.range("crews/.partitions/"), key=lambda entry: entry.create_revision)
    ended = client.set("crews/ended", "")
    client.revoke_lease(oldest.lease)
    assert min(owner.wait_for_all()) > ended > max(expected["tokens"])
    owner.stop()


def test_a_permit_still_counts(opened):
    assert [studio.try_permit(opened.client, "stages") for _ in range(2)] == [True, False]


def test_shared_references_stay_shared(opened):
    assert studio.pay_lead(opened.client, "cast") == [100, 1]


@pytest.mark.parametrize("folder", ["0.15.0"], indirect=True)
def test_an_export_keeps_its_ttl_and_its_delay(cluster, folder, expected):
    """The TTL counts from the import, because this export has no `expires_at`. test_old_clinic_data.py has one."""
    with cluster.client(15.0) as client:
        client.delete_prefix("visits/")
        cli(CURRENT_CODE, "-e", ",".join(cluster.endpoints), "import", folder / "export.jsonl")
        [entry] = client.range("visits/pass")
        ttls = {lease.id: lease.ttl for lease in client.leases()}
        assert ttls[entry.lease] == pytest.approx(studio.YEAR_SECONDS, abs=600)
        assert Queue(client, "visits/tours").find(expected["delayed"]).state == "delayed"
