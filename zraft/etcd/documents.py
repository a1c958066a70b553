"""The JSON format of etcd's HTTP gateway: the protobuf JSON mapping with the original field names."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from typing import Any, TypeVar

from google.protobuf.json_format import MessageToDict, ParseDict
from google.protobuf.message import Message

from zraft.etcd import rounding
from zraft.etcd.errors import HTTP_STATUS, EtcdError, invalid

_BASE64 = re.compile(r"[A-Za-z0-9+/_-]*={0,2}")

SomeMessage = TypeVar("SomeMessage", bound=Message)


def read_all(text: str, schema: type[SomeMessage]) -> Iterator[SomeMessage]:
    """Parse the consecutive messages in a body; an empty body yields one empty message. Raises `EtcdError`."""
    position = _skip_space(text, 0)
    while True:
        fields: Any = {}
        if text:
            try:
                fields, position = _DECODER.raw_decode(text, position)
            except (ValueError, RecursionError) as error:
                raise invalid(f"invalid JSON: {error}") from None
        if not isinstance(fields, dict):
            raise invalid(f"expected a JSON object, not {json.dumps(fields)[:60]}")
        message = schema()
        _check_values(fields, message.DESCRIPTOR)
        try:
            ParseDict(fields, message, ignore_unknown_fields=True)
        except Exception as error:  # ParseDict does not wrap all underlying exceptions
            raise invalid(" ".join(str(error).split())) from None
        yield message
        position = _skip_space(text, position)
        if position >= len(text):
            return


def _check_values(fields: dict[str, Any], schema: Any) -> None:
    """Reject or correct, at any depth, the values that protobuf would silently misread. `schema` is the descriptor."""
    for name, value in fields.items():
        field = schema.fields_by_name.get(name) or schema.fields_by_camelcase_name.get(name)
        if field is None:
            continue
        if field.type == field.TYPE_INT64:
            fields[name] = rounding.checked(field.name, value)
        for part in value if isinstance(value, list) else [value]:
            if field.type == field.TYPE_BYTES and isinstance(part, str) and not _BASE64.fullmatch(part):
                raise invalid(f"keys and values must be base64, not {part[:60]!r}")
            if field.type == field.TYPE_MESSAGE and isinstance(part, dict):
                _check_values(part, field.message_type)


def _skip_space(text: str, position: int) -> int:
    while position < len(text) and text[position] in " \t\r\n":
        position += 1
    return position


def _reject_duplicates(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    fields = dict(pairs)
    if len(fields) < len(pairs):
        raise ValueError("a field occurs twice")
    return fields


_DECODER = json.JSONDecoder(object_pairs_hook=_reject_duplicates, parse_float=rounding.Literal)


def write(message: Message) -> dict[str, Any]:
    """Convert a message to a dictionary, omitting fields with default values."""
    fields: dict[str, Any] = MessageToDict(message, preserving_proto_field_name=True)
    return fields


_encode = json.JSONEncoder(separators=(",", ":")).encode


def dump(fields: dict[str, Any]) -> bytes:
    """Encode as one line of JSON. List elements are encoded separately, because the encoder holds the GIL."""
    texts = [
        f'"{name}":[{",".join(map(_encode, value))}]' if isinstance(value, list) else f'"{name}":{_encode(value)}'
        for name, value in fields.items()
    ]
    return ("{" + ",".join(texts) + "}").encode()


def error_fields(error: EtcdError) -> dict[str, Any]:
    """Return the body of an error response."""
    return {"error": error.message, "code": int(error.code), "message": error.message}


def stream_error_fields(error: EtcdError, reason: str) -> dict[str, Any]:
    """Return a stream's final error, with fields for both old and new clients. `reason` is the HTTP phrase."""
    code, status = int(error.code), HTTP_STATUS[error.code]
    fields = {"code": code, "grpc_code": code, "http_code": status, "http_status": reason, "message": error.message}
    return {"error": fields}
