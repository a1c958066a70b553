"""The output of the programs: tables on a terminal, tab-separated lines for other programs, or JSON."""

from __future__ import annotations

import base64
import json
import shutil
import sys
from collections.abc import Sequence
from typing import TYPE_CHECKING

import click

if TYPE_CHECKING:
    from zraft.client.requests import Change, KeyValue


def print_json(value: object, err: bool = False) -> None:
    """Print a value on one line, to stdout or (`err`) to stderr."""
    encoding = (sys.stderr if err else sys.stdout).encoding or "utf-8"  # a StringIO has none
    click.echo(json.dumps(value, ensure_ascii="utf" not in encoding.lower()), err=err)


def json_bytes(data: bytes) -> str | dict[str, str]:
    """Return bytes as JSON data: text if they are UTF-8, otherwise ``{"base64": "..."}``."""
    try:
        return data.decode("utf-8")
    except UnicodeDecodeError:
        return {"base64": base64.b64encode(data).decode("ascii")}


def json_entry(entry: KeyValue, keys_only: bool = False) -> dict[str, object]:
    """Return a key with its value and revisions as JSON data."""
    return {
        "key": json_bytes(entry.key),
        **({} if keys_only else {"value": json_bytes(entry.value)}),
        "create_revision": entry.create_revision,
        "mod_revision": entry.mod_revision,
        "version": entry.version,
    }


def printable(data: bytes) -> str:
    """Return `data` as text in which everything is escaped that could disturb a terminal or a table."""
    text = data.decode("utf-8", "backslashreplace")
    return "".join(char if char.isprintable() else char.encode("unicode_escape").decode("ascii") for char in text)


def print_table(columns: Sequence[str], rows: Sequence[Sequence[str]]) -> None:
    """Print rows below their column names: aligned on a terminal, otherwise with tabs between the cells."""
    lines = [tuple(columns), *(tuple(row) for row in rows)]
    for line in align(lines) if sys.stdout.isatty() else map("\t".join, lines):
        click.echo(line)


def align(lines: Sequence[Sequence[str]]) -> list[str]:
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    return ["  ".join(cell.ljust(width) for cell, width in zip(line, widths, strict=True)).rstrip() for line in lines]


def print_entries(entries: Sequence[KeyValue], keys_only: bool = False) -> None:
    """Print keys and values: a table with revisions on a terminal, otherwise raw as KEY, tab, VALUE, newline."""
    if not sys.stdout.isatty():
        for entry in entries:
            click.echo(entry.key if keys_only else entry.key + b"\t" + entry.value)
        return
    room = shutil.get_terminal_size().columns - len("  REVISION  VERSION  ")
    keys = [_cut(entry.key, room - LEAST_VALUE) for entry in entries]
    room -= max(map(len, keys), default=0)
    rows = [
        (key, *([] if keys_only else [_cut(entry.value, room)]), str(entry.mod_revision), str(entry.version))
        for key, entry in zip(keys, entries, strict=True)
    ]
    print_table(["KEY", *([] if keys_only else ["VALUE"]), "REVISION", "VERSION"], rows)


LEAST_VALUE = 20
"""How many columns of a terminal a long key leaves to a value."""


def _cut(data: bytes, room: int) -> str:
    """Return printable text of at most `room` characters; if it is cut, it ends with the number of bytes."""
    text = printable(data[: room + 1])
    if len(data) <= room and len(text) <= room:
        return text
    end = f"... {len(data):,} bytes"
    return text[: room - len(end)].rstrip("\\") + end


def json_change(change: Change, previous: bool = False) -> dict[str, object]:
    """Return a change of a key as JSON data. The value of a deleted key is null. `previous`: with the value before."""
    fields: dict[str, object] = {
        "revision": change.revision,
        "key": json_bytes(change.key),
        "value": None if change.value is None else json_bytes(change.value),
        "create_revision": change.create_revision,
        "version": change.version,
    }
    if previous:
        fields["previous"] = None if change.previous is None else json_bytes(change.previous.value)
    return fields


def print_change(change: Change, previous: bool = False) -> None:
    """Print REVISION, `set` or `deleted`, KEY and VALUE: in columns on a terminal, otherwise raw with tabs between.
    `previous`: then the value before, if there was one."""
    what = "deleted" if change.value is None else "set"
    values = [] if change.value is None else [change.value]
    if previous and change.previous is not None:
        values = [change.value or b"", change.previous.value]
    if sys.stdout.isatty():
        room = shutil.get_terminal_size().columns - len("revision  deleted") - 2 * (1 + len(values))
        key = _cut(change.key, room - LEAST_VALUE * len(values))
        cells = [_cut(value, (room - len(key)) // len(values)) for value in values]
        click.echo("  ".join((f"{change.revision:>8}", f"{what:7}", key, *cells)).rstrip())
    else:
        click.echo(b"\t".join((b"%d" % change.revision, what.encode(), change.key, *values)))


def shown(value: object) -> str:
    """Return the text of a cell; `-` if the value is unknown."""
    return "-" if value is None or value == "" else str(value)
