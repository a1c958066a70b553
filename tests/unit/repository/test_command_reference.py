"""docs/reference/commands.md matches the programs."""

import re

import pytest

from bin.checkout_files import shipped
from tests.docs.command_reference import FOR_CONTRIBUTORS, LISTED, PAGE, PROGRAMS, render, visible_commands
from tests.docs.markdown import COMMAND, anchor
from tests.unit.cli.programs import run
from zraft.cli import chaos, command_table, main


def test_the_page_is_up_to_date():
    assert PAGE.read_text("utf-8") == render(), f"run: {COMMAND}"


def test_every_program_is_documented():
    assert {program.PROGRAM for program in PROGRAMS} == {path.name for path in shipped("bin/zraft-*")}


def test_a_command_without_a_section_is_an_error(monkeypatch):
    monkeypatch.delitem(command_table.SECTIONS, "Set up the shell")
    with pytest.raises(LookupError, match="completion"):
        render()


@pytest.mark.parametrize("program", [main, chaos], ids=lambda program: program.PROGRAM)
def test_the_help_groups_the_commands_in_the_order_of_the_page(program):
    _, *sections = run(program, "--help").stdout.split("\nOptions:\n")[1].split("\n\n")
    assert [section.splitlines()[0] for section in sections] == [f"{heading}:" for heading in program.cli.sections]
    rows = [row for section in sections for row in section.splitlines()[1:]]
    documented = [path.split()[1] for path, _ in visible_commands(program.PROGRAM, program.cli) if path.count(" ") == 1]
    assert [row.split()[0] for row in rows] == documented
    assert len({re.match(r" +\S+ +", row).end() for row in rows}) == 1, "the descriptions are aligned"


def documented_options(page, path):
    """Return the options that a command's section describes, or that it links to a description of."""
    section = page.split(f"# {path}\n")[1].split("\n#")[0].replace("\n  ", " ")
    found = []
    for line in re.findall(r"^- (\[?`-.*)", section, re.MULTILINE):
        if described := re.match(r"(`-.*?`): (?!None)", line):
            found += re.findall(r"--[\w-]+", described[1])
        for name, target in re.findall(r"\[`(--[\w-]+)`\]\(#(.*?)\)", line):
            [heading] = [each for each in re.findall(r"^#+ (.*)", page, re.MULTILINE) if anchor(each) == target]
            assert name in documented_options(page, heading), path
            found.append(name)
    return found


@pytest.mark.slow
@pytest.mark.parametrize(
    "program", [each for each in PROGRAMS if each.PROGRAM not in FOR_CONTRIBUTORS], ids=lambda program: program.PROGRAM
)
def test_every_option_in_the_help_is_documented(program):
    page = PAGE.read_text("utf-8")
    for path, _ in visible_commands(program.PROGRAM, program.cli):
        if program.PROGRAM in LISTED and path != program.PROGRAM:
            assert re.search(rf"^- `{path.split()[1]}[ `]", page, re.MULTILINE), path
            continue
        options = run(program, *path.split()[1:], "--help").stdout.split("\nOptions:\n")[1].split("\n\n")[0]
        documented = documented_options(page, path)
        assert re.findall(r"(?:^  (?:-\w, )?| / )(--[\w-]+)", options, re.MULTILINE) == [*documented, "--help"], path
