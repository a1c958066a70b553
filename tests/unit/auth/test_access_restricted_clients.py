"""Clients with prefixes in the access list. No mistake may grant more than was intended."""

from contextlib import suppress

import pytest

from zraft.auth import directory
from zraft.auth.files import AccessEntry, parse_clients
from zraft.auth.node import NodeAuth
from zraft.errors import ConfigError
from zraft.protocol.kinds import Role

APP = AccessEntry("app", Role.WRITE, (b"app/",), (b"shared/",))
PREFIXES = "prefix=app/ read-prefix=shared/"


@pytest.fixture
def path(tmp_path):
    directory.create(tmp_path)
    directory.add(tmp_path, *APP)
    return tmp_path / "clients"


def by_name(clients):
    return {client.name: client for client in clients.by_key.values()}


@pytest.mark.slow
@pytest.mark.parametrize("prefix", [b"two words ", "größe/\u2028".encode(), bytes(range(256)), b"%41", b"#", b"a+b"])
def test_any_prefix_survives_rotation_and_can_be_removed(path, prefix):
    entry = AccessEntry("odd", Role.READ, (prefix,))
    directory.add(path.parent, *entry)
    directory.renew(path.parent)
    assert by_name(directory.read_clients(path.parent))["odd"] == entry
    directory.remove(path.parent, "odd")
    assert list(by_name(directory.read_clients(path.parent))) == ["admin", "app"]


def test_the_fingerprint_covers_prefixes_but_not_their_order(path):
    def fingerprint(prefixes):
        return parse_clients(path.read_text().replace(PREFIXES, prefixes), path).fingerprint()

    assert fingerprint("prefix=a prefix=é") == fingerprint("prefix=%C3%A9 prefix=a prefix=a")
    assert len({fingerprint(each) for each in ("prefix=a", "prefix=b", "read-prefix=a")}) == 3


@pytest.mark.slow
@pytest.mark.parametrize(
    "line",
    [
        "app write {key}",
        "app write prefix= {key}",
        "app write prefix=my app/ {key}",
        'app write prefix="app/" {key}',
        "app write prefix=a/,b/ {key}",
        "app write prefix=app/* {key}",
        "app write prefix=100% {key}",
        "app write prefix=a/ readprefix=b/ {key}",
        "app write {key} prefix=app/",
        "app admin prefix=app/ {key}",
        "admin write prefix=app/ {key}",
        "app write prefix=app/ {key}\napp write {key}",
        "app write {key} prefix=app/\napp write {key}",
        "app write prefix=app/ {key}\n#!restricted other write prefix=a {key}",
    ],
)
def test_a_mistake_denies_that_client_and_is_reported(path, line):
    node, text = NodeAuth(path.parent), path.read_text()
    key = text.split()[-1]
    path.write_text(text.replace(f"app write {PREFIXES} {key}", line.format(key=key)))
    assert [node.refresh(), node.refresh(), node.refresh()] == [False, True, False]
    assert not node.may_connect(key, "clients")
    assert list(by_name(node.clients)) == ["admin"]
    assert node.last_error.startswith(f"{path}:")
    with pytest.raises(ConfigError, match=r"clients:\d"):
        directory.renew(path.parent)
    path.write_text(text)
    assert [node.refresh(), node.refresh(), node.last_error] == [False, True, ""]


def test_a_truncated_or_uncommented_line_grants_nothing(path):
    text = path.read_text().rstrip()
    truncated = [text[:end] for end in range(len(text))]
    for damaged in [*truncated, text.replace("#!restricted", ""), text.replace("#!restricted", "# !restricted")]:
        with suppress(ConfigError):
            assert "app" not in by_name(parse_clients(damaged, path))


@pytest.mark.parametrize(
    ("role", "prefix", "message"),
    [
        (Role.WRITE, b"", "empty"),
        (Role.ADMIN, b"a", "role admin"),
        pytest.param(Role.READ, bytes(16_385), "exceed", id="large"),
    ],
)
def test_invalid_restrictions_are_rejected(path, role, prefix, message):
    with pytest.raises(ConfigError, match=message):
        directory.add(path.parent, "other", role, [prefix])
    assert not (path.parent / "other.key").exists()
