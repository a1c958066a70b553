"""What a client with or without a key is told by a cluster that does not let it in, or not let it do everything."""

import pickle

import pytest

from tests.unit.client.scripted_cluster import A, B, C, Script
from zraft import AsyncClient, Client
from zraft.auth import directory as keys
from zraft.client.credentials import KeyFile, find_key
from zraft.errors import ConfigError, InvalidRequest, OutcomeUnknown, Unavailable
from zraft.wire import ReplyStatus

WHY = b"this needs the role write; web has the role read"


@pytest.fixture
def path(tmp_path):
    keys.create(tmp_path / "keys")
    return tmp_path / "keys" / "admin.key"


@pytest.fixture(autouse=True)
def no_variable(monkeypatch):
    monkeypatch.delenv("ZRAFT_KEY", raising=False)


def test_a_refused_read_says_why():
    script = Script()
    outcome = script.get()
    script.reply(script.next_copy(), ReplyStatus.FORBIDDEN, WHY)
    assert type(outcome.error) is InvalidRequest
    assert str(outcome.error) == f"get: {WHY.decode()}"


def test_after_a_refusal_the_client_connects_anew_for_its_key_may_have_been_replaced():
    script = Script()
    script.get()
    copy = script.next_copy()
    script.get()
    later = script.next_copy()
    script.reply(copy, ReplyStatus.FORBIDDEN, WHY)
    assert copy.endpoint not in script.core.dropped_endpoints()  # an answer is under way there
    script.reply(later, ReplyStatus.FORBIDDEN, WHY)
    assert script.core.dropped_endpoints() == {A, B, C}


def test_who_may_not_open_a_session_cannot_write():
    script = Script()
    outcomes = [script.set(), script.set()]
    script.reply(script.next_copy(), ReplyStatus.FORBIDDEN, WHY)
    assert [type(outcome.error) for outcome in outcomes] == [InvalidRequest, InvalidRequest]
    assert WHY.decode() in str(outcomes[0].error)


def test_a_write_that_may_have_been_applied_before_the_key_was_removed_has_no_known_outcome():
    script = Script()
    outcome = script.set()
    (copy,) = script.open_session(script.sent())
    script.reply(copy, ReplyStatus.UNKNOWN)
    script.reply(script.next_copy(), ReplyStatus.FORBIDDEN, WHY)
    assert type(outcome.error) is OutcomeUnknown

    surely_not = script.set()
    script.reply(script.next_copy(), ReplyStatus.FORBIDDEN, WHY)
    assert type(surely_not.error) is InvalidRequest


def test_why_nobody_could_connect_is_told_at_the_deadline():
    script = Script()
    outcome, pinned = script.get(timeout=1.0), script.submit(script.get().call.request, 1.0, B)
    for _ in range(100):
        script.now += 0.02
        script.core.tick(script.now)
        for outgoing in script.core.frames_to_send(script.now):
            script.core.on_send_failed(outgoing, script.now, "does not know this key")
    assert type(outcome.error) is type(pinned.error) is Unavailable
    assert str(outcome.error) in [f"get: no answer in time; {each} does not know this key" for each in (A, B, C)]
    assert str(pinned.error) == f"get: {B} does not know this key"


def test_the_key_is_given_or_named_by_the_environment(path, monkeypatch):
    assert find_key(None) is None
    given = find_key(path).security
    monkeypatch.setenv("ZRAFT_KEY", str(path))
    assert find_key(None).security == given
    assert find_key("") is None


@pytest.mark.parametrize("kind", [Client, AsyncClient])
def test_a_client_takes_its_key_along_to_another_process(path, kind, monkeypatch):
    monkeypatch.chdir(path.parent)
    client = kind("tcp://127.0.0.1:9", 1.0, "admin.key")
    monkeypatch.chdir("/")
    again = pickle.loads(pickle.dumps(client))
    assert again._key.security == client._key.security == KeyFile(path).security
    assert path.read_text().split("secret ")[-1].split()[0] not in pickle.dumps(client).decode("latin-1")


@pytest.mark.parametrize("kind", [Client, AsyncClient])
def test_a_file_that_is_no_key_is_refused_at_once(path, kind):
    with pytest.raises(ConfigError, match="cannot read this file"):
        kind(key=path.parent / "nobody.key")
    with pytest.raises(ConfigError, match="this is the secret of the nodes"):
        kind(key=path.parent / "cluster.key")
