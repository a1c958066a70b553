"""Logins and tokens, and how they combine with client certificates."""

import asyncio
import time
from types import SimpleNamespace

import pytest

from tests.pki import Pki
from tests.unit.etcd.password_rig import DENIED, FAILED, INVALID_TOKEN, NO_USER, NOT_ENABLED, OK, PASSWORD, with_rig
from tests.unit.etcd.raw_client import WATCH, until
from tests.wording import mentions
from zraft.auth import directory
from zraft.etcd import rpc_pb2 as pb
from zraft.etcd.api import HTTP_PATHS
from zraft.etcd.auth.tokens import user_field
from zraft.etcd.errors import Code
from zraft.etcd.probes import HEALTH_METHODS

pytestmark = pytest.mark.slow

LOGIN = "auth/authenticate"
PUT = pb.PutRequest(key=b"k")
CREATE = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"k"))


def login(name="app", password=PASSWORD):
    return pb.AuthenticateRequest(name=name, password=password)


@pytest.fixture
def clock(monkeypatch):
    """The clock of tokens, which is `ahead_s` seconds fast."""
    clock = SimpleNamespace(ahead_s=0, time=lambda: time.time() + clock.ahead_s)
    monkeypatch.setattr("zraft.etcd.auth.tokens.time", clock)
    return clock


async def watching(rig, token):
    client = await rig.connect()
    stream = client.start(WATCH, CREATE, {"token": token}, end=False)
    await until(lambda: client.bodies[stream])
    return client, client.bodies[stream]


@pytest.mark.parametrize("protocol", ["grpc", "json", "websocket"])
@with_rig
async def test_every_method_requires_a_valid_token(rig, protocol, clock):
    await rig.start(token_ttl_seconds=60)
    expired = await rig.login()
    clock.ahead_s = 60
    revoked = await rig.login("other")
    directory.set_password(rig.folder, "other", "new")
    await rig.start(token_ttl_seconds=60)
    valid = await rig.login()
    user, issued, signed_ttl = expired.split(".")
    refusals = {
        "": NO_USER,
        expired: INVALID_TOKEN,
        revoked: INVALID_TOKEN,
        PASSWORD: INVALID_TOKEN,
        f"{user}.{int(issued) + 60_000}.{signed_ttl}": INVALID_TOKEN,
        expired.replace(".60_", ".0_"): INVALID_TOKEN,
        f"{valid.partition('_')[0]}.{'0' * 64}": INVALID_TOKEN,
        f"{user}.é": INVALID_TOKEN,
        valid.replace(user, user_field("other"), 1): INVALID_TOKEN,
        valid[:-1]: INVALID_TOKEN,
    }
    assert {*HTTP_PATHS.values(), *HEALTH_METHODS} == set(rig.gateway._api.methods), "the table covers every method"
    call, paths = getattr(rig, protocol), [path for path in HTTP_PATHS if path != LOGIN]
    for token, refusal in refusals.items():
        outcomes = await asyncio.gather(*(call(path, token=token) for path in paths))
        assert dict(zip(paths, outcomes, strict=True)) == dict.fromkeys(paths, refusal), token
    assert not any(store.machine.revision for store in rig.stores.values())
    assert await call("lease/keepalive", token=valid) == OK


@pytest.mark.parametrize("protocol", ["grpc", "json"])
@with_rig
async def test_wrong_logins_get_the_same_error_and_log_no_secret(rig, protocol, caplog):
    await rig.start()
    call, token = getattr(rig, protocol), await rig.login()
    wrong = [login("app", "hunter2"), login("app", ""), login("plain"), login("plain", ""), login(PASSWORD), login("")]
    for request in (*wrong, login("APP"), login("../identities/app"), login("app", token)):
        assert await call(LOGIN, request) == FAILED, request
    assert await call(LOGIN, login(), token="expired") == OK
    assert (await call(LOGIN, login("app", "x" * 20_000)))[0] == Code.RESOURCE_EXHAUSTED
    assert mentions(caplog.text, "127.0.0.1 ... wrong password ... 'app'")
    assert mentions(caplog.text, "'plain' has no password")
    assert not [secret for secret in (PASSWORD, "hunter2", token) if secret in caplog.text]


@with_rig
async def test_a_malformed_http_request_is_not_logged(rig, caplog):
    await rig.start()
    reader, writer = await asyncio.open_connection("127.0.0.1", rig.gateway.port)
    writer.write(b"POST /v3/kv/put HTTP/1.1\r\nHost: a\r\nAuthorization : secret-token\r\n\r\n")
    assert b" 400 " in await reader.readline()
    writer.close()
    assert "secret-token" not in caplog.text


@with_rig
async def test_a_token_selects_its_identity_in_each_header(rig):
    await rig.start()
    token = await rig.login()
    assert rig.document["header"]["cluster_id"] == "255"
    assert (await rig.served_as(token), await rig.served_as(await rig.login("other"))) == (["app"], ["other"])
    for value in (token, f"Bearer {token}"):
        assert await rig.grpc("kv/put", PUT, value) == await rig.grpc("kv/put", PUT, value, "authorization") == OK
        assert await rig.json("kv/put", PUT, value) == await rig.json("kv/put", PUT, value, "Grpc-Metadata-Token") == OK
    assert await rig.json("auth/status", token=token) == OK
    assert rig.document["enabled"] is True


@with_rig
async def test_logins_do_not_count_toward_the_limit_on_requests(rig, monkeypatch):
    monkeypatch.setattr("zraft.etcd.load.MAX_REQUESTS", 0)
    await rig.start()
    assert await rig.grpc(LOGIN, login()) == await rig.json(LOGIN, login()) == OK


@with_rig
async def test_health_checks_do_not_write(rig):
    """The gateway's own credentials are read-only, so the nodes would log a refusal."""
    await rig.start()
    assert await rig.get("/readyz") == await rig.get("/metrics") == 200
    assert rig.gateway._client.machine.revision == 0
    assert await rig.grpc("kv/range", pb.RangeRequest(key=b"k"), token=await rig.login()) == OK
    assert any(store.machine.revision for store in rig.stores.values()), "clients need a nonzero revision"


@with_rig
async def test_health_checks_need_no_token(rig):
    await rig.start()
    for path in ("/version", "/health", "/livez", "/readyz", "/metrics"):
        assert await rig.get(path) == 200, path
    for path in HEALTH_METHODS:
        assert await rig.grpc(path) == OK


@with_rig
async def test_any_gateway_accepts_a_token_until_the_shorter_ttl_ends(rig, clock):
    tokens = {}
    for ttl_seconds in (0, 100):
        await rig.start(token_ttl_seconds=ttl_seconds)
        tokens[ttl_seconds] = await rig.login()
    for ttl_seconds, age_seconds, valid in ((0, 90, [0, 100]), (0, 10**9, [0]), (1000, 100, [0]), (50, 50, [])):
        await rig.start(token_ttl_seconds=ttl_seconds)
        clock.ahead_s = age_seconds
        assert [issued for issued, token in tokens.items() if await rig.json("kv/put", PUT, token) == OK] == valid


@with_rig
async def test_a_stream_outlives_the_expiry_of_its_token(rig, clock):
    await rig.start(token_ttl_seconds=60)
    token = await rig.login()
    _, received = await watching(rig, token)
    received.clear()
    clock.ahead_s = 60
    assert await rig.json("kv/put", PUT, token) == INVALID_TOKEN
    assert await rig.json("kv/put", pb.PutRequest(key=b"k", value=b"later"), await rig.login()) == OK
    await until(lambda: b"later" in received)


@pytest.mark.parametrize(
    ("change", "login_again"),
    [
        (lambda rig: directory.set_password(rig.folder, "app", "new"), FAILED),
        (lambda rig: directory.set_password(rig.folder, "app", PASSWORD), OK),
        (lambda rig: directory.remove_password(rig.folder, "app"), FAILED),
        (lambda rig: directory.set_password(rig.folder, "app", "new", if_changed=True), FAILED),
        (lambda rig: rig.issue("app"), OK),
        (lambda rig: rig.rotate("app", client_name="admin"), OK),
        (lambda rig: (rig.folder / "app.key").unlink(), FAILED),
    ],
    ids=[
        "new password",
        "same password",
        "no password",
        "if changed",
        "other cluster",
        "other client",
        "no credentials",
    ],
)
@with_rig
async def test_a_change_ends_the_tokens_and_streams_of_that_identity(rig, change, login_again):
    await rig.start()
    token, other = await rig.login(), await rig.login("other")
    (ended, _), (kept, _) = await watching(rig, token), await watching(rig, other)
    change(rig)
    await until(lambda: ended.closed)
    assert await rig.grpc("kv/put", PUT, token) == INVALID_TOKEN
    assert await rig.grpc(LOGIN, login()) == login_again
    assert await rig.grpc("kv/put", PUT, other) == OK
    assert not kept.closed


@with_rig
async def test_tokens_and_streams_survive_a_key_rotation(rig):
    rig.copy("app.key", "before")
    await rig.start()
    earlier = await rig.login()
    client, received = await watching(rig, earlier)
    signer = rig.directory.accounts[user_field("app")].tokens
    rig.rotate("app")
    directory.set_password(rig.folder, "app", PASSWORD, if_changed=True)
    await until(lambda: rig.directory.accounts[user_field("app")].tokens is not signer)
    later = await rig.login()
    assert await rig.json("kv/put", pb.PutRequest(key=b"k", value=b"rotated"), earlier) == OK
    await until(lambda: b"rotated" in received)

    await rig.start()
    assert await rig.served_as(earlier) == ["app"], "a gateway that has never had the old key"
    rig.copy("before", "app.key")
    await rig.start()
    assert await rig.served_as(later) == ["app"], "a gateway that does not have the new key yet"

    directory.set_password(rig.folder, "app", PASSWORD)
    await until(lambda: client.closed)


@with_rig
async def test_a_token_from_a_gateway_with_other_files_is_logged_with_a_hint(rig, clock, caplog, monkeypatch):
    monkeypatch.setattr("zraft.etcd.transport.tls.LOG_INTERVAL_SECONDS", 3600)  # or a slow run would log it again
    await rig.start(token_ttl_seconds=60)
    token, other = await rig.login(), await rig.login("other")
    clock.ahead_s = 60
    assert await rig.json("kv/put", PUT, token) == INVALID_TOKEN
    assert "refused" not in caplog.text, "expiry is routine"
    directory.set_password(rig.folder, "app", PASSWORD)
    directory.remove_password(rig.folder, "other")
    await rig.start()
    for each in (token, token, other):
        assert await rig.json("kv/put", PUT, each) == INVALID_TOKEN
    assert mentions(caplog.text, "127.0.0.1 ... invalid signature ... all gateways ... 'app'")
    assert mentions(caplog.text, "token has no password")
    assert caplog.text.count("invalid signature") == 1
    assert token not in caplog.text


@with_rig
async def test_a_token_is_not_valid_for_a_copy_of_its_identity(rig):
    rig.copy("app.key", "system:a.b.key")
    rig.copy("app.password", "system:a.b.password")
    await rig.start()
    assert await rig.served_as(await rig.login("system:a.b")) == ["system:a.b"]
    renamed = (await rig.login()).replace(user_field("app"), user_field("system:a.b"), 1)
    assert await rig.json("kv/put", PUT, renamed) == INVALID_TOKEN


@with_rig
async def test_removing_the_last_password_does_not_open_the_gateway(rig, caplog):
    await rig.start()
    token = await rig.login()
    for name in ("app", "other"):
        directory.remove_password(rig.folder, name)
    await until(lambda: mentions(caplog.text, "no passwords ... set-password"))
    assert await rig.grpc(LOGIN, login()) == NOT_ENABLED
    assert (await rig.grpc("kv/put", PUT), await rig.grpc("kv/put", PUT, token)) == (NO_USER, INVALID_TOKEN)


@with_rig
async def test_anonymous_clients_act_as_the_chosen_identity(rig, caplog):
    await rig.start(anonymous="plain")
    assert (await rig.served_as(), await rig.served_as(await rig.login())) == (["plain"], ["app"])
    assert await rig.json("kv/put", PUT, "expired") == INVALID_TOKEN
    client, _ = await watching(rig, "")
    (rig.folder / "plain.key").unlink()
    await until(lambda: client.closed and mentions(caplog.text, "--anonymous-user ... 'plain'"))
    assert await rig.grpc("kv/put", PUT) == DENIED


@with_rig
async def test_a_token_takes_precedence_over_the_certificate(rig, tmp_path):
    pki = Pki(tmp_path / "pki")
    await rig.start(pki, uses_certificates=True)
    rig.tls = pki.context(pki.issue("plain"))
    assert (await rig.served_as(), await rig.served_as(await rig.login())) == (["plain"], ["app"])
    assert await rig.json("kv/put", PUT, "expired") == INVALID_TOKEN
    for name, refusal in ((None, NO_USER), ("stranger", DENIED)):
        rig.tls = pki.context(pki.issue(name))
        assert await rig.get("/version") == 200, "Patroni asks before it logs in"
        assert await rig.json("kv/put", PUT) == refusal
        assert await rig.served_as(await rig.login()) == ["app"]


@with_rig
async def test_a_common_name_counts_only_with_client_cert_auth(rig, tmp_path):
    pki = Pki(tmp_path / "pki")
    await rig.start(pki)
    rig.tls = pki.context(pki.issue("app"))
    assert await rig.json("kv/put", PUT) == NO_USER


@with_rig
async def test_certificate_clients_may_send_a_token_while_there_are_no_passwords(rig, tmp_path):
    for name in ("app", "other"):
        directory.remove_password(rig.folder, name)
    pki = Pki(tmp_path / "pki")
    await rig.start(pki, uses_certificates=True)
    rig.tls = pki.context(pki.issue("app"))
    assert await rig.json(LOGIN, login()) == NOT_ENABLED
    assert await rig.served_as("from-etcd") == ["app"]
    assert await rig.json("auth/status") == OK
    assert "enabled" not in rig.document


@pytest.mark.parametrize("file", ["other.key", "other.password"])
@with_rig
async def test_a_bad_file_at_startup_affects_only_its_identity(rig, file, caplog):
    (rig.folder / file).write_text("hunter2\n")
    await rig.start()
    assert await rig.served_as(await rig.login()) == ["app"]
    assert await rig.json(LOGIN, login("other")) == await rig.json(LOGIN, login("other", "hunter2")) == FAILED
    await until(lambda: file in caplog.text)
    assert "hunter2" not in caplog.text
    assert "keeps its access" not in caplog.text


@with_rig
async def test_a_partly_written_password_changes_nothing(rig, caplog):
    await rig.start()
    token, path = await rig.login(), rig.folder / "app.password"
    path.write_text(path.read_text()[:-10])
    await until(lambda: mentions(caplog.text, "app.password ... keeps its access"))
    assert await rig.served_as(token) == ["app"]
