"""What the programs share: exit statuses, errors in one line, and kinds of values."""

from __future__ import annotations

import difflib
import errno
import io
import os
import re
import shlex
import signal
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from enum import IntEnum
from pathlib import Path
from typing import Any, TypeVar

import click

from zraft import __version__
from zraft.errors import ConfigError, OutcomeUnknown, Unavailable, ZraftError

Function = TypeVar("Function", bound=Callable[..., Any])

# A script may have closed them: then what is printed goes nowhere.
sys.stdout = sys.stdout or open(os.devnull, "w")  # noqa: SIM115
sys.stderr = sys.stderr or open(os.devnull, "w")  # noqa: SIM115
for _stream in (sys.stdout, sys.stderr):
    if isinstance(_stream, io.TextIOWrapper):
        _stream.reconfigure(errors="backslashreplace")  # the user's locale may lack a character of a key

CHECKOUT = Path(__file__).resolve().parents[3]
"""The root of the checkout, if the program runs from one."""

SETTINGS: dict[str, Any] = {"help_option_names": ["-h", "--help"], "show_default": True}
"""Of the context of each program."""


class ExitStatus(IntEnum):
    """The exit statuses of every program."""

    DONE = 0
    NO = 1
    """The key is absent, the answer is false, or the request was refused."""
    USAGE = 2
    NO_ANSWER = 3
    """There was no answer in time, or no quorum."""
    LOST = 4
    """The lock that was held for a command was lost, so the command was ended."""
    INTERRUPTED = 130
    """Ended by Ctrl-C. This is the status that shells give to SIGINT."""


class Failure(click.ClickException):
    """Ends the program with one line on stderr and an exit status."""

    exit_code: int  # type: ignore[misc]  # click has one status for the whole class

    def __init__(self, message: str, status: ExitStatus, context: click.Context | None = None) -> None:
        super().__init__(message)
        self.exit_code = int(status)
        # Read here, because click has left the command when it calls `show`.
        context = context or click.get_current_context(silent=True)
        self._program = context.find_root().info_name if context else "zraft"

    def show(self, file: Any = None) -> None:
        click.echo(f"{self._program}: {self.format_message()}", err=True, file=file)


@contextmanager
def _one_line() -> Iterator[None]:
    """Turn an error into a Failure."""
    try:
        yield
    except click.UsageError as error:
        if error.ctx is None or type(error).__name__ == "NoArgsIsHelpError":  # which not all versions of click have
            raise
        text = " ".join(error.format_message().split()).removesuffix(".")
        raise Failure(f"{text} (see {error.ctx.command_path} --help)", ExitStatus.USAGE, error.ctx) from error
    except OutcomeUnknown as error:
        raise Failure(f"unknown outcome: {error}", ExitStatus.NO_ANSWER) from error
    except Unavailable as error:  # for a write, the text says that it was surely not applied
        raise Failure(str(error), ExitStatus.NO_ANSWER) from error
    except ZraftError as error:
        raise Failure(str(error), ExitStatus.USAGE if isinstance(error, ConfigError) else ExitStatus.NO) from error
    except OSError as error:
        if error.errno == errno.EPIPE:  # the reader has seen enough: click ends the program in silence
            raise
        raise Failure(f"{error.filename or 'cannot write the output'}: {error.strerror}", ExitStatus.USAGE) from error
    except click.Abort:
        click.echo(err=True)  # the cursor still stands behind the question
        raise Failure("interrupted", ExitStatus.INTERRUPTED) from None
    except KeyboardInterrupt:
        raise Failure("interrupted", ExitStatus.INTERRUPTED) from None


class _InOneLine(click.Command):
    """Tells every error in one line, with the right exit status."""

    def make_context(self, *arguments: Any, **named: Any) -> click.Context:
        with _one_line():
            return super().make_context(*arguments, **named)

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        try:
            return super().parse_args(ctx, args)
        except click.UsageError as error:
            error.ctx = error.ctx or ctx  # click leaves it out if the value of an option is missing
            raise

    def invoke(self, ctx: click.Context) -> Any:
        with _one_line():
            return super().invoke(ctx)


class Command(_InOneLine):
    """A command to which a negative number is a value, not an option."""

    def make_parser(self, ctx: click.Context) -> Any:
        """Return click's parser, for which a negative number is no option. Called by click."""
        parser: Any = super().make_parser(ctx)
        parse = parser.parse_args

        def parse_args(args: list[str]) -> tuple[Any, ...]:
            options, rest, order = parse([_SHIELD + arg if _NUMBER.match(arg) else arg for arg in args])
            return {name: _unshielded(value) for name, value in options.items()}, _unshielded(rest), order

        parser.parse_args = parse_args
        return parser

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        try:
            return super().parse_args(ctx, args)
        except click.NoSuchOption as error:
            if error.possibilities or not any(isinstance(each, click.Argument) for each in self.params):
                raise
            hint = "Put -- before an argument that begins with a dash."
            raise click.UsageError(f"No such option: {error.option_name}. {hint}", ctx) from None


_NUMBER = re.compile(r"-\.?[0-9]")
_SHIELD = "\0"
"""Stands before a negative number while click looks for options. No argument of a program can contain it."""


def _unshielded(value: Any) -> Any:
    if isinstance(value, list | tuple):
        return type(value)(map(_unshielded, value))
    return value.removeprefix(_SHIELD) if isinstance(value, str) else value


class Group(_InOneLine, click.Group):
    """A group of commands of the class `Command`. Its subgroups are of its own class."""

    command_class = Command
    group_class = type

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Find the command; for an unknown one, name that which is probably meant. Called by click."""
        name, names = args[0], self.list_commands(ctx)
        if name not in names and not ctx.resilient_parsing and not name.startswith("-"):
            meant = _SYNONYMS.get(name)
            near = [meant] if meant in names else difflib.get_close_matches(name, names, n=1)
            hint = f" Did you mean '{near[0]}'?" if near else ""
            ctx.fail(f"No such command '{name}'.{hint}")
        return super().resolve_command(ctx, args)


_SYNONYMS = {
    "put": "set", "write": "set", "read": "get", "del": "delete", "rm": "delete", "remove": "delete", "ls": "range",
    "list": "range", "snapshot": "backup", "save": "backup", "member": "members", "info": "status",
    "ping": "health",
}  # fmt: skip
"""What other tools call these commands."""


class Number(click.FloatRange):
    """A number between bounds. NaN is refused, which click would accept, and more seconds than a program can sleep."""

    name = "number"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        number = float(super().convert(value, param, ctx))
        if not abs(number) <= 9e9:
            self.fail(f"{value} is no number, or too large.", param, ctx)
        return number


class WholeNumber(click.IntRange):
    """A whole number between bounds."""

    name = "whole number"


SECONDS = Number(0, min_open=True)
TTL = Number(1)
"""For how many seconds a lease may last."""
FILE = click.Path(path_type=Path, dir_okay=False, readable=False, allow_dash=True)
"""A file to read or write; - is stdin or stdout."""


class Parsed(click.ParamType):  # type: ignore[type-arg,unused-ignore]  # generic in some versions of click only
    """What `parse` makes of a text. It raises ValueError in words."""

    def __init__(self, name: str, parse: Callable[[str], Any]) -> None:
        self.name = name
        self._parse = parse

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        try:
            return self._parse(value)
        except ValueError as error:
            self.fail(str(error), param, ctx)


def version_option(program: str) -> Callable[[Function], Function]:
    """Add `--version`, which prints the program's name and the version of zraft."""
    return click.version_option(__version__, prog_name=program, message="%(prog)s %(version)s")


def how_to_run(program: str) -> str:
    """Return what the user can type to run a program: from the checkout's bin/, if there is one."""
    script = CHECKOUT / "bin" / program
    return typed(script) if script.is_file() else program


def typed(path: Path) -> str:
    """Return a path as the user would type it: relative to the present folder, unless that is longer."""
    near = os.path.relpath(path)
    return shlex.quote(str(path) if near.startswith("../..") else near)


def leader_in(status: Sequence[Mapping[str, Any]]) -> Mapping[str, Any] | None:
    """Return the leader's entry in a result of `Client.status()`. If two nodes claim to lead, the later term counts."""
    leaders = [node for node in status if node.get("role") == "leader"]
    return max(leaders, key=lambda node: int(node["term"]), default=None)


SILENT = "does not answer"


def why_silent(report: Mapping[str, Any]) -> str:
    """Return what a node does whose status has an `error`, to be read after its name."""
    _, _, why = str(report["error"]).partition(f"{report['endpoint']} ")
    return SILENT if why in ("", "cannot be reached") else why


def need_answer(status: Sequence[Mapping[str, Any]]) -> None:
    """End the program if no node has answered."""
    if not all(node.get("error") for node in status):
        return
    reasons = [f"{node['endpoint']} {why}" for node in status if (why := why_silent(node)) != SILENT]
    why = reasons[0] if reasons else "are they running, and are these their endpoints?"
    raise Failure(f"no node answers; {why}", ExitStatus.NO_ANSWER)


@contextmanager
def terminable() -> Iterator[None]:
    """Let SIGTERM and SIGHUP end the block as Ctrl-C does, so that it can clean up."""

    def interrupt(_number: int) -> None:
        if signal.getsignal(signal.SIGINT) == signal.SIG_IGN:  # a script runs this program in the background
            raise KeyboardInterrupt
        signal.raise_signal(signal.SIGINT)

    with handling((signal.SIGTERM, signal.SIGHUP), interrupt):
        yield


@contextmanager
def handling(numbers: Sequence[int], handle: Callable[[int], None]) -> Iterator[None]:
    """Have `handle` called for each of these signals. What is ignored, as by nohup, stays ignored."""
    wanted = [number for number in numbers if signal.getsignal(number) != signal.SIG_IGN]
    old = {number: signal.signal(number, lambda got, _frame: handle(got)) for number in wanted}
    try:
        yield
    finally:
        for number, handler in old.items():
            signal.signal(number, handler)
