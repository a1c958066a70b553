"""Error messages are safe to print on a terminal."""

import pytest

from tests.unit.client.scripted_cluster import A, Script
from zraft import Client, ZraftError
from zraft.client import requests
from zraft.client.core.routing.connection_log import ConnectionLog
from zraft.protocol.wire.clients import ResponseStatus

TEXT = "é\x1b[2J\x9b\r\u202e"
ESCAPED = r"é\x1b[2J\x9b\r\u202e"


@pytest.mark.parametrize(
    "call",
    [
        lambda: Client(TEXT),
        lambda: Client(credentials=TEXT),
        lambda: requests.add_member(TEXT, "", "", False),
        lambda: requests.check_new_member(TEXT, A, None),
    ],
)
def test_control_characters_in_arguments_are_escaped(call):
    with pytest.raises(ZraftError) as caught:
        call()
    assert ESCAPED in str(caught.value)


def test_control_characters_in_a_rejection_are_escaped():
    script = Script()
    outcome = script.get()
    script.response(script.next_attempt(), ResponseStatus.INVALID, TEXT.encode())
    assert str(outcome.error) == f"get: {ESCAPED}"


def test_control_characters_in_the_connection_log_are_escaped(caplog):
    log = ConnectionLog()
    log.on_leader_found(A, 0.0)
    log.on_search_failed(TEXT, 1.0)
    assert ESCAPED in caplog.messages[0]
