"""zraft-cli locks."""

import json

from tests.unit.cli.programs import run_cli
from zraft import KeyValue


def test_only_keys_of_the_form_name_slash_lease_are_contenders(client, monkeypatch):
    entries = [KeyValue(key, b"", 5, 5, 1, 0x1F) for key in (b"1f", b"job/1f", b"job/20")]
    monkeypatch.setattr(client, "range", lambda self, prefix: entries)
    assert [row["name"] for row in json.loads(run_cli("locks", "-o", "json").stdout)] == ["job"]
