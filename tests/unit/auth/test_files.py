"""The files of keys: what is written can be read again, what is wrong is told with its line, and no secret is shown."""

import codecs
import logging
import stat

import pytest

from zraft.auth import directory as keys
from zraft.auth.files import parse_clients, read_client_key, read_cluster_key, read_text
from zraft.auth.roles import Role
from zraft.errors import ConfigError
from zraft.net.curve import is_key, new_pair, pair_of


@pytest.fixture
def folder(tmp_path):
    keys.create(tmp_path / "keys")
    return tmp_path / "keys"


def names(folder):
    return {client.name: client.role for client in keys.read_clients(folder).by_key.values()}


def test_new_keys_are_secret_and_fit_together(folder):
    pair = read_cluster_key(folder / "cluster.key")
    admin = read_client_key(folder / "admin.key")
    clients = keys.read_clients(folder)
    assert clients.cluster == admin.cluster == pair.public
    assert clients.by_key == {admin.pair.public: ("admin", Role.ADMIN)}
    modes = {path.name: stat.S_IMODE(path.stat().st_mode) for path in folder.iterdir()}
    assert modes == {"cluster.key": 0o600, "admin.key": 0o600, "clients": 0o644}


@pytest.mark.parametrize("name", ["cluster.key", "clients", "admin.key"])
def test_new_keys_never_replace_others(folder, name):
    for path in folder.iterdir():
        if path.name != name:
            path.unlink()
    before = (folder / name).read_text()
    with pytest.raises(ConfigError, match=f"{name} exists already"):
        keys.create(folder)
    assert {path.name: path.read_text() for path in folder.iterdir()} == {name: before}


def test_clients_are_added_and_removed(folder):
    path = keys.add(folder, "web", Role.WRITE)
    key = read_client_key(path)
    assert "\nname web\n" in path.read_text()
    assert keys.read_clients(folder).by_key[key.pair.public] == ("web", Role.WRITE)
    with pytest.raises(ConfigError, match="web has a key already"):
        keys.add(folder, "web", Role.READ)
    keys.remove(folder, "web")
    assert names(folder) == {"admin": Role.ADMIN}
    assert not path.exists()
    with pytest.raises(ConfigError, match="there is no web"):
        keys.remove(folder, "web")
    again = read_client_key(keys.add(folder, "web", Role.READ))
    assert again.pair.public != key.pair.public


def test_what_an_interrupted_change_has_left_can_be_removed(folder):
    before = read_text(folder / "clients")
    keys.add(folder, "web", Role.READ)
    (folder / "clients").write_text(before)
    with pytest.raises(ConfigError, match="remove it first"):
        keys.add(folder, "web", Role.READ)
    keys.remove(folder, "web")
    keys.add(folder, "web", Role.WRITE)
    assert names(folder) == {"admin": Role.ADMIN, "web": Role.WRITE}
    with pytest.raises(ConfigError, match="there is no cluster"):
        keys.remove(folder, "cluster")
    assert (folder / "cluster.key").exists()


def test_comments_of_people_stay(folder):
    """Also where an editor wrote Latin-1, or a mark at the beginning."""
    path = folder / "clients"
    mine = "# the shop, ask Zoë\n".encode("latin-1") + b"shop read " + new_pair().public.encode()
    before = path.read_bytes() + mine
    path.write_bytes(codecs.BOM_UTF8 + before)
    keys.add(folder, "web", Role.WRITE)
    assert path.read_bytes().startswith(before + b"\nweb write ")
    keys.remove(folder, "web")
    assert path.read_bytes() == before + b"\n"


@pytest.mark.parametrize("name", ["cluster", "", "a b", "../x", "-x", "x" * 65, "é"])
def test_a_name_is_a_plain_word(folder, name):
    with pytest.raises(ConfigError, match="expected a name"):
        keys.add(folder, name, Role.READ)
    assert names(folder) == {"admin": Role.ADMIN}


def test_renewed_keys_keep_names_and_roles_and_nothing_else(folder):
    keys.add(folder, "web", Role.READ)
    before = {path.name: path.read_text() for path in folder.iterdir()}
    assert keys.renew(folder) == ["admin", "web"]
    assert names(folder) == {"admin": Role.ADMIN, "web": Role.READ}
    cluster = read_cluster_key(folder / "cluster.key").public
    assert read_client_key(folder / "web.key").cluster == cluster == keys.read_clients(folder).cluster
    assert all(path.read_text() != before[path.name] for path in folder.iterdir())


def test_a_file_that_every_user_can_read_is_told(folder, caplog):
    path = folder / "cluster.key"
    read_cluster_key(path)
    assert not caplog.records
    path.chmod(0o644)
    with caplog.at_level(logging.WARNING):
        read_cluster_key(path)
    assert "can be read by every user" in caplog.text


def test_a_write_that_fails_leaves_no_secret_behind(folder):
    (folder / "admin.key").unlink()
    (folder / "admin.key").mkdir()
    before = {path.name for path in folder.iterdir()}
    with pytest.raises(ConfigError, match=r"admin\.key: cannot write this file: Is a directory"):
        keys.renew(folder)
    assert {path.name for path in folder.iterdir()} == before


def test_a_client_by_hand_cannot_take_the_place_of_the_nodes_secret(folder):
    """Its file would be `cluster.key`, which `remove` deletes and `renew` replaces."""
    path, secret = folder / "clients", (folder / "cluster.key").read_text()
    path.write_text(f"{path.read_text()}cluster read {new_pair().public}\n")
    for change in (lambda: keys.remove(folder, "cluster"), lambda: keys.renew(folder)):
        with pytest.raises(ConfigError, match="clients:5: expected a name"):
            change()
        assert (folder / "cluster.key").read_text() == secret


A, B, C = new_pair().public, new_pair().public, new_pair().public


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("", "clients: the file is empty"),
        ("# nothing\n\n", "clients: the file is empty"),
        ("web read {A}\n", "clients:1: expected `cluster`"),
        ("cluster {A}x\n", "clients:1: expected `cluster`"),
        ("cluster {A}\nweb {B}\n", "clients:2: expected a name, a role and a public key"),
        ("cluster {A}\nweb read {short}\n", "clients:2: expected a name, a role and a public key"),
        ("cluster {A}\n\nweb owner {B}\n", "clients:3: expected one of the roles read, write, admin"),
        ("cluster {A}\nweb read {B}\nweb write {C}\n", "clients:3: the name web is there twice"),
        ("cluster {A}\nweb read {B}\nshop write {B}\n", "clients:3: the key of shop is there twice"),
        ("cluster {A}\nweb admin {A}\n", "clients:2: the key of web is there twice"),
        ("cluster {A}\ncluster read {B}\n", "clients:2: expected a name of 1 to 64 letters"),
    ],
)
def test_a_broken_list_is_refused_with_the_line(tmp_path, text, error):
    with pytest.raises(ConfigError) as caught:
        parse_clients(text.format(A=A, B=B, C=C, short=B[:-1]), tmp_path / "clients")
    assert error in str(caught.value)


def test_the_fingerprint_follows_the_contents_and_not_their_order(tmp_path):
    def fingerprint(*lines):
        return parse_clients("\n".join([f"cluster {A}", *lines]), tmp_path).fingerprint()

    assert fingerprint(f"x read {B}", f"y read {C}") == fingerprint("# a comment", f"y read {C}", f"x read {B}")
    assert len({fingerprint(f"x read {B}"), fingerprint(f"x write {B}"), fingerprint(f"x read {C}")}) == 3


def test_no_error_shows_a_secret(folder):
    secret = read_cluster_key(folder / "cluster.key").secret
    path = folder / "broken.key"
    errors = []
    for text in (f"secret {secret}x\n", f"node-secret {secret}x\n", f"node-secret {secret} {secret}\n", secret):
        path.write_text(text)
        for read in (read_cluster_key, read_client_key):
            with pytest.raises(ConfigError) as caught:
                read(path)
            errors.append(str(caught.value))
    for line in (f"web {secret} {A}", f"web {secret}", f"{secret} read {A}", f"web read {secret} {A}", secret):
        with pytest.raises(ConfigError) as caught:
            parse_clients(f"cluster {B}\n{line}\n", path)
        errors.append(str(caught.value))
    assert not [error for error in errors if secret[:10] in error]
    assert secret not in repr(pair_of(secret))


def test_the_secret_of_the_nodes_is_no_key_of_a_client(folder):
    with pytest.raises(ConfigError, match="this is the secret of the nodes"):
        read_client_key(folder / "cluster.key")


def test_a_missing_file_is_told_in_one_line(tmp_path):
    with pytest.raises(ConfigError, match=r"clients: cannot read this file: No such file or directory$"):
        read_text(tmp_path / "clients")


def test_keys_are_40_characters_that_stand_for_32_bytes():
    assert is_key(A)
    assert not is_key(A[:-1])
    assert not is_key("#" * 40)  # more than four bytes hold
    assert not [text for text in ("", A + A, " " * 40, f"{A[:-1]}~", f"{A[:-1]}é", f"{A[:-1]}\n") if is_key(text)]
