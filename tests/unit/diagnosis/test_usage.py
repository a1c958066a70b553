"""The checks of the quotas name the cause and the application."""

import pytest

from tests.wording import mentions
from zraft.diagnosis import diagnose_self


def problems(**fields):
    status = {"node": "n1", "role": "leader", "leader": "n1", "term": 1, "commit_index": 1, "last_applied": 1, **fields}
    return {problem.name: str(problem) for problem in diagnose_self(status)}


@pytest.mark.parametrize(
    ("leases", "owners", "expected"),
    [
        (1, {"app": 1}, "delete keys ... zraft-cli usage"),
        (10, {"other": 1, "leaky": 8}, "10 leases ... leaky holds 8 ... lease revoke --owner leaky"),
        (10, {"app": 1}, "10 leases ... lease list"),
        (10, {}, "10 leases ... lease list"),
    ],
)
def test_a_full_store_is_blamed_on_what_fills_it(leases, owners, expected):
    found = problems(store_bytes=9000, quota_bytes=9000, leases=leases, lease_bytes=768 * leases, lease_owners=owners)
    assert mentions(found["quota_nearly_full"], expected)
    assert ("delete keys" in found["quota_nearly_full"]) == (leases == 1)


def test_full_prefixes_are_named_with_the_applications_that_write_them():
    quotas = [{"prefix": f"{name}/", "quota_bytes": 100, "used_bytes": 80} for name in "a\nbcd"]
    writers = {"inner": ["a/x/"], "outer": ["z/", "a"], "unrelated": ["a0"]}
    text = problems(prefix_quotas=quotas, applications=writers)["prefix_nearly_full"]
    assert mentions(text, "'a/' of inner, outer uses 80% ... '\\n/' uses ... 'b/' uses ... 2 more")
    assert "prefix_nearly_full" not in problems(prefix_quotas=[{**quotas[0], "used_bytes": 79}])


def test_an_owner_near_its_limit_is_named():
    found = problems(max_owned_leases=100, lease_owners={"leaky": 80, "modest": 79})
    text = found["too_many_leases"]
    assert mentions(text, "leaky ... 80 ... 100 ... --owner leaky")
    assert "modest" not in text
