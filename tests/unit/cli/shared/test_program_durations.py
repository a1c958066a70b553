"""Durations with units, in all programs."""

import pytest

from tests.docs.command_reference import PROGRAMS, visible_commands
from tests.unit.cli.programs import assert_error, run_cli
from zraft.cli.shared.program import Duration


@pytest.mark.parametrize(
    ("text", "seconds"),
    [("2", 2), ("1e3", 1000), (".5", 0.5), ("10s", 10), ("300ms", 0.3), ("1.5m", 90), ("1h30m", 5400), ("2d", 172_800)],
)
def test_a_duration_is_a_number_of_seconds_or_has_units(client, text, seconds):
    run_cli("--timeout", text, "get", "k")
    assert client.made_with[0][1] == seconds


@pytest.mark.parametrize("text", ["", "s", "1h30", "10x", "1M", "-5s", "1,5s", "1 s", "5us"])
def test_an_invalid_duration_gets_the_list_of_units(client, text):
    assert_error(run_cli("set", "k", "v", "--ttl", text), 2, "zraft-cli: ... '--ttl' ... duration ... ms, s, m, h or d")


@pytest.mark.parametrize(("text", "facts"), [("999ms", "999ms ... minimum of 1 s"), ("9" * 400 + "d", "too large")])
def test_the_bounds_apply_after_the_conversion(client, text, facts):
    assert_error(run_cli("lease", "grant", text), 2, f"zraft-cli: ... {facts}")


def test_a_plain_number_keeps_the_unit_of_its_option():
    assert [Duration(0, unit="ms").convert(text, None, None) for text in ("30", "30ms", "1.5s")] == [30, 30, 1500]


def test_every_time_option_accepts_units():
    times = [
        (path, parameter)
        for program in PROGRAMS
        for path, command in visible_commands(program.PROGRAM, program.cli)
        for parameter in command.params
        if {parameter.metavar, parameter.name.upper()} & {"S", "SECONDS", "MS"}
    ]
    assert len({path.split()[0] for path, _ in times}) >= 5
    assert [(path, each.name) for path, each in times if not isinstance(each.type, Duration)] == []
