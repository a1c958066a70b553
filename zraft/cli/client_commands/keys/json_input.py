"""Parses and validates JSON input for zraft-cli. Errors include their location.

A value may be a secret, and errors end up in build logs. So they quote only keys and the names of fields.
"""

import base64
import difflib
import json
from collections import Counter
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager
from functools import cache, partial
from typing import Any

from zraft.cli.shared.program import ExitStatus, Failure
from zraft.errors import InvalidRequest

MAX_DIGITS = 19
"""The number of decimal digits in the largest signed 64-bit integer."""
_TYPE_NAMES = {dict: "an object", list: "a list", str: "a string", int: "a number", float: "a number"}


class InputError(ValueError):
    """Invalid input at a location such as ``then[1].value``."""

    def __init__(self, location: str, message: str) -> None:
        super().__init__(f"{location}: {message}" if location else message)


def parse(text: str, source: str, line: int = 1, advice: str = "", max_digits: int = MAX_DIGITS) -> Any:
    """Parse JSON that starts at `line` of `source`. Raises Failure for a duplicate field or a syntax error.

    `advice` ends the message of a syntax error. An integer with more than `max_digits` digits becomes a float.
    """
    if not text or text.isspace():
        raise Failure(f"{source} is empty", ExitStatus.USAGE)
    try:
        return _decoder(max_digits).decode(text)
    except InputError as error:
        raise invalid_input(source, error) from error
    except json.JSONDecodeError as error:
        where = f"line {line + error.lineno - 1}, column {error.colno}"
        problem = error.msg.removesuffix(" at").removesuffix(" starting") + _found_at(text, error.pos)
        raise Failure(f"{source}: {where}: not JSON: {problem}{advice}", ExitStatus.USAGE) from error


def _found_at(text: str, position: int) -> str:
    """Name the symbol at `position`, escaped to show curly quotes and non-breaking spaces."""
    if position >= len(text):
        return " at the end"
    return "" if text[position].isalnum() else f" at {text[position]!a}"


@cache  # `json.loads` would build one for each line of an import, which takes longer than parsing the line
def _decoder(max_digits: int) -> json.JSONDecoder:
    return json.JSONDecoder(object_pairs_hook=_reject_duplicates, parse_int=partial(_integer, max_digits))


def invalid_input(source: str, error: InputError | InvalidRequest) -> Failure:
    return Failure(f"{source}: {error}", ExitStatus.USAGE)


@contextmanager
def input_errors_in(source: str, how_to_shrink: str) -> Iterator[None]:
    """Turn an InputError, too deep a recursion or a lack of memory into a Failure that names `source`."""
    try:
        yield
    except InputError as error:
        raise invalid_input(source, error) from error
    except RecursionError:
        raise Failure(f"{source}: too deeply nested", ExitStatus.USAGE) from None
    except MemoryError:
        raise Failure(f"{source}: not enough memory to parse it; {how_to_shrink}", ExitStatus.USAGE) from None


@contextmanager
def checked_at(location: str) -> Iterator[None]:
    """Turn the client's rejection of an argument into an InputError at this location."""
    try:
        yield
    except InvalidRequest as error:
        raise InputError(location, str(error)) from error


def _integer(max_digits: int, digits: str) -> int | float:
    """Leave the rejection of a huge integer to `to_integer`, which knows its location."""
    return float(digits) if len(digits.lstrip("-")) > max_digits else int(digits)


def _reject_duplicates(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    fields = dict(pairs)
    if len(fields) < len(pairs):
        counts = Counter(name for name, _ in pairs)
        twice = next(name for name, count in counts.items() if count > 1)
        raise InputError("", f"{quoted(twice)} is given twice in one object")
    return fields


def quoted(name: str) -> str:
    """Format a key or the name of a field as abbreviated JSON for an error message."""
    text = json.dumps(name, ensure_ascii=False)
    return text if len(text) <= 40 else f"{text[:37]}..."


def type_of(value: object) -> str:
    """Describe a parsed value for an error message, without its contents."""
    return _TYPE_NAMES.get(type(value), "null" if value is None else "a boolean")


def check_fields(
    fields: object, location: str, known: Collection[str], hints: Mapping[str, str] | None = None
) -> dict[str, Any]:
    """Return `fields` if it is an object with only known fields, or raise InputError.

    `hints` overrides the suggestion for specific unknown fields.
    """
    if not isinstance(fields, dict):
        raise InputError(location, f"expected an object, got {type_of(fields)}")
    for name in fields:
        if name not in known:
            near = difflib.get_close_matches(name, known, n=1)
            hint = f"did you mean {quoted(near[0])}? " if near else ""
            if hints and name in hints:
                hint = f"{hints[name]} "
            raise InputError(location, f"unknown field {quoted(name)}; {hint}expected: {', '.join(known)}")
    return fields


def to_bytes(value: object, location: str) -> bytes:
    """Convert a string or ``{"base64": "..."}`` to bytes. Raises InputError for anything else."""
    if isinstance(value, str):
        try:
            return value.encode()
        except UnicodeEncodeError as error:
            raise InputError(location, 'unpaired surrogate; write binary data as {"base64": "..."}') from error
    if isinstance(value, dict) and set(value) == {"base64"}:
        try:
            return base64.b64decode(value["base64"], validate=True)
        except (TypeError, ValueError) as error:
            raise InputError(location, f"not base64: {error}") from error
    hint = "; put it in quotes" if isinstance(value, int | float) else ""
    raise InputError(location, f'expected a string or {{"base64": "..."}}, got {type_of(value)}{hint}')


def to_integer(value: object, location: str) -> int:
    if isinstance(value, float):
        raise InputError(location, f"expected an integer of at most {MAX_DIGITS} digits, with no fraction or exponent")
    if isinstance(value, bool) or not isinstance(value, int):
        raise InputError(location, f"expected an integer, got {type_of(value)}")
    return value
