"""JSON that people and programs write for zraft-cli: mistakes are told with their place."""

from __future__ import annotations

import base64
import binascii
import difflib
import json
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager
from typing import Any

from zraft.cli.shared.program import ExitStatus, Failure
from zraft.errors import InvalidRequest

MOST_DIGITS = 19
"""Of a whole number that fits into 64 bits."""


class Mistake(ValueError):
    """Something is wrong at a place like ``then[1].value``."""

    def __init__(self, place: str, words: str) -> None:
        super().__init__(f"{place}: {words}" if place else words)


def parse(text: str, source: str, line: int = 1, hint: str = "") -> Any:
    """Return the data. `source`: what to call the text; `line`: the number of its first line. Ends the program with the
    place if it is no JSON (`hint`: and with this), or names something twice."""
    if not text.strip():
        raise Failure(f"{source} is empty", ExitStatus.USAGE)
    try:
        with mistakes_in(source):
            return json.loads(text, object_pairs_hook=_without_doubles, parse_int=_integer)
    except json.JSONDecodeError as error:
        where = f"line {line + error.lineno - 1}, column {error.colno}"
        raise Failure(f"{source}: {where}: not JSON: {error.msg}{hint}", ExitStatus.USAGE) from error


@contextmanager
def mistakes_in(source: str) -> Iterator[None]:
    """End the program with one line about a Mistake in this text."""
    try:
        yield
    except Mistake as error:
        raise Failure(f"{source}: {error}", ExitStatus.USAGE) from error
    except RecursionError as error:
        raise Failure(f"{source}: too deeply nested", ExitStatus.USAGE) from error


@contextmanager
def checked_at(place: str) -> Iterator[None]:
    """Turn the client's rejection of an argument into a Mistake at this place."""
    try:
        yield
    except InvalidRequest as error:
        raise Mistake(place, str(error)) from error


def _integer(digits: str) -> int:
    if len(digits.lstrip("-")) > MOST_DIGITS:
        raise Mistake("", f"{digits[:40]} is too large")
    return int(digits)


def _without_doubles(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    fields = dict(pairs)
    if len(fields) < len(pairs):
        names = [name for name, _ in pairs]
        twice = next(name for name in names if names.count(name) > 1)
        raise Mistake("", f"{shown(twice)} is given twice in one object")
    return fields


def shown(value: object) -> str:
    """Return a value for a message: as JSON, and short."""
    text = json.dumps(value, ensure_ascii=False)
    return text if len(text) <= 40 else f"{text[:37]}..."


def check_fields(
    fields: object, place: str, known: Collection[str], hints: Mapping[str, str] | None = None
) -> dict[str, Any]:
    """Return the object if it has no unknown fields. `hints`: advice for some unknown ones. Raises Mistake."""
    if not isinstance(fields, dict):
        raise Mistake(place, f"expected an object, got {shown(fields)}")
    for name in fields:
        if name not in known:
            near = difflib.get_close_matches(name, known, n=1)
            hint = f"did you mean {shown(near[0])}? " if near else ""
            if hints and name in hints:
                hint = f"{hints[name]} "
            raise Mistake(place, f"unknown field {shown(name)}; {hint}expected: {', '.join(known)}")
    return fields


def to_bytes(value: object, place: str) -> bytes:
    """Return a key or a value from a string or, if it is no text, from ``{"base64": "..."}``. Raises Mistake."""
    if isinstance(value, str):
        try:
            return value.encode()
        except UnicodeEncodeError as error:
            raise Mistake(place, 'half a character; write bytes that are no text as {"base64": "..."}') from error
    if isinstance(value, dict) and set(value) == {"base64"}:
        try:
            return base64.b64decode(value["base64"], validate=True)
        except (binascii.Error, TypeError, ValueError) as error:
            raise Mistake(place, f"not base64: {error}") from error
    hint = f"; write {shown(str(value))}" if isinstance(value, int | float) and not isinstance(value, bool) else ""
    raise Mistake(place, f'expected a string or {{"base64": "..."}}, got {shown(value)}{hint}')


def to_integer(value: object, place: str) -> int:
    """Return a whole number. Raises Mistake."""
    if isinstance(value, bool) or not isinstance(value, int):
        raise Mistake(place, f"expected a whole number, got {shown(value)}")
    return value
