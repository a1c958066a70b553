"""Building blocks of all programs: exit statuses, one-line errors, aliases, parameter types and signals."""

from __future__ import annotations

import copy
import errno
import io
import logging
import os
import re
import shlex
import signal
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from enum import IntEnum
from pathlib import Path
from typing import Any, NoReturn, TypeVar

import click

from zraft import __version__
from zraft.cli.shared.output import escape_lines
from zraft.errors import ConfigError, OutcomeUnknown, Unavailable, ZraftError
from zraft.system import systemd
from zraft.system.platforms import IS_UNIX

Function = TypeVar("Function", bound=Callable[..., Any])

# Discard the output if the calling script closed stdout or stderr.
sys.stdout = sys.stdout or open(os.devnull, "w")  # noqa: SIM115
sys.stderr = sys.stderr or open(os.devnull, "w")  # noqa: SIM115
for _stream in (sys.stdout, sys.stderr):
    if isinstance(_stream, io.TextIOWrapper):
        _stream.reconfigure(errors="backslashreplace")  # the user's locale may lack a character of a key

CHECKOUT = Path(__file__).resolve().parents[3]
"""The root of the checkout, if the program runs from one."""

SETTINGS: dict[str, Any] = {"help_option_names": ["-h", "--help"], "show_default": True}
"""The click context settings of every program."""

_SECRET = re.compile(r"(?<=secret )[0-9A-Za-z.\-:+=^!/*?&<>()\[\]{}@%$#]{20,}")
"""A Z85 secret key as it appears in a credentials file, possibly truncated."""

_FATAL = (signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT, signal.SIGUSR1, signal.SIGUSR2) if IS_UNIX else ()


class ExitStatus(IntEnum):
    DONE = 0
    FAILED = 1
    """The key does not exist, a condition is false, or the request was rejected."""
    USAGE = 2
    UNAVAILABLE = 3
    """The request timed out, or the cluster has no quorum."""
    LOST = 4
    """The lock was lost, so the command running under it was terminated."""
    PARTIAL = 5
    """The data is usable, but it is damaged or incomplete."""
    INTERRUPTED = 130
    """Interrupted by Ctrl-C. Shells report the same status for SIGINT."""


class Failure(click.ClickException):
    """Exits the program with a one-line message on stderr and the given status."""

    exit_code: int  # type: ignore[misc]  # click has one status for the whole class

    def __init__(self, message: str, status: ExitStatus, context: click.Context | None = None) -> None:
        super().__init__(message)
        self.exit_code = int(status)
        # Read here, because click has left the command when it calls `show`.
        context = context or click.get_current_context(silent=True)
        self._program = context.find_root().info_name if context else "zraft"

    def show(self, file: Any = None) -> None:
        # Errors quote their input, which may be the contents of a credentials file passed by mistake.
        message = escape_lines(_SECRET.sub("[redacted]", self.format_message()))
        line = systemd.for_stream(file or sys.stderr, f"{self._program}: {message}", logging.ERROR)
        click.echo(line, err=True, file=file)


def status_for(error: ZraftError) -> ExitStatus:
    if isinstance(error, OutcomeUnknown | Unavailable):
        return ExitStatus.UNAVAILABLE
    return ExitStatus.USAGE if isinstance(error, ConfigError) else ExitStatus.FAILED


@contextmanager
def _one_line_errors() -> Iterator[None]:
    """Turn an error into a Failure."""
    try:
        yield
    except click.UsageError as error:
        if error.ctx is None or type(error).__name__ == "NoArgsIsHelpError":  # older click lacks this class
            raise
        text = " ".join(error.format_message().split()).removesuffix(".")
        raise Failure(f"{text} (see {error.ctx.command_path} --help)", ExitStatus.USAGE, error.ctx) from error
    except OutcomeUnknown as error:
        raise Failure(f"unknown outcome: {error}", ExitStatus.UNAVAILABLE) from error
    except ZraftError as error:  # for a write that is `Unavailable`, the message says that it was not applied
        raise Failure(str(error), status_for(error)) from error
    except OSError as error:
        if error.errno == errno.EPIPE:  # the reader closed the pipe; click exits silently
            raise
        _discard_unwritable_output()
        raise Failure(f"{error.filename or 'cannot write the output'}: {error.strerror}", ExitStatus.USAGE) from error
    except click.Abort:
        click.echo(err=True)  # the cursor is still on the prompt line
        raise Failure("interrupted", ExitStatus.INTERRUPTED) from None
    except KeyboardInterrupt:
        raise Failure("interrupted", ExitStatus.INTERRUPTED) from None


def _discard_unwritable_output() -> None:
    """Keep Python from flushing stdout again at exit, which would print a second error and exit with status 120."""
    try:
        sys.stdout.flush()
    except OSError:
        with open(os.devnull, "wb") as null:
            os.dup2(null.fileno(), sys.stdout.fileno())


class _OneLineErrors(click.Command):
    """Reports every error in one line, with the matching exit status."""

    def make_context(self, *arguments: Any, **named: Any) -> click.Context:
        with _one_line_errors():
            return super().make_context(*arguments, **named)

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        try:
            return super().parse_args(ctx, args)
        except click.UsageError as error:
            error.ctx = error.ctx or ctx  # click leaves it out if the value of an option is missing
            raise

    def invoke(self, ctx: click.Context) -> Any:
        with _one_line_errors():
            return super().invoke(ctx)


class Command(_OneLineErrors):
    """A command that treats negative numbers as values, not as options."""

    def make_parser(self, ctx: click.Context) -> Any:
        """Wrap click's parser so that it does not mistake negative numbers for options."""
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
"""Prefixed to negative numbers while click looks for options. A real argument cannot contain NUL."""


def _unshielded(value: Any) -> Any:
    if isinstance(value, list | tuple):
        return type(value)(map(_unshielded, value))
    return value.removeprefix(_SHIELD) if isinstance(value, str) else value


class Group(_OneLineErrors, click.Group):
    """A group whose commands are `Command`s and whose subgroups inherit its class."""

    command_class = Command
    group_class = type

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Look up a command, and suggest the closest visible name if it does not exist."""
        name, names = args[0], self.list_commands(ctx)
        if name not in names and not ctx.resilient_parsing and not name.startswith("-"):
            import difflib  # only a mistyped command needs it

            names = [other for other in names if not self.commands[other].hidden]
            meant = _SYNONYMS.get(name)
            near = [meant] if meant in names else difflib.get_close_matches(name, names, n=1)
            hint = f" Did you mean '{near[0]}'?" if near else ""
            ctx.fail(f"No such command '{name}'.{hint}")
        return super().resolve_command(ctx, args)


_SYNONYMS = {
    "put": "set", "write": "set", "read": "get", "del": "delete", "rm": "delete", "remove": "delete", "ls": "range",
    "list": "range", "save": "backup", "member": "members", "info": "status",
    "ping": "health",
}  # fmt: skip
"""Maps command names from other tools to the zraft command to suggest."""


def hidden_alias(command: click.Command, name: str) -> click.Command:
    """Return `command` under a previously released name, hidden from help and completion."""
    alias = copy.copy(command)
    alias.name, alias.hidden = name, True
    return alias


class Number(click.FloatRange):
    """A bounded float. Unlike click's type, it rejects NaN and values too large for `time.sleep`."""

    name = "number"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        number = float(super().convert(value, param, ctx))
        if not abs(number) <= 9e9:
            self.fail(f"{value} is not a number, or is too large.", param, ctx)
        return number


class WholeNumber(click.IntRange):
    name = "integer"


SECONDS = Number(0, min_open=True)
TTL = Number(1)
"""A lease TTL in seconds."""
FILE = click.Path(path_type=Path, dir_okay=False, readable=False, allow_dash=True)
"""A file to read or write; - is stdin or stdout."""


class Parsed(click.ParamType):  # type: ignore[type-arg,unused-ignore]  # generic in some versions of click only
    """A parameter type that converts its text with `parse`. A ValueError becomes a usage error."""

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
    """Return the shell command that runs a program, preferring the script in the checkout's bin/."""
    script = CHECKOUT / "bin" / program
    return shell_path(script) if script.is_file() else program


def shell_path(path: Path) -> str:
    """Return a shell-quoted path, relative to the working directory if it is nearby."""
    near = os.path.relpath(path)
    return shlex.quote(str(path) if near.startswith("../..") else near)


def leader_in(status: Sequence[Mapping[str, Any]]) -> Mapping[str, Any] | None:
    """Return the leader's entry in a `Client.status()` result. If two nodes claim to lead, the higher term wins."""
    leaders = [node for node in status if node.get("role") == "leader"]
    return max(leaders, key=lambda node: int(node["term"]), default=None)


def require_response(status: Sequence[Mapping[str, Any]]) -> None:
    """Raise Failure if no node responded."""
    from zraft.diagnosis.view import NO_RESPONSE, describe_error  # --help and usage errors need no protocol modules

    if not all(node.get("error") for node in status):
        return
    reasons = [f"{node['endpoint']} {why}" for node in status if (why := describe_error(node)) != NO_RESPONSE]
    why = reasons[0] if reasons else "check that the nodes are running and the endpoints are correct"
    raise Failure(f"no node responded; {why}", ExitStatus.UNAVAILABLE)


@contextmanager
def terminable() -> Iterator[None]:
    """Treat SIGTERM and SIGHUP like Ctrl-C within the block, so that cleanup code runs."""

    def interrupt(_number: int) -> None:
        if signal.getsignal(signal.SIGINT) == signal.SIG_IGN:  # a script runs this program in the background
            raise KeyboardInterrupt
        signal.raise_signal(signal.SIGINT)

    with handling((signal.SIGTERM, signal.SIGHUP), interrupt):
        yield


@contextmanager
def handling(numbers: Sequence[int], handle: Callable[[int], None]) -> Iterator[None]:
    """Call `handle` for these signals within the block. Ignored signals, such as SIGHUP under nohup, stay ignored."""
    wanted = [number for number in numbers if signal.getsignal(number) != signal.SIG_IGN]
    old = {number: signal.signal(number, lambda got, _frame: handle(got)) for number in wanted}
    try:
        yield
    finally:
        for number, handler in old.items():
            signal.signal(number, handler)


class Signalled(KeyboardInterrupt):
    """Makes `cleanup_on_signals` exit by this signal. With `whole_job`, the calling script or pipeline gets it too."""

    def __init__(self, number: int, whole_job: bool = False) -> None:
        self.number = number
        self.whole_job = whole_job


@contextmanager
def cleanup_on_signals() -> Iterator[None]:
    """Let a fatal signal unwind the block before it ends the program. Python does so only for SIGINT."""

    def unwind(number: int) -> NoReturn:
        # `timeout` and a terminal that hangs up send their signal twice, which must not interrupt the cleanup.
        signal.signal(number, signal.SIG_IGN)
        raise Signalled(number)

    try:
        with handling(_FATAL, unwind):
            yield
    except Signalled as signalled:
        signal.signal(signalled.number, signal.SIG_DFL)
        os.kill(0 if signalled.whole_job else os.getpid(), signalled.number)
        raise SystemExit(128 + signalled.number) from None  # a container's first process survives the signal
