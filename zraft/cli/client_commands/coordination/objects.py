"""zraft-cli objects: inspects, dumps, loads and recovers replicated objects."""

import json
import os
import shlex
import sys
import time
from collections.abc import Iterator
from functools import reduce
from importlib import import_module
from pathlib import Path
from typing import Any

import click

from zraft.cli.client_commands.keys.key_values import stale_option, suggesting_stale
from zraft.cli.shared import output
from zraft.cli.shared.files import FILE, buffered_stdout, name_of, new_file, progress_bar, read_bytes
from zraft.cli.shared.program import ExitStatus, Failure, note
from zraft.cli.shared.session import CliSession, SessionGroup
from zraft.errors import StorageError
lazy from zraft.client.sync import Client
lazy from zraft.client.waiting import finish
lazy from zraft.protocol.codec import prefix_end
lazy from zraft.recipes import ReplicaFailed, Replicated
lazy from zraft.recipes.adapters import awaited
lazy from zraft.recipes.replicated.store import inspection, loading, transfer
lazy from zraft.recipes.replicated.store.layout import object_name
lazy from zraft.recipes.replicated.store.loading import Loaded
lazy from zraft.recipes.replicated.store.transfer import Dump, Loader
lazy from zraft.txn import between

MAX_DUMP_BYTES = 1024 * 1024 * 1024
PAGE_KEYS = 4096
POLL_SECONDS = 0.1


def _object_name(_context: click.Context, _parameter: click.Parameter, name: str) -> bytes:
    if not name:
        raise click.BadParameter("it is empty")
    return os.fsencode(name)


_name_argument = click.argument("name", callback=_object_name)


@click.group("objects", cls=SessionGroup, short_help="Manage replicated objects.")
def objects_group() -> None:
    """Inspect, dump and load replicated objects. Only `recover` needs the class.

    \b
    zraft-cli objects show seats
    zraft-cli objects dump seats seats.dump
    zraft-cli objects load seats-copy seats.dump
    """


@objects_group.command("list")
@stale_option
@click.argument("prefix", default="")
@click.pass_obj
def list_command(session: CliSession, stale: bool, prefix: str) -> None:
    """List the objects whose names begin with PREFIX."""
    with session.connect() as client, suggesting_stale(not stale):
        candidates = [key for key in _keys(client, os.fsencode(prefix), stale) if key.endswith(b"/manifest")]
        found = (object_name(key, client.get(key, stale=stale) or b"") for key in candidates)
        names = [name for name in found if name is not None]
    if not names:
        output.reject_pattern(os.fsencode(prefix))
    if session.as_json:
        output.print_json([output.json_bytes(name) for name in names])
    else:
        for name in names:
            output.print_bytes(name)


def _keys(client: Client, prefix: bytes, stale: bool) -> Iterator[bytes]:
    start, end = prefix, prefix_end(prefix)
    while page := client.range(between(start, end), limit=PAGE_KEYS, keys_only=True, stale=stale):
        yield from (entry.key for entry in page)
        start = page[-1].key + b"\0"


@objects_group.command("show", short_help="Print an object's version, state or log.")
@click.option("--state", is_flag=True, help="Print the state at the last checkpoint instead, as JSON.")
@click.option("--log", is_flag=True, help="Print the commands after the last checkpoint instead.")
@_name_argument
@click.pass_obj
def show_command(session: CliSession, state: bool, log: bool, name: bytes) -> None:
    """Verify an object's keys, and print its version, positions and size.

    The current state is the last checkpoint plus the log. To see all of it, first run `objects checkpoint`.
    """
    if state and log:
        raise click.UsageError("--state cannot be used with --log")
    with session.connect() as client:
        loaded = _read(client, name)
    if state:
        output.print_json(inspection.checkpoint_state(loaded))
        if later := len(inspection.calls(loaded)):
            checkpoint = f"`zraft-cli objects checkpoint {shlex.quote(os.fsdecode(name))}`"
            note(f"this omits {output.counted(later, 'later command')}: run {checkpoint} first")
    elif log:
        calls = inspection.calls(loaded)
        rows = [(str(call["position"]), output.shown(call["code"]), _call_text(call)) for call in calls]
        session.print_table(calls, ("POSITION", "CODE", "CALL"), rows)
    else:
        fields = inspection.summary(loaded)
        lines = output.align([(field.replace("_", " "), _cell(value)) for field, value in fields.items()])
        session.print(fields, "\n".join(lines))


def _cell(value: object) -> str:
    if isinstance(value, bool):
        return "yes" if value else "no"
    return output.shown(", ".join(value) if isinstance(value, list) else value)


def _call_text(call: dict[str, Any]) -> str:
    arguments = ["..."] if call["args"] is None else list(map(json.dumps, call["args"]))
    arguments += [f"{name}={json.dumps(value)}" for name, value in (call["kwargs"] or {}).items()]
    return f"{call['command']}({', '.join(arguments)}){' (skipped)' if call['skipped'] else ''}"


def _read(client: Client, name: bytes) -> Loaded:
    keys = finish(transfer.locate(awaited(client), name))
    try:
        return finish(loading.load(awaited(client), keys, accept_diverged=True))
    except ReplicaFailed as error:
        raise Failure(f"{keys.title}: {error}", ExitStatus.FAILED) from error


@objects_group.command("checkpoint", short_help="Have a running replica store its state.")
@_name_argument
@click.pass_obj
def checkpoint_command(session: CliSession, name: bytes) -> None:
    """Have a running replica publish its state, so that processes that start later replay no earlier command."""
    deadline = time.monotonic() + session.timeout
    with session.connect() as connected:
        client = awaited(connected)
        keys = finish(transfer.locate(client, name))
        status = first = finish(loading.read_status(client, keys))
        while status.manifest.position < first.position:
            if time.monotonic() > deadline:
                advice = "start a process that has the object open, or raise --timeout"
                raise Failure(f"{keys.title}: no replica has published a checkpoint: {advice}", ExitStatus.UNAVAILABLE)
            finish(loading.request_checkpoint(client, keys))
            time.sleep(POLL_SECONDS)
            status = finish(loading.read_status(client, keys))
    position = status.manifest.position
    session.print({"position": position}, f"the checkpoint is at position {position}")


@objects_group.command("dump", short_help="Save an object to a file.")
@_name_argument
@click.argument("file", type=FILE)
@click.pass_obj
def dump_command(session: CliSession, name: bytes, file: Path) -> None:
    """Save an object to a new FILE, or to stdout for -. It includes every command that was acknowledged before."""
    is_stdout = str(file) == "-"
    with buffered_stdout() if is_stdout else new_file(file) as target, session.connect() as client:
        loaded = _read(client, name)
        size = target.write(Dump.of(loaded).encode())
    if not is_stdout:
        position = loaded.status.position
        session.print({"position": position, "bytes": size}, f"saved position {position} to {file} ({size} bytes)")


@objects_group.command("load", short_help="Create an object from a dump.")
@click.option("--replace", is_flag=True, help="Discard an existing object. Its replicas reload.")
@_name_argument
@click.argument("file", type=FILE)
@click.pass_obj
def load_command(session: CliSession, replace: bool, name: bytes, file: Path) -> None:
    """Create the object NAME from the dump in FILE, or in stdin for -.

    No process can open the object until the load is complete. If it is interrupted, run the same command again.
    """
    try:
        dump = Dump.decode(read_bytes(file, MAX_DUMP_BYTES, transfer.MAGIC))
    except StorageError as error:
        raise Failure(f"{name_of(file)}: {error}", ExitStatus.USAGE) from error
    with session.connect() as client, progress_bar(f"loading {name_of(file)}") as show:
        finish(Loader(awaited(client), name).load(dump, replace, show))
    session.print({"version": dump.version}, f"loaded {output.printable(name)} at version {dump.version}")


@objects_group.command("recover", short_help="Replay the log and accept the result.")
@click.option("--previous", metavar="MODULE:CLASS", help="The preceding version of the class, during an upgrade.")
@_name_argument
@click.argument("cls", metavar="MODULE:CLASS")
@click.pass_obj
def recover_command(session: CliSession, previous: str | None, name: bytes, cls: str) -> None:
    """Replay the log without verification, and publish the result. This is `recover=True` in Python.

    The state may then differ from what callers were told, so first dump the object, and stop the replicas whose code is
    wrong. The others can keep running. With --previous, a state that the previous class cannot encode is also upgraded.
    The module is imported from the current directory or the Python environment of zraft-cli.
    """
    classes = _imported(cls), _imported(previous) if previous else None
    with session.connect() as client:
        finish(transfer.locate(awaited(client), name))
        try:
            with Replicated(client, name, classes[0], previous=classes[1], recover=True) as replica:
                position = replica.position
        except TypeError as error:
            raise Failure(str(error), ExitStatus.FAILED) from error
    session.print({"position": position}, f"recovered at position {position}")


def _imported(reference: str) -> Any:
    module, _, name = reference.partition(":")
    if not module or not name:
        raise click.UsageError(f"expected MODULE:CLASS, such as shop.models:Seats, not {reference!r}")
    sys.path.insert(0, os.getcwd())
    try:
        return reduce(getattr, name.split("."), import_module(module))
    except Exception as error:
        raise Failure(f"cannot import {reference}: {error}", ExitStatus.USAGE) from error
