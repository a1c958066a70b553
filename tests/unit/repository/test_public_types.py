"""`mypy --strict` understands programs that use zraft."""

import inspect
import subprocess
import sys
from importlib import import_module
from pathlib import Path

import pytest

from bin.checkout_files import shipped
from zraft import Client

ROOT = Path(__file__).parents[3]
MODULES = ("zraft", "zraft.txn", "zraft.recipes", "zraft.testing")
MISSPELLED = ("zraft.Clinet", "zraft.testing.Clutser")


def mypy(tmp_path, *files):
    # As with an installed package, errors inside zraft itself are not reported.
    options = ["--strict", "--follow-imports=silent", "--config-file=", f"--cache-dir={tmp_path / 'cache'}"]
    return subprocess.run([sys.executable, "-m", "mypy", *options, *files], cwd=ROOT, capture_output=True, text=True)


@pytest.mark.thorough
def test_mypy_accepts_the_examples_and_all_exports_but_rejects_misspelled_names(tmp_path):
    exports = [f"{module}.{name}" for module in MODULES for name in import_module(module).__all__]
    program = tmp_path / "program.py"
    program.write_text("\n".join(["import zraft, zraft.testing", *exports, *MISSPELLED]))
    done = mypy(tmp_path, *shipped("examples/*.py"), program)
    errors = [line for line in done.stdout.splitlines() if ": error: " in line]
    assert len(errors) == len(MISSPELLED), done.stdout + done.stderr
    for name, error in zip(MISSPELLED, errors, strict=True):
        assert f'has no attribute "{name.rpartition(".")[2]}"' in error


@pytest.mark.thorough
def test_get_text_returns_none_only_if_its_default_may_be_none(tmp_path):
    readers = ["Client", "AsyncClient", "Transaction", "AsyncTransaction", "recipes.Mirror"]
    calls = {"": "str | None", "None": "str | None", "optional": "str | None", "'x'": "str", "default='x'": "str"}
    # The clients' overloads repeat the options of the real method, and must not fall behind it.
    parameters = inspect.signature(Client.get_text).parameters.values()
    options = ", ".join(f"{each.name}={each.default}" for each in parameters if each.kind is each.KEYWORD_ONLY)
    with_options = {**calls, options: "str | None", f"'x', {options}": "str"}
    lines = ["import zraft, zraft.recipes", "from typing_extensions import assert_type"]
    for number, reader in enumerate(readers):
        lines.append(f"async def read_{number}(reader: zraft.{reader}, optional: str | None) -> None:")
        call = "await reader.get_text" if reader.startswith("Async") else "reader.get_text"
        for arguments, result in (with_options if reader.endswith("Client") else calls).items():
            lines.append(f"    assert_type({call}('key', {arguments}), {result})")
    (program := tmp_path / "program.py").write_text("\n".join(lines))
    done = mypy(tmp_path, program)
    assert done.returncode == 0, done.stdout + done.stderr
