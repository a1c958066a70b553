"""The options that choose the cluster, and say how long to wait and how to print: they may follow the command, too."""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
from click.core import ParameterSource

from zraft.auth import KEY_VARIABLE
from zraft.cli.shared import output
from zraft.cli.shared.program import SECONDS, SETTINGS, Command, Group
from zraft.client.endpoints import resolve_endpoints

if TYPE_CHECKING:
    from zraft.client.sync import Client


@dataclass(frozen=True)
class Session:
    """The values of these options."""

    endpoint: tuple[str, ...] = ()
    config: Path | None = None
    timeout: float = 5.0
    """How long to wait for an answer, in seconds."""
    as_json: bool = False

    @property
    def names_a_cluster(self) -> bool:
        """Whether -e or -c were given."""
        return bool(self.endpoint or self.config)

    def endpoints(self) -> tuple[str, ...]:
        """Return the endpoints from -e and -c, otherwise those in ZRAFT_ENDPOINTS, otherwise the default ones. Raises
        ConfigError for a bad file or endpoint."""
        found = list(self.endpoint)
        if self.config is not None:
            from zraft.config import load_config  # YAML is slow to import, and most commands read no file

            found += [addresses.client for addresses in load_config(self.config).cluster.values()]
        return resolve_endpoints(found or None)

    def connect(self) -> Client:
        # Imported here, because --help, --version and usage errors do not need pyzmq, which is slow to import.
        from zraft.client.sync import Client

        return Client(self.endpoints(), timeout=self.timeout)

    def status_of(self, client: Client) -> list[dict[str, Any]]:
        """Return the statuses of the nodes at the `-e` endpoints or, without -e, of all members."""
        return client.status(all_members=not self.endpoint)

    def print(self, data: object, text: object) -> None:
        """Print an answer: `data` as JSON, if the user wants that, otherwise `text`, unless it is None."""
        if self.as_json:
            output.print_json(data)
        elif text is not None:
            click.echo(text)

    def print_table(self, data: object, columns: Sequence[str], rows: Sequence[Sequence[str]]) -> None:
        """Print an answer: `data` as JSON, if the user wants that, otherwise a table."""
        if self.as_json:
            output.print_json(data)
        else:
            output.print_table(columns, rows)


def given(**options: object) -> dict[str, Any]:
    """Return the options that the user gave. The others keep the defaults of the client."""
    return {name: value for name, value in options.items() if value is not None}


def use_key(path: str) -> None:
    """Have all clients of this program, and of those that it starts, connect with the key in this file. "": without a
    key."""
    os.environ[KEY_VARIABLE] = path


def _with_key(session: Session, file: str) -> Session:
    use_key(file)
    return session


class SessionOption(click.Option):
    """An option that changes the Session of the context, if it is given."""

    def __init__(self, flags: Sequence[str], change: Callable[[Session, Any], Session], **settings: Any) -> None:
        def callback(context: click.Context, parameter: click.Parameter, value: Any) -> None:
            if context.get_parameter_source(parameter.name or "") is ParameterSource.COMMANDLINE:
                context.obj = change(context.obj, value)

        super().__init__(flags, callback=callback, expose_value=False, **settings)


CLUSTER = ("-e", "-c", "--key")
JSON = ("-o", "--json")

SESSION_SETTINGS = {**SETTINGS, "obj": Session()}
"""Of the context of each program that has some of these options."""


DEFAULT_CLUSTER = "ZRAFT_ENDPOINTS (comma-separated), else the cluster of three on this machine"


def session_options(*flags: str, hidden: bool = False, default: str = DEFAULT_CLUSTER) -> list[click.Parameter]:
    """Return the options with these flags. `default`: which nodes the program takes without -e and -c."""
    option = partial(SessionOption, hidden=hidden)
    options = [
        option(
            ["-e", "--endpoint"],
            lambda session, given: replace(session, endpoint=(*session.endpoint, *given)),
            multiple=True,
            metavar="ENDPOINT",
            help=f"A node to ask, like tcp://127.0.0.1:7101; may be repeated. Else: {default}.",
        ),
        option(
            ["-c", "--config"],
            lambda session, given: replace(session, config=given),
            type=click.Path(path_type=Path),
            metavar="CONFIG",
            help="Take the endpoints from this node's configuration file.",
        ),
        option(
            ["--key", "key_file"],
            _with_key,
            metavar="FILE",
            help="Your key, for a cluster that has keys. Else: the file that ZRAFT_KEY names.",
        ),
        option(
            ["--timeout"],
            lambda session, given: replace(session, timeout=given),
            type=SECONDS,
            default=Session.timeout,
            metavar="S",
            help="Seconds to wait for an answer.",
        ),
        option(
            ["-o", "--output"],
            lambda session, given: replace(session, as_json=given == "json"),
            type=click.Choice(["text", "json"]),
            default="text",
            help='How to print answers. In JSON, a key or value that is not UTF-8 is {"base64": "..."}.',
        ),
        # the same as -o json
        SessionOption(["--json"], lambda session, given: replace(session, as_json=True), is_flag=True, hidden=True),
    ]
    return [option for option in options if option.opts[0] in flags]


class _Later(click.Command):
    """May be followed by the options of the program, because people often type them last."""

    later: tuple[str, ...] = CLUSTER

    def __init__(self, *arguments: Any, **named: Any) -> None:
        super().__init__(*arguments, **named)
        taken = {flag for parameter in self.params for flag in parameter.opts}
        self.params += [each for each in session_options(*self.later, hidden=True) if taken.isdisjoint(each.opts)]


class ClusterCommand(_Later, Command):
    """A command of zraft-chaos or zraft-bench."""


class SessionCommand(ClusterCommand):
    """A command of zraft-cli."""

    later = (*CLUSTER, *JSON, "--timeout")

    def __init__(self, *arguments: Any, **named: Any) -> None:
        super().__init__(*arguments, **named)
        self.epilog = self.epilog or "-e, -c, -o, --key, --timeout (see zraft-cli --help) may follow the command, too."


class RunningCommand(SessionCommand):
    """Takes one word, and after -- a command to run."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parse the arguments. Called by click."""
        after = args[args.index("--") + 1 :] if "--" in args else []
        rest = super().parse_args(ctx, args)
        command = ctx.params.get("command") or ()
        if command[:1] == ("--",):  # the first one stood before a word that begins with a dash
            ctx.params["command"] = command[1:]
        elif command and list(command) != after:
            ctx.fail(f"unexpected argument {command[0]!r}; a command to run goes after --")
        return rest


class SessionGroup(_Later, Group):
    """zraft-cli, or a group of its commands."""

    command_class = SessionCommand
    later = SessionCommand.later
