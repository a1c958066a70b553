"""zraft-cli quota, usage and lease revoke --owner."""

import json

import pytest

from tests.unit.cli.programs import run_cli as run
from zraft import ApplicationUsage, PrefixQuota, PrefixUsage, Usage
from zraft.system.sizes import format_size, parse_size


@pytest.mark.parametrize(
    ("text", "size_bytes"),
    [("4096", 4096), ("7B", 7), ("500kB", 500_000), ("2M", 2_000_000), ("2Mi", 2 << 20), (" 1.5 gib\n", 3 << 29)],
)
def test_sizes_have_decimal_and_binary_units(text, size_bytes):
    assert parse_size(text) == size_bytes


def test_sizes_are_shown_with_binary_units():
    assert list(map(format_size, (0, 1023, 1024, 3 << 29, 1 << 53))) == [
        "0 B",
        "1023 B",
        "1.0 KiB",
        "1.5 GiB",
        "8192.0 TiB",
    ]


@pytest.mark.parametrize("size", ["", "0", "1.5", "1,5GiB", "10 bits", "MiB", "1iB", "1e9"])
def test_an_invalid_size_is_a_usage_error(client, size):
    assert run("quota", "set", "a/", size).exit_code == 2


def test_a_quota_below_the_usage_is_set_with_a_warning(client):
    client.set_quota = lambda _, prefix, size_bytes, allow_overlap: PrefixQuota(prefix, size_bytes, 2048, True)
    below, above = run("quota", "set", "a/", "1KiB", "-o", "json"), run("quota", "set", "a/", "3KiB")
    assert json.loads(below.stdout) == {"prefix": "a/", "quota_bytes": 1024, "used_bytes": 2048, "is_counted": True}
    assert (below.exit_code, "a/" in below.stderr, above.stderr) == (0, True, "")


@pytest.mark.parametrize("prefix", ["tenant1", "tenant1/*"])
def test_a_new_prefix_without_a_separator_needs_consent(client, prefix):
    quotas = []
    client.quotas = lambda _: quotas
    client.set_quota = lambda _, *limit, allow_overlap: quotas.append(PrefixQuota(*limit, 0, True)) or quotas[-1]
    refused = run("quota", "set", prefix, "1kB")
    assert (refused.exit_code, quotas) == (2, []) and "--allow-overlap" in refused.stderr
    run("quota", "set", prefix, "2kB", "--allow-overlap")
    run("quota", "set", prefix, "3kB")
    assert [quota.quota_bytes for quota in quotas] == [2000, 3000]


def test_removing_a_missing_quota_fails(client):
    client.remove_quota = lambda _, prefix: prefix == b"a/"
    assert [run("quota", "remove", prefix).exit_code for prefix in ("a/", "a")] == [0, 1]


def test_tables_for_scripts_have_bytes_and_one_line_for_each_prefix(client):
    client.quotas = lambda _: [PrefixQuota(b"a\n\xff", 2000, 500, True), PrefixQuota(b"b/", 9, 1, False)]
    assert run("quota", "list").stdout.splitlines()[1:] == ["a\\n\\xff\t500\t2000\t25%", "b/\t1\t9\tcounting"]
    applications = [ApplicationUsage("app", 2, 600, 0, 0), ApplicationUsage("", 0, 0, 1, 768)]
    client.usage = lambda _, prefix, limit: Usage(3, 900, 1, 768, [PrefixUsage(b"a/", 2, 600)], applications, 7)
    assert run("usage").stdout.splitlines() == [
        "PREFIX\tKEYS\tSIZE", "a/\t2\t600", "(other keys)\t1\t300", "(all keys)\t3\t900", "",
        "APPLICATION\tKEYS\tKEY_SIZE\tLEASES\tLEASE_SIZE", "app\t2\t600\t0\t0", "(unrestricted)\t-\t-\t1\t768",
    ]  # fmt: skip
    assert json.loads(run("usage", "-o", "json").stdout)["prefixes"] == [{"prefix": "a/", "keys": 2, "key_bytes": 600}]


def test_the_leases_of_an_owner_are_revoked_in_parts_even_if_it_keeps_granting(client):
    counts = iter([2000, 2000, 5, 0])
    client.revoke_leases = lambda _, owner, limit: next(counts)
    assert json.loads(run("lease", "revoke", "--owner", "app", "-o", "json").stdout) == {
        "owner": "app",
        "revoked": 4005,
    }
    assert run("lease", "revoke", "--owner", "app").exit_code == 1
    assert [run("lease", "revoke", *each).exit_code for each in ([], ["7", "--owner", "app"])] == [2, 2]
