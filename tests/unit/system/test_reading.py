"""A file with a large limit needs only the memory for its contents."""

import io
import tracemalloc

import pytest

from zraft.auth import files as auth_files
from zraft.cli.client_commands.copying.import_file import ImportFile
from zraft.cli.client_commands.keys import txn
from zraft.cli.shared import files as cli_files
from zraft.errors import ConfigError
from zraft.system.reading import CHUNK_SIZE, read_at_most

SIZES = [0, 1, CHUNK_SIZE - 1, CHUNK_SIZE, CHUNK_SIZE + 1, 2 * CHUNK_SIZE]
READERS = {
    "access list": auth_files.read_text,
    "txn": lambda path: cli_files.read_text(path, txn.MAX_FILE_BYTES),
    "import": lambda path: list(ImportFile(path, "keys.json", None, False, False).records()),
}


@pytest.mark.parametrize("length", SIZES)
def test_the_result_is_that_of_one_read(length):
    text = ("0123456" * length)[:length]
    for size in SIZES:
        assert read_at_most(io.StringIO(text), size) == text[:size]
        assert read_at_most(io.BytesIO(text.encode()), size) == text[:size].encode()


def test_nothing_is_read_after_the_end():
    class Terminal(io.BytesIO):
        def read(self, size):
            assert self.tell() == 0, "this would wait for more input"
            return super().read(size)

    assert read_at_most(Terminal(b"typed"), 2 * CHUNK_SIZE) == b"typed"


@pytest.mark.parametrize("name", READERS)
def test_a_small_file_needs_little_memory(tmp_path, name):
    (path := tmp_path / "file").write_text('[\n{"key": "k", "value": "v"}\n]\n')
    READERS[name](path)  # imports modules
    tracemalloc.start()
    try:
        assert READERS[name](path)
        assert tracemalloc.get_traced_memory()[1] < 8 * CHUNK_SIZE
    finally:
        tracemalloc.stop()


def test_an_access_list_above_its_limit_is_refused(tmp_path, monkeypatch):
    monkeypatch.setattr(auth_files, "MAX_LIST_FILE_BYTES", CHUNK_SIZE)
    (path := tmp_path / "clients").write_text("#" * CHUNK_SIZE)
    assert len(auth_files.read_text(path)) == CHUNK_SIZE
    path.write_text("#" * (CHUNK_SIZE + 1))
    with pytest.raises(ConfigError, match="too large"):
        auth_files.read_text(path)
