"""A task that no request awaits logs an unexpected exception, and the gateway continues."""

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest

from tests.patience import PATIENT_SECONDS
from tests.pki import Pki
from tests.unit.etcd.conftest import serving
from zraft.auth import directory
from zraft.etcd.auth.identities import CredentialsDirectory
from zraft.etcd.locks import Locks
from zraft.etcd.maintenance import MemberDirectory
from zraft.etcd.shared_feed import SharedFeed
from zraft.etcd.store import LeaderCheck
from zraft.etcd.terms import Terms
from zraft.etcd.transport.certificates import Certificates
from zraft.local.cluster import eventually


def fail(*_, **__):
    raise RuntimeError("a mistake")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("target", "is_isolated"),
    [
        ("transport.certificates._parse", True),
        ("auth.identities.read_named_credentials", True),
        ("auth.identities._files", False),
    ],
)
def test_reloading_continues(tmp_path, monkeypatch, caplog, target, is_isolated):
    monkeypatch.setattr("zraft.etcd.gateway.RELOAD_SECONDS", 0.01)
    monkeypatch.setattr("zraft.etcd.auth.identities.SharedClient", Mock())
    directory.create(tmp_path / "auth")
    pki, credentials = Pki(tmp_path), CredentialsDirectory(tmp_path / "auth", [])
    with serving(certificates=Certificates(pki.certificate, pki.key, pki.ca), credentials=credentials) as gateway:
        with monkeypatch.context() as patch:
            patch.setattr(f"zraft.etcd.{target}", fail)
            eventually("the error is counted", lambda: gateway.load.reload_errors, PATIENT_SECONDS)
            assert "a mistake" in caplog.text
            assert ("internal error" not in caplog.text) == is_isolated
            (credentials.path / "admin.key").unlink()
            if is_isolated:
                eventually("the identity is removed", lambda: not credentials.clients, PATIENT_SECONDS)
        eventually("all is reloaded", lambda: not (gateway.load.reload_errors or credentials.clients), PATIENT_SECONDS)


async def test_polling_the_term_continues(monkeypatch, caplog):
    monkeypatch.setattr("zraft.etcd.terms.POLL_SECONDS", 0)
    terms, adapter = Terms(), Mock(run=Mock(side_effect=fail))
    terms.join(adapter)
    for _ in range(10):
        await asyncio.sleep(0)
    terms.leave(adapter)
    assert adapter.run.call_count > 1
    assert "a mistake" in caplog.text


async def test_a_failed_leader_check_admits_the_request(caplog):
    check = LeaderCheck(Mock())
    check._has_leader = fail
    await check.require()
    assert "a mistake" in caplog.text


async def test_a_failed_refresh_keeps_the_member_list(monkeypatch, caplog):
    monkeypatch.setattr("zraft.etcd.maintenance.REFRESH_SECONDS", -1)
    member = {"id": "n1", "peer": "tcp://n1:1", "client": "tcp://n1:2", "role": "voter"}
    members = MemberDirectory(Mock(ask_any_node=AsyncMock(side_effect=[[member], RuntimeError("a mistake")])), 1, {})
    assert await members.all() == await members.all()
    assert "a mistake" in caplog.text


async def test_a_failed_withdrawal_is_logged(caplog):
    await Locks._withdraw(Mock(), AsyncMock(side_effect=fail)())
    assert "a mistake" in caplog.text


async def test_a_failed_shared_feed_is_logged_and_paused(caplog):
    feed = Mock(follow=fail)
    await SharedFeed._run(feed)
    assert feed._pause.called
    assert "a mistake" in caplog.text
