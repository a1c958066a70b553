"""A client logs each outage once, and its end."""

import logging
from math import inf

import pytest

from tests.unit.client.scripted_cluster import NOT_LEADER, A, B, C, Script, ok
from tests.wording import mentions
from zraft.client import requests
from zraft.protocol.kinds import RequestKind


@pytest.fixture(autouse=True)
def log_everything(caplog):
    caplog.set_level(logging.DEBUG, "zraft.client")


@pytest.mark.slow
@pytest.mark.parametrize("request_", [requests.get_value(b"k"), requests.watch(0, b"k", None)], ids=["get", "watch"])
def test_a_lost_and_a_regained_connection_are_logged_once(caplog, request_):
    script = Script().with_session()
    script.down = {A, B, C}
    script.submit(request_, inf)
    script.sent(after=20.0)
    (lost,) = caplog.records
    assert lost.levelname == "WARNING" and mentions(lost.message, "lost ... connection ... tcp://")
    script.down = set()
    script.response(script.next_attempt(), body=ok(None, 1))
    _, regained = caplog.records
    assert regained.levelname == "INFO" and regained.message.startswith("regained the connection")


def test_the_first_connection_and_a_redirect_are_not_logged(caplog):
    script = Script().with_session()
    outcome = script.get()
    script.response(script.next_attempt(), NOT_LEADER, B.encode())
    script.response(script.next_attempt(), body=ok(None, 1))
    assert outcome.times == 1 and caplog.records == []


@pytest.mark.slow
def test_a_cluster_that_was_never_reached_is_logged_once(caplog):
    script = Script()
    script.down = {A, B, C}
    for _ in range(3):  # as a waiting lock retries
        script.get()
        script.sent(after=6.0)
    (warning,) = caplog.records
    assert warning.levelname == "WARNING" and mentions(warning.message, f"cannot connect ... {A}, {B}, {C}")
    script.down = set()
    script.get()
    script.response(script.next_attempt(), body=ok(None, 1))
    _, connected = caplog.records
    assert connected.levelname == "INFO" and connected.message.startswith("connected to the cluster")


def test_a_cluster_that_starts_just_after_its_client_is_not_logged(caplog):
    script = Script()
    script.down = {A, B, C}
    outcome = script.get(timeout=inf)
    script.sent(after=3.0)
    script.down = set()
    script.response(script.next_attempt(), body=ok(None, 1))
    assert outcome.times == 1 and caplog.records == []


@pytest.mark.slow
def test_a_client_that_needs_no_leader_logs_nothing(caplog):
    script = Script()
    script.down = {A, B, C}
    stale = script.submit(requests.get_value(b"k")._replace(kind=RequestKind.READ_HERE), 10.0)
    pinned = script.submit(requests.get_value(b"k"), 10.0, endpoint=A)
    script.sent(after=20.0)
    assert stale.error and pinned.error and caplog.records == []


def test_a_timeout_after_the_first_connection_is_not_logged(caplog):
    script = Script().with_session()
    outcome = script.get(timeout=0.01)
    script.sent(after=0.02)
    assert outcome.error and caplog.records == []
