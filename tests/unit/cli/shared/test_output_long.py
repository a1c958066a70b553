"""The output of `export` and `range`, which is encoded and written in bulk."""

import io
import json
import os
import subprocess
import sys
from contextlib import redirect_stdout

import click
import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from tests.unit.cli.programs import run_cli
from zraft.cli.client_commands.keys.expiry import Expiry
from zraft.cli.shared import output
from zraft.client.values import KeyValue
from zraft.errors import Unavailable
from zraft.system.platforms import IS_UNIX

DATA = st.binary(max_size=20) | st.text(max_size=20).map(str.encode)
LEASES = {7: Expiry(60.0, 0.125, 1_800_000_000.125)}


@pytest.fixture
def writes(monkeypatch):
    written = []
    monkeypatch.setattr(click, "echo", lambda data, **_options: written.append(data))
    return written


@pytest.mark.parametrize("encoding", ["utf-8", "latin-1"])
@pytest.mark.parametrize(("values", "revisions"), [(True, True), (True, False), (False, True)])
@given(key=DATA, value=DATA, lease=st.sampled_from([0, 7, -8]))
@example(key=b"\xff", value='"\\\n\x1b\x7f\x9b\u202e\U000e0001é😀'.encode(), lease=7)
def test_an_encoded_entry_equals_its_json_data(encoding, values, revisions, key, value, lease):
    entry = KeyValue(key, value, 1, 2, 3, lease)
    fields = [name for name in output.ENTRY_FIELDS[: None if revisions else 2] if values or name != "value"]
    with redirect_stdout(io.TextIOWrapper(io.BytesIO(), encoding, newline="\n")) as stream:
        output.print_json(output.json_entry(entry, fields, LEASES))
        text = output.entry_encoder(values=values, revisions=revisions)(entry, LEASES)
    assert stream.buffer.getvalue().decode(encoding) == text + "\n"


@pytest.mark.parametrize(("text", "escaped"), [("\x7f", "\\u007f"), ("é\x9b\u202e", "é\\u009b\\u202e")])
def test_an_export_escapes_the_controls_that_json_allows(client, text, escaped):
    client.data[b"k"] = text.encode()
    assert run_cli("export").stdout == f'{{"key": "k", "value": "{escaped}"}}\n'


@pytest.mark.parametrize("command", ["export", "range", "range -o json"])
def test_many_keys_take_few_writes_of_bounded_size(client, writes, command):
    client.data.update({b"k%04d" % number: b"v" * 100 for number in range(2000)})
    assert run_cli(*command.split()).exit_code == 0
    assert len(writes) < 10 and max(map(len, writes)) < output.BLOCK_SIZE + 300
    assert sum(str(data).count("v" * 100) for data in writes) == 2000


@pytest.mark.parametrize("count", [0, 1, 2, 2000])
def test_a_list_is_printed_as_if_it_were_encoded_whole(capsys, count):
    items = ["v" * 100] * count
    output.print_json_list(map(json.dumps, items))
    assert capsys.readouterr().out == json.dumps(items) + "\n"


def test_the_pieces_before_a_failure_are_printed(writes):
    def pieces():
        yield from "ab"
        raise Unavailable("scan: timed out")

    with pytest.raises(Unavailable):
        output.print_in_blocks(pieces())
    assert writes == ["ab"]


def test_a_failed_write_is_not_repeated(monkeypatch):
    def echo(data, **_options):
        attempts.append(data)
        raise BrokenPipeError

    attempts = []
    monkeypatch.setattr(click, "echo", echo)
    with pytest.raises(BrokenPipeError):
        output.print_in_blocks([bytes(output.BLOCK_SIZE)] * 2)
    assert len(attempts) == 1


FAKE_CLI = """
import contextlib, sys, types
from zraft.cli import main
from zraft.cli.shared.session import CliSession
from zraft.client.values import Entries, KeyValue

entries = Entries([KeyValue(b"k", b"v" * 5000, 1, 1, 1)], 1, False, 1)
client = types.SimpleNamespace(range=lambda *_, **__: entries, scan=lambda *_, **__: entries)
CliSession.connect = lambda session: contextlib.nullcontext(client)
"""


@pytest.mark.slow
@pytest.mark.skipif(not IS_UNIX, reason="needs a limit on the size of files")
@pytest.mark.parametrize("unbuffered", ["", "1"], ids=["buffered", "PYTHONUNBUFFERED"])
@pytest.mark.parametrize("command", ["export", "range"])
def test_a_disk_that_fills_up_during_the_last_write_is_reported(tmp_path, command, unbuffered):
    code = f"{FAKE_CLI}import resource; resource.setrlimit(resource.RLIMIT_FSIZE, (1000, 1000)); main.main()"
    with (tmp_path / "output").open("wb") as file:
        environment = {**os.environ, "PYTHONUNBUFFERED": unbuffered}
        arguments = [sys.executable, "-B", "-c", code, command]
        done = subprocess.run(arguments, stdout=file, stderr=subprocess.PIPE, env=environment, text=True)
    assert (done.returncode, done.stderr) == (2, "zraft-cli: cannot write the output: File too large\n")


@pytest.mark.slow
def test_an_export_of_plain_keys_does_not_load_the_recipes():
    code = f"{FAKE_CLI}main.cli(['export'], standalone_mode=False); print('zraft.recipes' in sys.modules)"
    assert subprocess.check_output([sys.executable, "-c", code], text=True).endswith('"}\nFalse\n')
