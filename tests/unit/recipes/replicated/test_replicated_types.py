"""Type checkers see the signatures of a replicated class."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.missing_packages import needs

PROGRAM = """
import zraft
from zraft.recipes import AsyncReplicated, Replicated, command, query

class Seats:
    @command
    def book(self, seat: str) -> bool: return True
    @query
    def free(self) -> int: return 0

with Replicated(zraft.Client(), "s", Seats) as seats:
    booked: bool = seats.call.book("1")
    seats.call.book(1)  # type: ignore[arg-type]
    seats.stale.free().upper()  # type: ignore[attr-defined]

async def main() -> None:
    async with AsyncReplicated(zraft.AsyncClient(), "s", Seats) as seats:
        await seats.call.book("1")
        booked: bool = await seats.call(Seats.book, seat="1")
        await seats.call(Seats.book, 1)  # type: ignore[arg-type]
        (await seats.call(Seats.free)).upper()  # type: ignore[attr-defined]
        seats.stale.free(1)  # type: ignore[call-arg]
"""


@pytest.mark.thorough
def test_mypy_reports_exactly_the_wrong_calls(tmp_path):
    needs("mypy")
    (program := tmp_path / "program.py").write_text(PROGRAM)
    arguments = [sys.executable, "-m", "mypy", "--warn-unused-ignores", str(program)]
    result = subprocess.run(arguments, cwd=Path(__file__).parents[4], capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
