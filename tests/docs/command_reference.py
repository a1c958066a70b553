"""Renders docs/reference/commands.md from the click definitions.

It does not use click's help formatter, whose output differs between click versions.
"""

import inspect
from collections.abc import Iterator, Mapping
from itertools import groupby

import click

from tests.docs.markdown import REFERENCE, anchor, notice, page, wrap
from zraft.cli import bench, chaos, cluster, etcd, main, node, sim, web

PAGE = REFERENCE / "commands.md"
PROGRAMS = (main, node, cluster, web, etcd, chaos, bench, sim)
TRIVIAL_EXAMPLES = ("Example: zraft-chaos", "Example: zraft-bench")
"""These one-line examples only fill in the usage, so they are left to `--help`."""
EXAMPLES_IN_GUIDES = {
    "zraft-cli elect", "zraft-cli get", "zraft-cli lock", "zraft-cli objects", "zraft-cli quota",
    "zraft-cli export", "zraft-cli watch",
}  # fmt: skip
"""A guide has the same examples as these commands."""
LISTED = {"zraft-chaos"}
"""These programs have many small commands, which the page only lists."""
FOR_CONTRIBUTORS = {"zraft-sim"}
"""These programs only test zraft itself, so their options are left to `--help`."""
INTRODUCTION = """\
Every program and command accepts `-h` or `--help`. The options that select the cluster, credentials, timeout and output
format may come before or after the command name. An option that is only named links to its description."""


def visible_commands(path: str, command: click.Command) -> Iterator[tuple[str, click.Command]]:
    """Yield a command and its subcommands with their full names, skipping hidden aliases."""
    yield path, command
    subcommands = {name: each for name, each in getattr(command, "commands", {}).items() if not each.hidden}
    names = " ".join(_sections(command).values()).split() or list(subcommands)
    if sorted(names) != sorted(subcommands):
        raise LookupError(f"SECTIONS must list each command of {path} once; check {set(names) ^ set(subcommands)}")
    for name in names:
        yield from visible_commands(f"{path} {name}", subcommands[name])


def render() -> str:
    index = [line for program in PROGRAMS for line in _index(program.PROGRAM, program.cli)]
    blocks = ["# Command reference", notice("the help texts in zraft/cli/"), INTRODUCTION, "\n".join(index)]
    described_under: dict[str, str] = {}
    for program in PROGRAMS:
        commands = list(visible_commands(program.PROGRAM, program.cli))
        if program.PROGRAM in LISTED:
            blocks += [*_section(*commands[0], described_under), *_list(commands[1:])]
        else:
            blocks += [block for path, command in commands for block in _section(path, command, described_under)]
    return page(blocks)


def _sections(command: click.Command) -> Mapping[str, str]:
    return getattr(command, "sections", {})


def _index(program: str, command: click.Command) -> Iterator[str]:
    yield f"- [{program}](#{program})"
    if program in LISTED:
        return
    for task, names in _sections(command).items():
        links = [f"[{name}](#{anchor(f'{program} {name}')})" for name in names.split()]
        yield wrap(f"- {task.lower()}: {', '.join(links)}", indent="  ")


def _list(commands: list[tuple[str, click.Command]]) -> Iterator[str]:
    """Give each command a line with its usage and the first sentence of its help."""
    yield "The `--help` of each command describes its exact effect and its options."
    lines = []
    for path, command in commands:
        arguments = [_argument(each) for each in command.params if isinstance(each, click.Argument)]
        required = [each for each in command.params if isinstance(each, click.Option) and each.required]
        arguments += [f"{each.opts[-1]} {each.metavar}" for each in required]
        summary = " ".join(command.help.split()).partition(". ")[0].removesuffix(".")
        lines.append(wrap(f"- `{' '.join([*path.split()[1:], *arguments])}`: {summary}."))
    yield "\n".join(lines)


def _section(path: str, command: click.Command, described_under: dict[str, str]) -> Iterator[str]:
    options = [each for each in command.params if isinstance(each, click.Option) and not each.hidden]
    arguments = [_argument(each) for each in command.params if isinstance(each, click.Argument)]
    yield f"{'#' * (1 + len(path.split()))} {path}"
    if arguments:
        yield _code(" ".join([path, *arguments]))
    for paragraph in inspect.cleandoc(command.help).split("\n\n"):
        if paragraph == f"Example: {path}" or paragraph.startswith(TRIVIAL_EXAMPLES):
            continue
        if not paragraph.startswith(("\b", "Example:")):
            yield wrap(paragraph)
        elif path not in EXAMPLES_IN_GUIDES:
            yield _code(paragraph.removeprefix("\b\n"))
    if path in FOR_CONTRIBUTORS:
        yield "`--help` describes its options."
    else:
        yield "\n".join(_options(path, options, described_under))


def _options(path: str, options: list[click.Option], described_under: dict[str, str]) -> Iterator[str]:
    """Describe each option once: `described_under` maps its text to the first command that has it."""
    for first, group in groupby(options, lambda option: described_under.setdefault(_option(option), path)):
        if first == path:
            yield from map(_option, group)
        else:
            yield wrap("- " + ", ".join(f"[`{option.opts[-1]}`](#{anchor(first)})" for option in group))


def _argument(argument: click.Argument) -> str:
    name = "|".join(getattr(argument.type, "choices", ())) or argument.name.upper()
    return argument.metavar or (name if argument.required else f"[{name}]")


def _option(option: click.Option) -> str:
    usage, text = ", ".join([*option.opts, *option.secondary_opts]), option.help
    if not option.is_flag:
        choices = "|".join(getattr(option.type, "choices", ()))
        usage += f" {option.metavar or choices or option.type.name.upper()}"
        if option.required:
            text += " Required."
        elif isinstance(option.default, str | int | float) and option.default != "":
            text += f" Default: `{option.default}`."
    return wrap(f"- `{usage}`: {text}")


def _code(text: str) -> str:
    return f"```text\n{text}\n```"
