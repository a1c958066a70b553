"""Auth files: round trips, errors with line numbers, and protection of secrets."""

import codecs
import logging
import stat

import pytest

from tests.wording import facts, mentions
from zraft.auth import directory
from zraft.auth.files import parse_clients, read_cluster_key, read_credentials, read_text
from zraft.errors import ConfigError
from zraft.net.curve import is_key, new_pair, pair_of
from zraft.protocol.kinds import Role


@pytest.fixture
def auth_dir(tmp_path):
    directory.create(tmp_path / "keys")
    return tmp_path / "keys"


def names(auth_dir):
    return {client.name: client.role for client in directory.read_clients(auth_dir).by_key.values()}


def test_new_credentials_are_private_and_consistent(auth_dir):
    pair = read_cluster_key(auth_dir / "cluster.key")
    admin = read_credentials(auth_dir / "admin.key")
    clients = directory.read_clients(auth_dir)
    assert clients.cluster == admin.cluster == pair.public
    assert clients.by_key == {admin.pair.public: ("admin", Role.ADMIN, (), ())}
    modes = {path.name: stat.S_IMODE(path.stat().st_mode) for path in auth_dir.iterdir()}
    assert modes == {"cluster.key": 0o600, "admin.key": 0o600, "clients": 0o644}


@pytest.mark.parametrize("name", ["cluster.key", "clients", "admin.key"])
def test_create_never_overwrites_existing_files(auth_dir, name):
    for path in auth_dir.iterdir():
        if path.name != name:
            path.unlink()
    before = (auth_dir / name).read_text()
    with pytest.raises(ConfigError, match=f"{name} already exists"):
        directory.create(auth_dir)
    assert {path.name: path.read_text() for path in auth_dir.iterdir()} == {name: before}


def test_clients_are_added_and_removed(auth_dir):
    path = directory.add(auth_dir, "web", Role.WRITE)
    key = read_credentials(path)
    assert "\nname web\n" in path.read_text()
    assert directory.read_clients(auth_dir).by_key[key.pair.public] == ("web", Role.WRITE, (), ())
    with pytest.raises(ConfigError, match="web already has credentials"):
        directory.add(auth_dir, "web", Role.READ)
    directory.remove(auth_dir, "web")
    assert names(auth_dir) == {"admin": Role.ADMIN}
    assert not path.exists()
    with pytest.raises(ConfigError, match="no client named web"):
        directory.remove(auth_dir, "web")
    again = read_credentials(directory.add(auth_dir, "web", Role.READ))
    assert again.pair.public != key.pair.public


def test_a_file_left_by_an_interrupted_change_can_be_removed(auth_dir):
    before = read_text(auth_dir / "clients")
    directory.add(auth_dir, "web", Role.READ)
    (auth_dir / "clients").write_text(before)
    with pytest.raises(ConfigError, match="remove it first"):
        directory.add(auth_dir, "web", Role.READ)
    directory.remove(auth_dir, "web")
    directory.add(auth_dir, "web", Role.WRITE)
    assert names(auth_dir) == {"admin": Role.ADMIN, "web": Role.WRITE}
    with pytest.raises(ConfigError, match="no client named cluster"):
        directory.remove(auth_dir, "cluster")
    assert (auth_dir / "cluster.key").exists()


def test_comments_in_the_access_list_are_preserved(auth_dir):
    """This includes files with Latin-1 text or a byte order mark."""
    path = auth_dir / "clients"
    mine = "# the shop, ask Zoë\n".encode("latin-1") + b"shop read " + new_pair().public.encode()
    before = path.read_bytes() + mine
    path.write_bytes(codecs.BOM_UTF8 + before)
    directory.add(auth_dir, "web", Role.WRITE)
    assert path.read_bytes().startswith(before + b"\nweb write ")
    directory.remove(auth_dir, "web")
    assert path.read_bytes() == before + b"\n"


@pytest.mark.parametrize("name", ["cluster", "", "a b", "../x", "-x", "x" * 65, "é"])
def test_invalid_client_names_are_rejected(auth_dir, name):
    with pytest.raises(ConfigError, match="expected a name"):
        directory.add(auth_dir, name, Role.READ)
    assert names(auth_dir) == {"admin": Role.ADMIN}


def test_rotation_preserves_only_names_and_roles(auth_dir):
    directory.add(auth_dir, "web", Role.READ)
    before = {path.name: path.read_text() for path in auth_dir.iterdir()}
    assert directory.renew(auth_dir) == (["admin", "web"], auth_dir / ".replaced-1")
    assert names(auth_dir) == {"admin": Role.ADMIN, "web": Role.READ}
    cluster = read_cluster_key(auth_dir / "cluster.key").public
    assert read_credentials(auth_dir / "web.key").cluster == cluster == directory.read_clients(auth_dir).cluster
    assert all(path.read_text() != before[path.name] for path in auth_dir.glob("[!.]*"))


def test_a_world_readable_secret_logs_a_warning(auth_dir, caplog):
    path = auth_dir / "cluster.key"
    read_cluster_key(path)
    assert not caplog.records
    path.chmod(0o644)
    with caplog.at_level(logging.WARNING):
        read_cluster_key(path)
    assert mentions(caplog.text, "read ... every user")


def test_a_write_that_fails_leaves_no_secret_behind(auth_dir):
    (auth_dir / "admin.key").unlink()
    (auth_dir / "admin.key").mkdir()
    before = {path.name for path in auth_dir.iterdir()}
    with pytest.raises(ConfigError, match=facts("admin.key: ... write ... Is a directory")):
        directory.rotate(auth_dir, "admin")
    assert {path.name for path in auth_dir.iterdir()} == before


def test_a_client_named_cluster_cannot_overwrite_the_cluster_key(auth_dir):
    """Its file would be `cluster.key`, which `remove` deletes and `renew` replaces."""
    path, secret = auth_dir / "clients", (auth_dir / "cluster.key").read_text()
    path.write_text(f"{path.read_text()}cluster read {new_pair().public}\n")
    for change in (lambda: directory.remove(auth_dir, "cluster"), lambda: directory.renew(auth_dir)):
        with pytest.raises(ConfigError, match="clients:5: expected a name"):
            change()
        assert (auth_dir / "cluster.key").read_text() == secret


A, B, C = new_pair().public, new_pair().public, new_pair().public


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("", "clients: ... file ... empty"),
        ("# nothing\n\n", "clients: ... file ... empty"),
        ("web read {A}\n", "clients:1: expected `cluster`"),
        ("cluster {A}x\n", "clients:1: expected `cluster`"),
        ("cluster {A}\nweb {B}\n", "clients:2: ... name ... role ... public key"),
        ("cluster {A}\nweb read {short}\n", "clients:2: ... name ... role ... public key"),
        ("cluster {A}\n\nweb owner {B}\n", "clients:3: ... read, write, admin"),
        ("cluster {A}\nweb read {B}\nweb write {C}\n", "clients:3: ... name web ... twice"),
        ("cluster {A}\nweb read {B}\nshop write {B}\n", "clients:3: ... key ... shop ... twice"),
        ("cluster {A}\nweb admin {A}\n", "clients:2: ... key ... web ... twice"),
        ("cluster {A}\ncluster read {B}\n", "clients:2: ... name ... 64"),
    ],
)
def test_an_invalid_access_list_is_rejected_with_the_line_number(tmp_path, text, error):
    with pytest.raises(ConfigError) as caught:
        parse_clients(text.format(A=A, B=B, C=C, short=B[:-1]), tmp_path / "clients")
    assert mentions(str(caught.value), error)


def test_the_fingerprint_follows_the_contents_and_not_their_order(tmp_path):
    def fingerprint(*lines):
        return parse_clients("\n".join([f"cluster {A}", *lines]), tmp_path).fingerprint()

    assert fingerprint(f"x read {B}", f"y read {C}") == fingerprint("# a comment", f"y read {C}", f"x read {B}")
    assert len({fingerprint(f"x read {B}"), fingerprint(f"x write {B}"), fingerprint(f"x read {C}")}) == 3


def test_no_error_shows_a_secret(auth_dir):
    secret = read_cluster_key(auth_dir / "cluster.key").secret
    path = auth_dir / "broken.key"
    errors = []
    for text in (f"secret {secret}x\n", f"node-secret {secret}x\n", f"node-secret {secret} {secret}\n", secret):
        path.write_text(text)
        for read in (read_cluster_key, read_credentials):
            with pytest.raises(ConfigError) as caught:
                read(path)
            errors.append(str(caught.value))
    for line in (f"web {secret} {A}", f"web {secret}", f"{secret} read {A}", f"web read {secret} {A}", secret):
        with pytest.raises(ConfigError) as caught:
            parse_clients(f"cluster {B}\n{line}\n", path)
        errors.append(str(caught.value))
    assert not [error for error in errors if secret[:10] in error]
    assert secret not in repr(pair_of(secret))


def test_the_cluster_key_is_rejected_as_client_credentials(auth_dir):
    with pytest.raises(ConfigError, match=facts("cluster ... secret key")):
        read_credentials(auth_dir / "cluster.key")


def test_a_missing_file_gives_a_one_line_error(tmp_path):
    with pytest.raises(ConfigError, match=facts("clients: ... No such file or directory")):
        read_text(tmp_path / "clients")


def test_keys_are_32_bytes_in_z85():
    assert is_key(A)
    assert not is_key(A[:-1])
    assert not is_key("#" * 40)  # overflows four bytes
    assert not [text for text in ("", A + A, " " * 40, f"{A[:-1]}~", f"{A[:-1]}é", f"{A[:-1]}\n") if is_key(text)]
