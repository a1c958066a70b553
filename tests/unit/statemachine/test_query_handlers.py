"""How queries reach their handlers."""

from zraft.protocol import query_schema
from zraft.protocol.codec import ResultCode, decode_result, encode_query
from zraft.statemachine.machine import StateMachine


def test_a_query_with_a_parser_but_no_handler_is_rejected(monkeypatch):
    monkeypatch.setitem(query_schema._PARSERS, 99, query_schema._PARSERS[query_schema.Query.LEASES])
    code, message, *_ = decode_result(StateMachine().query(encode_query(99, None, 10)))
    assert code == ResultCode.BAD_COMMAND
    assert "99 has no handler" in message
