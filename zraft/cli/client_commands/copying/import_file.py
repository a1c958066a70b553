"""Reads the input of `zraft-cli import`: zraft's own records, and the exports of etcd and Consul."""

import json
import re
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import IO, Any

from zraft.cli.client_commands.copying.import_formats import (
    DECODERS,
    ImportRecord,
    check_is_native,
    format_of,
    is_etcd_response,
    kvs_in,
    revision_in,
)
from zraft.cli.client_commands.keys.json_input import InputError, input_errors_in, invalid_input, parse, quoted
from zraft.cli.shared.files import encoding_problem
from zraft.cli.shared.program import ExitStatus, Failure
from zraft.errors import InvalidRequest
from zraft.protocol.key_layout import name_of
from zraft.system.reading import read_at_most
lazy from zraft.client.requests import checked_key, checked_value

MAX_DOCUMENT_CHARACTERS = 256 * 1024 * 1024
"""The limit of one line, list or object, which is parsed in memory. A file may have any number of lines."""
FORMATS = "; expected one record per line, as from export or `jq -c`, or `etcdctl get -w json` or `consul kv export`"
_RECORD_FIELD = re.compile(r'"(key|value)"\s*:', re.IGNORECASE)
_HOW_TO_SHRINK = "write one record per line, or export one prefix at a time"
_parse = partial(parse, max_digits=20)  # etcd's cluster IDs and Consul's flags are unsigned 64-bit integers


class ImportFile:
    """A file of keys. `checked_records` validates all of it without keeping the keys, and `records` reads it again."""

    def __init__(
        self, path: Path, source: str, format_name: str | None, allow_empty_values: bool, skip_leased: bool
    ) -> None:
        self._path = path
        self._source = source
        self._format = format_name
        self._allow_empty_values = allow_empty_values
        self._skip_leased = skip_leased
        self.is_from_etcd = format_name == "etcd"
        """After `checked_records`, whether the file has etcd's format, even if it has no keys."""
        self.etcd_revision = 0
        """After `checked_records`, the highest revision in the headers of an etcd export; otherwise 0."""

    def checked_records(self) -> Iterator[ImportRecord]:
        """Yield each record. Raises Failure for invalid or ambiguous input, which may show only after the last one."""
        namespaces: set[str] = set()
        need_values: set[str] = set()
        have_values: set[str] = set()
        with input_errors_in(self._source, _HOW_TO_SHRINK):
            for format_name, response, location, data in self._records():
                try:
                    if format_name == "zraft" and self._format is None:
                        check_is_native(data)
                    record = DECODERS[format_name](data)
                    checked_key(record.key)
                    checked_value(record.value)
                except (InputError, InvalidRequest) as error:
                    raise invalid_input(f"{self._source}: {location}", error) from error
                namespaces.add(record.namespace)
                if len(namespaces) > 1:
                    advice = "import one at a time, and give their keys different prefixes"
                    raise InputError(location, f"this is from a second Consul namespace or partition; {advice}")
                if record.value:
                    have_values.add(response)
                elif self.is_from_etcd and not self._is_omitted(record):
                    need_values.add(response)
                yield record
            # etcd omits empty values, so the output of --keys-only looks like data, and would erase existing values.
            if need_values - have_values and not self._allow_empty_values:
                remedy = "export again without --keys-only, or pass --allow-empty-values if all values are empty"
                raise InputError("", f"the etcd export has no values; {remedy}")

    def records(self) -> Iterator[ImportRecord]:
        with input_errors_in(self._source, _HOW_TO_SHRINK):
            for format_name, _, _, data in self._records():
                yield DECODERS[format_name](data)

    def _is_omitted(self, record: ImportRecord) -> bool:
        return bool(record.lease) and (self._skip_leased or name_of(record.key, record.lease) is not None)

    def _records(self) -> Iterator[tuple[str, str, str, Any]]:
        """Yield each record's format, the location of its etcd response if any, its own location, and its data.

        The first entry determines the format of the whole file.
        """
        format_name = self._format
        try:
            for location, data in _entries(self._path, self._source):
                format_name = format_name or format_of(data)
                if not is_etcd_response(data):
                    yield format_name, "", location, data
                    continue
                if format_name != "etcd":
                    raise InputError(location, "this is an etcd export; import it separately, with --format etcd")
                self.is_from_etcd = True
                self.etcd_revision = max(self.etcd_revision, revision_in(data))
                for index, kv in enumerate(kvs_in(data, location)):
                    yield "etcd", location, f"{location}: kvs[{index}]", kv
        except UnicodeDecodeError as error:
            with open(self._path, "rb") as file:
                problem = encoding_problem(file)
            remedy = "save the file as JSON in UTF-8, or read a zraft backup with `zraft-cli export --backup`"
            raise Failure(f"{self._source}: {problem}; {remedy}", ExitStatus.USAGE) from error


def _open_text(path: Path) -> IO[str]:
    with open(path, "rb") as file:
        encoding = json.detect_encoding(file.read(4))
    return open(path, encoding=encoding)


def _lines(file: IO[str]) -> Iterator[str]:
    return map(_within_limit, iter(partial(file.readline, MAX_DOCUMENT_CHARACTERS + 1), ""))


def _rest(file: IO[str]) -> str:
    return _within_limit(read_at_most(file, MAX_DOCUMENT_CHARACTERS + 1))


def _within_limit(text: str) -> str:
    if len(text) > MAX_DOCUMENT_CHARACTERS:
        limit = f"{MAX_DOCUMENT_CHARACTERS >> 20} MiB"
        raise InputError("", f"a line, list or object is larger than {limit}; {_HOW_TO_SHRINK}")
    return text


def _entries(path: Path, source: str) -> Iterator[tuple[str, Any]]:
    """Yield the location and data of each line, list item, etcd response, or field of a plain object."""
    with _open_text(path) as file:
        if (fields := _single_object(file, source)) is not None:
            if is_etcd_response(fields):
                yield "line 1", fields
            else:
                yield from ((f"field {quoted(key)}", {"key": key, "value": value}) for key, value in fields.items())
            return
        file.seek(0)
        for number, line in enumerate(_lines(file), 1):
            if line.lstrip().startswith("["):
                items = _parse(line + _rest(file), source, number)
                yield from ((f"item {location}", item) for location, item in enumerate(items, 1))
            elif text := line.rstrip():
                yield f"line {number}", _parse(text, source, number, FORMATS)


def _single_object(file: IO[str], source: str) -> dict[str, Any] | None:
    """Return the file's contents if they are a single object that cannot be a record, even a misspelled one."""
    first = next((line for line in _lines(file) if line.strip()), "")
    if not first.lstrip().startswith("{") or _RECORD_FIELD.search(first):
        return None  # decided by the first line, so that a large export is never loaded whole
    file.seek(0)
    text = _rest(file)
    with suppress(ValueError, RecursionError):  # `parse` reports these with their location
        fields, end = json.JSONDecoder().raw_decode(text.strip())
        is_first_of_several = text.strip()[end:].lstrip().startswith(("{", "["))
        if is_first_of_several or any(name.lower() in ("key", "value") for name in fields):
            return None
    return dict(_parse(text, source))
