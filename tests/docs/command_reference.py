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
SUMMARIZED = ("zraft-chaos ", "zraft-bench ")
"""The commands of these test tools get their summary, exit statuses and options. Their details are left to `--help`."""
INTRODUCTION = """\
Every program and command accepts `-h` or `--help`. The options that select the cluster, credentials, timeout and output
format may come before or after the command name. For the commands of `zraft-chaos` and `zraft-bench`, `--help` has more
details than this page."""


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
        for path, command in visible_commands(program.PROGRAM, program.cli):
            blocks += _section(path, command, described_under)
    return page(blocks)


def _sections(command: click.Command) -> Mapping[str, str]:
    return getattr(command, "sections", {})


def _index(program: str, command: click.Command) -> Iterator[str]:
    yield f"- [{program}](#{program})"
    for task, names in _sections(command).items():
        links = [f"[{name}](#{anchor(f'{program} {name}')})" for name in names.split()]
        yield wrap(f"- {task.lower()}: {', '.join(links)}", indent="  ")


def _section(path: str, command: click.Command, described_under: dict[str, str]) -> Iterator[str]:
    options = [each for each in command.params if isinstance(each, click.Option) and not each.hidden]
    arguments = [_argument(each) for each in command.params if isinstance(each, click.Argument)]
    yield f"{'#' * (1 + len(path.split()))} {path}"
    if arguments:
        yield _code(" ".join([path, *arguments]))
    summary, *details = inspect.cleandoc(command.help).split("\n\n")
    if path.startswith(SUMMARIZED):
        details = [paragraph for paragraph in details if paragraph.startswith("Exit status")]
    for paragraph in [summary, *details]:
        if paragraph == f"Example: {path}" or paragraph.startswith(TRIVIAL_EXAMPLES):
            continue
        if not paragraph.startswith(("\b", "Example:")):
            yield wrap(paragraph)
        elif path not in EXAMPLES_IN_GUIDES:
            yield _code(paragraph.removeprefix("\b\n"))
    yield "\n".join(_options(path, options, described_under))


def _options(path: str, options: list[click.Option], described_under: dict[str, str]) -> Iterator[str]:
    """Describe each option once: `described_under` maps its text to the first command that has it."""
    for first, group in groupby(options, lambda option: described_under.setdefault(_option(option), path)):
        if first == path:
            yield from map(_option, group)
        else:
            names = ", ".join(f"`{option.opts[-1]}`" for option in group)
            yield wrap(f"- {names}: See [{first}](#{anchor(first)}).")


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
