"""The status tells a restricted client nothing about other applications."""

import json

import pytest

from zraft.actors.frontend.applications import as_seen_by
from zraft.protocol.permissions import Permissions

APPLICATIONS = {"shop": ["shop/"], "payroll": ["hr/"]}
SHOP = Permissions("shop", (b"shop/",), ())


def status_with(trouble):
    return {
        "access": {"fingerprint": "ab", "trouble": trouble},
        "lease_owners": {"shop": 1, "payroll": 2},
        "prefix_quotas": [{"prefix": "shop/"}, {"prefix": "hr/"}],
    }


@pytest.mark.parametrize("trouble", ["", "/auth/clients:7: the name payroll is listed twice"])
def test_no_field_names_another_application(trouble):
    seen = as_seen_by(SHOP, status_with(trouble), APPLICATIONS)
    assert not [word for word in ("payroll", "hr/", "/auth") if word in json.dumps(seen)]
    assert (bool(seen["access"]["trouble"]), seen["access"]["fingerprint"]) == (bool(trouble), "ab")
    assert as_seen_by(None, status_with(trouble), APPLICATIONS)["access"]["trouble"] == trouble
