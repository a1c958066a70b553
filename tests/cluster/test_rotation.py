"""Rotating an application's key while it runs. Each node and the application have their own copies of the files."""

import asyncio
import json
import shutil
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

from tests.patience import PATIENT_SECONDS
from tests.unit.cli.programs import run_cli
from zraft import AsyncClient, Client, PermissionDenied
from zraft.auth import directory
from zraft.local.cluster import eventually
from zraft.protocol.kinds import Role
from zraft.recipes import Lock, Mirror, Party, Queue
from zraft.testing import Cluster


class Site(Cluster):
    def __init__(self, folder):
        self.auth = folder / "auth"
        directory.create(self.auth)
        super().__init__(3, folder / "cluster")
        self.credentials = self.auth / "admin.key"

    def make_node(self, config):
        own = self.auth.with_name(f"auth-{config['node']}")
        shutil.copytree(self.auth, own, ignore=shutil.ignore_patterns("admin.key"))
        return super().make_node({**config, "auth_dir": str(own)})

    def add(self, name):
        """Create an application, and return the path of its copy of the credentials."""
        directory.add(self.auth, name, Role.WRITE, [f"{name}/".encode()])
        self.copy_list()
        return self.copy_credentials(name)

    def copy_credentials(self, name):
        path = self.auth.with_name(f"{name}.key")
        path.touch(0o600)
        path.write_bytes((self.auth / path.name).read_bytes().replace(b"\n", b"\r\n"))
        return path

    def copy_list(self, *names):
        nodes = [self.nodes[name] for name in names or self.nodes]
        for node in nodes:
            shutil.copy(self.auth / "clients", self.auth.with_name(f"auth-{node.name}"))
        wanted = [directory.read_clients(self.auth).fingerprint()] * len(nodes)
        eventually(
            "the nodes have the list",
            lambda: [status["access"]["fingerprint"] for status in self.statuses(nodes).values()] == wanted,
        )

    def old_keys(self, name):
        endpoints = ",".join(self.endpoints)
        result = run_cli("-e", endpoints, "-o", "json", "auth", "old-keys", self.auth, name)
        return result, json.loads(result.stdout)


@pytest.fixture(scope="module")
def running(tmp_path_factory):
    with Site(tmp_path_factory.mktemp("rotation")) as site:
        site.start()
        yield site


@pytest.fixture
def site(running, monkeypatch):
    monkeypatch.setenv("ZRAFT_CREDENTIALS", str(running.credentials))
    monkeypatch.setattr("zraft.client.io.rotation.RELOAD_SECONDS", 0.3)
    return running


class Application:
    """Holds a lock, waits in several ways, and writes one key continuously."""

    def __init__(self, site, name):
        self.name, self.path = name, site.add(name)
        self.client = client = Client(site.endpoints, 20, credentials=self.path)
        self.lock, self.party = Lock(client, f"{name}/lock", ttl=6), Party(client, f"{name}/party", ttl=6)
        self.lock.acquire()
        self.party.join()
        self.member, self.writes, self.is_stopping = self.party.key, 0, False
        self.pool = ThreadPoolExecutor(4)
        watch = client.watch(f"{name}/config", since=client.revision())
        waits = (
            partial(next, watch),
            Lock(client, f"{name}/lock").acquire,
            Queue(client, f"{name}/jobs").take,
            self.write,
        )
        self.tasks = [self.pool.submit(wait) for wait in waits]

    def write(self):
        while not self.is_stopping:
            self.client.set(f"{self.name}/count", "", fence=self.lock)
            self.writes += 1
            time.sleep(0.005)

    def wait_for_writes(self):
        wanted = self.writes + 3
        eventually("the application writes", lambda: self.writes >= wanted or self.tasks[-1].done())

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.client.close()
        self.pool.shutdown()

    def check(self):
        client, name = self.client, self.name
        self.wait_for_writes()
        assert [task.result() for task in self.tasks if task.done()] == []
        self.is_stopping = True
        self.tasks[-1].result(20)
        assert client.get_entry(f"{name}/count").version == self.writes
        assert not self.lock.lost and [member.key for member in self.party.members()] == [self.member]
        client.set(f"{name}/config", "new")
        self.lock.release()
        Queue(client, f"{name}/jobs").put("job")
        assert all(task.result(20) for task in self.tasks[:3])


def test_an_application_moves_to_its_new_key_and_the_operator_can_see_that(site, monkeypatch):
    monkeypatch.setattr("zraft.cli.client_commands.administration.old_keys.IDLE_SECONDS", 2)
    with Application(site, "shop") as shop:
        directory.rotate(site.auth, "shop")
        assert "different access list" in site.old_keys("shop")[0].stderr
        site.copy_list()
        shop.wait_for_writes()
        result, uses = site.old_keys("shop")
        assert result.exit_code == 1 and "127.0.0.1" in {use["address"] for use in uses}
        with Client(site.endpoints, credentials=shop.path) as client:
            assert not any("old_keys" in report for report in client.status())
        site.copy_credentials("shop")
        eventually("the old key is idle", lambda: time.sleep(0.3) or site.old_keys("shop")[0].exit_code == 0)
        directory.retire(site.auth, "shop")
        site.copy_list()
        shop.check()


def test_the_file_can_arrive_first_and_the_next_leader_can_lack_the_new_key(site):
    with Application(site, "early") as early, site.client(20) as admin:
        directory.rotate(site.auth, "early")
        site.copy_credentials("early")
        time.sleep(0.7)  # two reloads
        file = early.client._credentials
        assert file.accepted != file.newest
        leader = site.leader().name
        site.copy_list(leader)
        eventually("the leader has accepted the new key", lambda: file.accepted == file.newest)
        follower = site.followers()[0].name
        early.client._thread.act(lambda core: core._route.hang_up_idle())
        admin.transfer_leadership(follower)
        early.check()


def test_pending_calls_outlast_remove_and_add_while_the_file_is_half_written(site):
    with Application(site, "again") as again:
        directory.remove(site.auth, "again")
        directory.add(site.auth, "again", Role.WRITE, [b"again/"])
        again.path.write_text((site.auth / "again.key").read_text()[:130])
        site.copy_list()
        time.sleep(1.3)  # longer than a revoked client waits
        site.copy_credentials("again")
        again.check()


def test_a_forwarded_call_waits_for_the_leader_to_get_the_key_that_its_follower_accepts(site):
    path, follower = site.add("behind"), site.followers()[0]
    with Client([follower.endpoint], 20, credentials=path) as client, ThreadPoolExecutor(1) as pool:
        client._thread.act(lambda core: core.disable_discovery())
        client.set("behind/key", "before")
        directory.rotate(site.auth, "behind")
        directory.retire(site.auth, "behind")
        site.copy_credentials("behind")
        site.copy_list(follower.name)
        writing = pool.submit(client.set, "behind/key", "after")
        time.sleep(2.5)  # longer than a revoked client waits
        site.copy_list()
        writing.result(20)
        assert client.get_entry("behind/key").version == 2


def test_an_async_client_switches_and_then_fails_promptly_when_it_is_revoked(site):
    async def run(path):
        async with AsyncClient(site.endpoints, 20, credentials=path) as client:
            watch = await client.watch("gone/key", since=await client.revision())
            waiting = asyncio.create_task(watch.next(60))
            directory.rotate(site.auth, "gone")
            directory.retire(site.auth, "gone")
            site.copy_credentials("gone")
            await asyncio.to_thread(site.copy_list)
            await client.set("gone/key", "new")
            assert (await waiting).value == b"new"
            directory.remove(site.auth, "gone")
            waiting = asyncio.create_task(watch.next(60))
            await asyncio.to_thread(site.copy_list)
            with pytest.raises(PermissionDenied):
                await asyncio.wait_for(waiting, 8)  # less than the patience during a rotation

    asyncio.run(run(site.add("gone")))


def test_a_revocation_during_an_outage_ends_a_watch_and_a_mirror_until_it_is_undone(site, monkeypatch):
    monkeypatch.setattr("zraft.client.core.routing.route.REVOKED_SECONDS", 1.0)
    path, listed = site.add("absent"), (site.auth / "clients").read_text()
    with Client(site.endpoints, 20, credentials=path) as client, Mirror(client, "absent/") as mirror:
        watch = client.watch("absent/key", since=client.revision())
        for node in site.nodes.values():
            node.kill()
        directory.remove(site.auth, "absent")
        for name, node in site.nodes.items():
            shutil.copy(site.auth / "clients", site.auth.with_name(f"auth-{name}"))
            node.start()
        with pytest.raises(PermissionDenied, match="most nodes have rejected"):
            watch.next(60)
        eventually("the mirror reports it", lambda: isinstance(mirror.error, PermissionDenied))
        (site.auth / "clients").write_text(listed)
        site.copy_list()
        eventually("the mirror recovers", lambda: mirror.error is None, 60)
        assert mirror.wait_for(client.set("absent/key", "back"), 20) and watch.next(20).value == b"back"


def test_a_file_with_another_name_does_not_replace_a_key_that_works(site):
    path, other = site.add("first"), site.add("second")
    with Client(site.endpoints, 20, credentials=path) as client:
        client.set("first/key", "")
        shutil.copy(other, path)
        eventually("the client has read the file", lambda: client._credentials.newest.name == "second")
        time.sleep(0.3)  # enough for a handshake
        client.set("first/key", "")


def test_lost_admin_credentials_are_replaced_from_the_files_of_a_node(tmp_path):
    with Site(tmp_path) as site:
        site.start()
        with Client(site.endpoints, PATIENT_SECONDS, site.add("web")) as application:
            application.set("web/k", "before")
            lost = site.auth.rename(tmp_path / "lost")
            shutil.copytree(tmp_path / "auth-n1", site.auth)
            for command in ("rotate", "retire"):
                assert run_cli("auth", command, site.auth, "admin").exit_code == 0
            site.copy_list()
            application.set("web/k", "after")

        with site.client(PATIENT_SECONDS) as admin:
            assert admin.get("web/k") == b"after"
            admin.set_quota("web/", 2**20)  # only an administrator may
        with Client(site.endpoints, 1, lost / "admin.key") as former:  # a rejected call lasts until its timeout
            eventually(
                "every node rejects the lost key",
                lambda: all("rejected these credentials" in status["error"] for status in former.status()),
                PATIENT_SECONDS,
            )
