"""`mypy --strict` understands programs that use zraft."""

import subprocess
import sys
from importlib import import_module
from pathlib import Path

import pytest

from bin.checkout_files import shipped

ROOT = Path(__file__).parents[3]
MODULES = ("zraft", "zraft.txn", "zraft.recipes", "zraft.testing")
MISSPELLED = ("zraft.Clinet", "zraft.testing.Clutser")


@pytest.mark.thorough
def test_mypy_accepts_the_examples_and_all_exports_but_rejects_misspelled_names(tmp_path):
    exports = [f"{module}.{name}" for module in MODULES for name in import_module(module).__all__]
    program = tmp_path / "program.py"
    program.write_text("\n".join(["import zraft, zraft.testing", *exports, *MISSPELLED]))
    # As with an installed package, errors inside zraft itself are not reported.
    options = ["--strict", "--follow-imports=silent", "--config-file=", f"--cache-dir={tmp_path / 'cache'}"]
    command = [sys.executable, "-m", "mypy", *options, *shipped("examples/*.py"), program]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True)
    errors = [line for line in done.stdout.splitlines() if ": error: " in line]
    assert len(errors) == len(MISSPELLED), done.stdout + done.stderr
    for name, error in zip(MISSPELLED, errors, strict=True):
        assert f'has no attribute "{name.rpartition(".")[2]}"' in error
