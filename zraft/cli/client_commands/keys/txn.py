"""zraft-cli txn: a transaction from JSON."""

import operator
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import islice
from pathlib import Path
from typing import Any

import click

from zraft import txn
from zraft.cli.client_commands.keys.expiry import Expiry, leases_of
from zraft.cli.client_commands.keys.json_input import (
    InputError,
    check_fields,
    checked_at,
    input_errors_in,
    parse,
    to_bytes,
    to_integer,
    type_of,
)
from zraft.cli.client_commands.keys.key_values import Holder, fence_option, stale_option, suggesting_stale
from zraft.cli.shared import output
from zraft.cli.shared.files import FILE, name_of, read_text
from zraft.cli.shared.program import ExitStatus, parse_duration
from zraft.cli.shared.session import CliSession, SessionCommand, given
from zraft.protocol.limits import MAX_LIST, MAX_OPERATIONS
from zraft.protocol.query_schema import is_read_only
lazy from zraft.client.values import KeyValue

MAX_FILE_BYTES = 32 * 1024 * 1024
"""Ten times the largest request, which leaves room for JSON's escapes."""
MAX_TOKENS = 64 * MAX_OPERATIONS
"""No valid transaction has this many. Their number, not the file's size, decides how much memory parsing takes."""
_TOKEN = re.compile(r'"(?:[^"\\]++|\\.)*+"?|[],}]')  # a string, a comma, or the end of a list or object
ATTRIBUTES = ("value", "version", "create_revision", "mod_revision", "lease", "count")
OPERATORS: dict[str, Callable[[Any, Any], Any]] = {
    "==": operator.eq,
    "!=": operator.ne,
    "<": operator.lt,
    "<=": operator.le,
    ">": operator.gt,
    ">=": operator.ge,
}
HINTS = {"set": 'did you mean "put"?'}
"""Hints for unknown fields whose closest match would be misleading."""


@click.command("txn", cls=SessionCommand, short_help="Run an atomic transaction.")
@fence_option
@stale_option
@click.argument("file", type=FILE, default="-")
@click.pass_obj
def txn_command(session: CliSession, fence: Holder | None, stale: bool, file: Path) -> None:
    """Run an atomic transaction: `then` if all comparisons hold, else `otherwise`. Reads JSON from FILE or stdin.

    \b
    {
      "compare": [{"key": "stock/42", "value": "1"}, {"key": "order/7", "version": 0}],
      "then": [{"put": "order/7", "value": "alice"}, {"delete": "stock/42"}],
      "otherwise": [{"get": "stock/42"}]
    }

    A comparison names a "key" or a "prefix" and tests its value, version (0 if absent), create_revision, mod_revision,
    lease or count. Give the expected value, or an operator (==, !=, <, >) as in {">": 7}. Numbers also take <=
    and >=.

    Operations: {"put": KEY, "value": VALUE}, {"delete": KEY}, {"delete_prefix": PREFIX}, {"get": KEY},
    {"range": PREFIX, "limit": 10}, {"increment": KEY, "by": 1}, and {"txn": {...}} for a nested transaction. A put
    also takes "lease": ID, or "ttl" in seconds or as in "5m". --stale needs a transaction that only reads.

    Exit status: 0 all comparisons held; 1 a comparison failed and `otherwise` ran.
    """
    with input_errors_in(name_of(file), "split the transaction"):
        source, text = read_text(file, MAX_FILE_BYTES)
        if any(islice(_TOKEN.finditer(text), MAX_TOKENS, None)):
            raise InputError("too large", f"the limit is {MAX_OPERATIONS:,} operations in all; split the transaction")
        compare, then, otherwise = _transaction(parse(text, source), "")
        only_reads = fence is None and all(is_read_only(each.fields) for each in (*then, *otherwise))
    if stale and not only_reads:
        raise click.UsageError("--stale needs a transaction that only reads, and no --fence")
    with session.connect() as client, suggesting_stale(only_reads and not stale):
        result = client.txn(compare, then, otherwise, **given(fence=fence, stale=stale or None))
        leases = leases_of(client, _entries_in(result), session.timeout) if session.as_json and not stale else {}
    if session.as_json:
        output.print_json(_as_json(result, leases))
    else:
        message = "done" if result.succeeded else "a comparison failed, so `otherwise` ran"
        click.echo(f"{message}, revision {result.revision}", err=not result.succeeded)
        for found in result.results:
            _print(found)
    click.get_current_context().exit(ExitStatus.DONE if result.succeeded else ExitStatus.FAILED)


# --- from JSON

Parts = tuple[list[txn.Comparison], list[txn.Operation], list[txn.Operation]]


def _transaction(data: object, location: str) -> Parts:
    fields = check_fields(data, location, ("compare", "then", "otherwise"))
    inner = f"{location}." if location else ""
    compare = [
        comparison
        for number, each in enumerate(_items(fields, "compare", inner))
        for comparison in _comparisons(each, f"{inner}compare[{number}]")
    ]
    then, otherwise = (
        [_operation(each, f"{inner}{name}[{number}]") for number, each in enumerate(_items(fields, name, inner))]
        for name in ("then", "otherwise")
    )
    return compare, then, otherwise


def _items(fields: dict[str, Any], name: str, inner: str) -> list[Any]:
    items = fields.get(name, [])
    if not isinstance(items, list):
        raise InputError(f"{inner}{name}", f"expected a list, got {type_of(items)}")
    if len(items) > MAX_LIST:  # the client checks this too, but cannot name the list
        advice = 'split the transaction, or group them in {"txn": ...}'
        raise InputError(f"{inner}{name}", f"expected at most {MAX_LIST} items, got {len(items):,}; {advice}")
    return items


def _comparisons(data: object, location: str) -> list[txn.Comparison]:
    fields = check_fields(data, location, ("key", "prefix", *ATTRIBUTES))
    _one_of(fields, location, ("key", "prefix"))
    if "key" in fields:
        keys = txn.key(to_bytes(fields["key"], f"{location}.key"))
    else:
        keys = txn.prefix(to_bytes(fields["prefix"], f"{location}.prefix"))
    names = [name for name in fields if name in ATTRIBUTES]
    if not names:
        raise InputError(location, f"nothing to compare: add one of {', '.join(ATTRIBUTES)}")
    found = []
    for name in names:
        wanted, at = fields[name], f"{location}.{name}"
        if not isinstance(wanted, dict) or set(wanted) == {"base64"}:
            wanted = {"==": wanted}
        if not wanted:
            raise InputError(at, f"nothing to compare: add one of {', '.join(OPERATORS)}")
        for sign, operand in check_fields(wanted, at, tuple(OPERATORS)).items():
            if name == "value" and sign in ("<=", ">="):
                raise InputError(at, f"a value cannot be compared with {sign}: use ==, !=, < or >")
            value = to_bytes(operand, at) if name == "value" else to_integer(operand, at)
            with checked_at(at):
                found.append(OPERATORS[sign](getattr(keys, name), value))
    return found


def _put(fields: dict[str, Any], key: bytes, location: str) -> txn.Operation:
    if "value" not in fields:
        raise InputError(location, 'the field "value" is missing')
    value = to_bytes(fields["value"], f"{location}.value")
    ttl = _seconds(fields["ttl"], f"{location}.ttl") if "ttl" in fields else None
    return txn.put(key, value, lease=to_integer(fields.get("lease", 0), f"{location}.lease"), ttl=ttl)


def _seconds(value: object, location: str) -> float:
    if isinstance(value, int | float) and not isinstance(value, bool):
        return value
    try:
        return parse_duration(str(value))
    except ValueError:
        expected = 'a number of seconds, or a duration such as "5m"'
        raise InputError(location, f"expected {expected}") from None


def _range(fields: dict[str, Any], prefix: bytes, location: str) -> txn.Operation:
    limit = to_integer(fields["limit"], f"{location}.limit") if "limit" in fields else None
    return txn.range(prefix, limit=limit)


class _Sum(int):
    """The result of an increment. A plain integer is the result of a delete."""


def _increment(fields: dict[str, Any], key: bytes, location: str) -> txn.Operation:
    operation = txn.increment(key, to_integer(fields.get("by", 1), f"{location}.by"))
    return operation._replace(convert=lambda result, revision: _Sum(operation.convert(result, revision)))


OPERATIONS: dict[str, tuple[tuple[str, ...], Callable[[dict[str, Any], bytes, str], txn.Operation]]] = {
    "put": (("value", "lease", "ttl"), _put),
    "delete": ((), lambda fields, key, location: txn.delete(key)),
    "delete_prefix": ((), lambda fields, prefix, location: txn.delete(txn.prefix(prefix))),
    "get": ((), lambda fields, key, location: txn.get(key)),
    "range": (("limit",), _range),
    "increment": (("by",), _increment),
}
"""Maps each operation to its additional fields and the function that builds it."""


def _operation(data: object, location: str) -> txn.Operation:
    names = (*OPERATIONS, "txn")
    extra = tuple({field for fields, _ in OPERATIONS.values() for field in fields})
    fields = check_fields(data, location, (*names, *sorted(extra)), HINTS)
    name = _one_of(fields, location, names)
    if name == "txn":
        if "ttl" in fields:
            raise InputError(location, '"ttl" belongs to a put, not to a txn')
        check_fields(fields, location, (name,))
        return txn.txn(*_transaction(fields["txn"], f"{location}.txn"))
    others, make = OPERATIONS[name]
    check_fields(fields, location, (name, *others))
    with checked_at(location):
        return make(fields, to_bytes(fields[name], f"{location}.{name}"), location)


def _one_of(fields: dict[str, Any], location: str, names: Sequence[str]) -> str:
    found = [name for name in names if name in fields]
    if len(found) != 1:
        raise InputError(location, f"expected one of {', '.join(names)}, got {' and '.join(found) or 'none'}")
    return found[0]


# --- results


def _entries_in(result: Any) -> Iterator[KeyValue]:
    if isinstance(result, txn.TxnResult):
        for each in result.results:
            yield from _entries_in(each)
    elif isinstance(result, list):
        yield from result


def _as_json(result: Any, leases: Mapping[int, Expiry]) -> Any:
    if isinstance(result, txn.TxnResult):
        results = [_as_json(each, leases) for each in result.results]
        return {"succeeded": result.succeeded, "revision": result.revision, "results": results}
    if isinstance(result, list):
        return [output.json_entry(entry, leases=leases) for entry in result]
    return output.json_bytes(result) if isinstance(result, bytes) else result


def _print(result: Any) -> None:
    """Print what an operation has read, deleted or incremented; a put has no result."""
    if isinstance(result, txn.TxnResult):
        for each in result.results:
            _print(each)
    elif isinstance(result, list):
        output.print_entries(result)
    elif isinstance(result, _Sum):
        click.echo(result)
    elif isinstance(result, int):
        click.echo(f"deleted {result}")
    elif result is not None:
        output.print_value(result)
