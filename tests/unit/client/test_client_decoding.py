"""Values as text and as JSON."""

from types import SimpleNamespace

import pytest

import zraft
from tests.wording import facts
from zraft import Change, DecodeError, KeyValue
from zraft.recipes import Mirror
from zraft.txn import key

pytestmark = pytest.mark.slow

DOCUMENT = {"name": "Zoë", "sizes": [1, 2.5, None]}


def test_json_and_text_can_be_read_wherever_values_appear(client):
    watch = client.watch("k")
    revision = client.set_json("k", DOCUMENT, ttl=60)
    text, entry, change = '{"name":"Zoë","sizes":[1,2.5,null]}', client.get_entry("k"), watch.next(10)
    with Mirror(client, "") as mirror:
        assert client.get_json("k") == entry.json() == change.json() == mirror.get_json("k") == DOCUMENT
        assert client.get_text("k") == entry.text == change.text == mirror.get_text("k") == text
        assert (mirror.get_json("absent", 7), mirror.get_text("absent")) == (7, None)
        assert mirror.get_text("absent", default="none") == "none"
    assert entry.lease
    client.delete("k")
    deletion = watch.next(10)
    assert (deletion.text, deletion.json()) == (None, None)
    assert (client.get_json("k", revision=revision), client.get_text("k", revision=revision)) == (DOCUMENT, text)


def test_missing_keys_differ_from_null_and_empty_text(client):
    client.set_many({"null": "null", "empty": ""})
    assert (client.get_json("absent"), client.get_json("absent", 7), client.get_json("null", 7)) == (None, 7, None)
    assert (client.get_text("absent"), client.get_text("empty")) == (None, "")


def test_set_json_is_fenced(client):
    with pytest.raises(zraft.LockLost):
        client.set_json("k", 1, fence=SimpleNamespace(held=key("lock").version == 1))


async def test_transactions_and_the_async_client(node, client):
    def append(t):
        t.set_json("k", [*t.get_json("k", []), 1])
        return t.get_text("k")

    async def append_async(t):
        t.set_json("k", [*await t.get_json("k"), await t.get_json("absent", 2)])
        return await t.get_text("k")

    assert client.transact(append) == "[1]"
    async with zraft.AsyncClient([node.endpoint]) as other:
        assert await other.transact(append_async) == "[1,2]"
        await other.set_json("k", "a")
        assert (await other.get_json("k"), await other.get_text("k")) == ("a", '"a"')


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_json_may_be_saved_by_an_editor(encoding):
    assert KeyValue(b"k", '{"a": 1}\r\n'.encode(encoding), 1, 1, 1).json() == {"a": 1}


@pytest.mark.parametrize(
    ("value", "cause"),
    [(b"{secret", "line 1 column 2"), (b"", "empty"), (b'"secret\xff"', "utf-8"), (b"[" * 10**6, "")],
    ids=["syntax", "empty", "binary", "deep"],
)
def test_invalid_json_names_the_key_but_not_the_value(client, value, cause):
    client.set("config/db", value)
    entry, change = client.get_entry("config/db"), Change(b"config/db", value, 1, 1, 1)
    for decode in (lambda: client.get_json("config/db"), entry.json, change.json):
        with pytest.raises(DecodeError, match=f"'config/db'.*JSON.*{cause}") as raised:
            decode()
        assert isinstance(raised.value, ValueError) and "secret" not in str(raised.value)


def test_invalid_text_names_the_key(client):
    client.set(b"k\xff", b"ab\xff")
    for decode in (lambda: client.get_text(b"k\xff"), lambda: client.get_entry(b"k\xff").text):
        with pytest.raises(DecodeError, match=facts("'k ... xff' ... UTF-8 ... 2")):
            decode()


@pytest.mark.parametrize(
    ("value", "error"),
    [({1}, TypeError), (b"", TypeError), (float("nan"), zraft.InvalidRequest), ("\udc80", zraft.InvalidRequest)],
    ids=["set", "bytes", "nan", "surrogate"],
)
def test_what_json_cannot_hold_is_not_sent(node, client, value, error):
    with pytest.raises(error, match=facts("set_json: ... 'k' ... JSON")):
        client.set_json("k", [value])
    assert node.items == []


@pytest.mark.parametrize(("name", "expected"), [("absent", "default"), ("empty", "")])
async def test_get_text_returns_the_default_only_for_a_missing_key(node, client, name, expected):
    async def read(reader):
        return await reader.get_text(name, default="default")

    client.set("empty", "")
    assert client.get_text(name, "default") == client.transact(lambda t: t.get_text(name, "default")) == expected
    async with zraft.AsyncClient([node.endpoint], 30) as other:
        assert await read(other) == await other.transact(read) == expected


@pytest.mark.parametrize(
    ("name", "value", "suggests"), [("k", {}, True), ("k", 5, True), ("k", None, False), (5, "v", False)]
)
def test_a_json_value_for_set_suggests_set_json(client, name, value, suggests):
    with pytest.raises(TypeError, match="must be bytes or str") as raised:
        client.set(name, value)
    assert ("set_json" in str(raised.value)) == suggests
