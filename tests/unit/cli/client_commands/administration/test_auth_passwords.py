"""zraft-cli auth set-password and remove-password."""

import hashlib
import os
import pty
import subprocess
import sys

import pytest

from tests.unit.cli.programs import assert_error
from tests.unit.cli.programs import run_cli as run
from zraft.auth import directory
from zraft.auth.files import read_fields
from zraft.auth.passwords import read_password


@pytest.fixture
def folder(tmp_path):
    directory.create(tmp_path)
    return tmp_path


@pytest.fixture
def fast_hash(monkeypatch):
    monkeypatch.setattr("zraft.auth.passwords.COST", {"n": 2, "r": 1, "p": 1})


@pytest.mark.thorough
def test_the_prompt_hides_the_password_and_the_file_holds_its_scrypt_hash(folder):
    terminal, device = pty.openpty()
    command = [sys.executable, "-m", "zraft.cli.main", "auth", "set-password", folder, "admin"]
    with subprocess.Popen(command, stdin=device, stdout=device, stderr=device, start_new_session=True) as process:
        shown = b""
        for prompts in (1, 2):
            while shown.count(b":") < prompts:
                shown += os.read(terminal, 1000)
            os.write(terminal, b"hunter2\n")
        while b"admin.password" not in shown:
            shown += os.read(terminal, 1000)
    os.close(terminal)
    os.close(device)
    assert process.returncode == 0
    assert b"hunter2" not in shown
    fields = read_fields(folder / "admin.password")
    digest = hashlib.scrypt(b"hunter2", salt=bytes.fromhex(fields["salt"]), n=16_384, r=8, p=5, dklen=32)
    assert (fields["algorithm"], fields["hash"]) == ("scrypt-16384-8-5", digest.hex())


@pytest.mark.parametrize(
    ("ending", "encoding"),
    [("", "utf-8"), ("\n", "utf-8"), ("\n\n \n", "utf-8"), ("\r\n", "utf-8-sig"), ("\r\n", "utf-16")],
)
def test_a_password_is_read_from_stdin(folder, fast_hash, ending, encoding):
    path = folder / "admin.password"
    result = run("auth", "set-password", folder, "admin", stdin=f"pä ss wörd{ending}".encode(encoding))
    assert (result.exit_code, result.stdout, result.stderr) == (0, f"{path}\n", "")
    assert read_password(path).matches("pä ss wörd".encode())
    assert not read_password(path).matches("pässwörd".encode())
    assert path.stat().st_mode & 0o777 == 0o600


@pytest.mark.parametrize(
    ("arguments", "stdin", "template"),
    [
        (["admin"], "\n", "empty"),
        (["admin"], "hunter2\nmore\n", "single line"),
        (["admin"], "hunter2" * 200, "1,024 bytes"),
        (["admin"], b"hunter2\xff", "stdin ... UTF-8"),
        (["admin", "hunter2"], "", "prompt ... stdin"),
        (["admin", "--password=hunter2"], "", "prompt ... stdin"),
        (["nobody"], "hunter2", "nobody.key"),
        (["cluster"], "hunter2", "cluster's secret key"),
        (["../admin"], "hunter2", "not a valid name"),
    ],
)
def test_bad_input_changes_nothing_and_is_not_printed(folder, arguments, stdin, template):
    result = run("auth", "set-password", folder, *arguments, stdin=stdin)
    assert_error(result, 2, f"zraft-cli ... {template}")
    assert "hunter2" not in result.output
    assert not list(folder.glob("*.password"))


def test_surrounding_whitespace_is_kept_with_a_warning(folder, fast_hash):
    result = run("auth", "set-password", folder, "admin", stdin="hunter22 \r\n")
    assert read_password(folder / "admin.password").matches(b"hunter22 ")
    assert (result.exit_code, "whitespace" in result.stderr, "hunter22" in result.output) == (0, True, False)


@pytest.mark.parametrize(("password", "warns"), [("1234567", True), ("12345678", False)])
def test_a_short_password_is_set_with_a_warning(folder, fast_hash, password, warns):
    result = run("auth", "set-password", folder, "admin", stdin=password)
    assert read_password(folder / "admin.password").matches(password.encode())
    assert (result.exit_code, "easy to guess" in result.stderr) == (0, warns)
    assert password not in result.output


def test_if_changed_keeps_only_a_file_with_the_same_password(folder, fast_hash):
    def set_password(password, *options):
        assert run("auth", "set-password", folder, "admin", *options, stdin=password).exit_code == 0
        assert read_password(folder / "admin.password").matches(password.encode())
        return (folder / "admin.password").read_text()

    first = set_password("hunter2", "--if-changed")
    assert set_password("hunter2", "--if-changed") == first
    assert set_password("hunter2") != first
    assert set_password("hunter3", "--if-changed") != first


def test_a_password_survives_a_rotation_but_not_its_identity(folder, fast_hash):
    path = directory.set_password(folder, "admin", "hunter2")
    saved = path.read_text()
    assert run("auth", "rotate", folder).exit_code == 0
    assert path.read_text() == saved
    assert run("auth", "remove-password", folder, "admin").exit_code == 0
    assert_error(run("auth", "remove-password", folder, "admin"), 2, "zraft-cli ... admin has no password")
    for command in (["remove", folder, "admin"], ["add", folder, "admin", "--role", "read"]):
        path.write_text(saved)
        assert run("auth", *command).exit_code == 0
        assert not path.exists()
