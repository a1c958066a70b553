"""Recipes and commands with restricted credentials: inside the prefix, outside it, and after it is withdrawn."""

import asyncio
import inspect
import multiprocessing
import subprocess
import sys

import pytest

from tests.unit.cli.programs import run_cli
from zraft import AsyncClient, Client, PermissionDenied, recipes
from zraft.auth import directory
from zraft.protocol.kinds import Role
from zraft.testing import Cluster

TIMEOUT = 15.0


@pytest.fixture(scope="module")
def cluster():
    with Cluster(1, auth=True) as cluster:
        keys = cluster.folder / "keys"
        for name in ("first", "second", "narrowed-sync", "narrowed-async", "revoked-sync", "revoked-async"):
            directory.add(keys, name, Role.WRITE, [b"app/"], [b"config/"])
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("ZRAFT_CLUSTER_KEY_DATA", (keys / "cluster.key").read_text())
            (keys / "cluster.key").unlink()
            cluster.start()
        yield cluster


@pytest.fixture
def environment(cluster, monkeypatch):
    monkeypatch.setenv("ZRAFT_ENDPOINTS", cluster.endpoints[0])
    monkeypatch.setenv("ZRAFT_CREDENTIALS_DATA", (cluster.folder / "keys/first.key").read_text())


async def call(method, *arguments, **options):
    """Call a method of either API without blocking the event loop."""
    result = await asyncio.to_thread(method, *arguments, **options)
    return await result if inspect.isawaitable(result) else result


def make(recipe, client, *arguments, **options):
    return getattr(recipes, "Async" * isinstance(client, AsyncClient) + recipe)(client, *arguments, **options)


async def open_mirror(client, prefix):
    mirror = make("Mirror", client, prefix)
    return await mirror.start() if isinstance(client, AsyncClient) else mirror


async def until_count(client, prefix, count):
    while len(await call(client.range, prefix)) != count:
        await asyncio.sleep(0.01)


def run(cluster, api, scenario, name, identities=("first", "second")):
    async def main():
        kind = AsyncClient if api == "async" else Client
        clients = [kind(cluster.endpoints, credentials=cluster.folder / f"keys/{each}.key") for each in identities]
        try:
            await asyncio.wait_for(scenario(*clients, name), 2 * TIMEOUT)
        finally:
            for client in clients:
                await call(client.close)

    asyncio.run(main())


async def hand_over(client, name, holder, waiter):
    if isinstance(client, AsyncClient):
        fence = await holder.acquire() and holder.acquisition
    else:  # only the thread that has acquired a permit can name it
        fence = await call(lambda: holder.acquire() and holder.acquisition)
    assert not await call(waiter.acquire, blocking=False)
    waiting = asyncio.create_task(call(waiter.acquire))
    await until_count(client, f"{name}/", 2)
    await call(client.set, name, "fenced", fence=fence)
    await call(holder.release)
    assert await waiting
    await call(waiter.release)
    assert await call(client.range, f"{name}/") == []


async def lock(first, second, name):
    await hand_over(first, name, make("Lock", first, name), make("Lock", second, name))


async def semaphore(first, second, name):
    await hand_over(first, name, make("Semaphore", first, name, 1), make("Semaphore", second, name, 1))


async def read_write_lock(first, second, name):
    await hand_over(
        first, name, make("ReadWriteLock", first, name).writer(), make("ReadWriteLock", second, name).reader()
    )


async def election(first, second, name):
    leader, follower = make("Election", first, name), make("Election", second, name)
    assert await call(leader.campaign, "old")
    await call(leader.proclaim, "new")
    assert (await call(anext if isinstance(second, AsyncClient) else next, follower.observe())).value == b"new"
    await call(leader.resign)
    assert await call(follower.campaign, "next")
    assert (await call(leader.leader)).value == b"next"


async def party(first, second, name):
    one, other = make("Party", first, name), make("Party", second, name)
    await call(one.join, "one")
    await call(other.join, "other")
    await call(one.leave)
    assert [member.value for member in await call(one.members)] == [b"other"]


async def partitioner(first, second, name):
    both = [make("Partitioner", client, name, 1) for client in (first, second)]
    owners = []

    def run_once(each):
        return call(each.run, lambda partition: owners.append(each) or each.stop() or partition.wait())

    errors = await asyncio.gather(*map(run_once, both), return_exceptions=True)
    for error in filter(None, errors):
        raise error
    assert set(owners) == set(both) and await call(first.range, f"{name}/") == []


async def counter(first, second, name):
    assert [await call(make("Counter", client, name).add, 2) for client in (first, second)] == [2, 4]


async def rate_limit(first, second, name):
    one, other = (make("RateLimit", client, name, 2, per=1) for client in (first, second))
    for each in (one, other, other, one):  # it joins the other's window, waits for its end, and opens the next
        assert await call(each.acquire)
    await until_count(first, f"{name}/", 0)


async def queue(first, second, name):
    one, other = (make("Queue", client, name, max_attempts=2, retry_delay=0) for client in (first, second))
    await call(one.put, "job", delay=0.01)
    for worker in (other, one):
        await call((await call(worker.take)).give_back)
    item = await call(other.dead_letters.take)
    assert item.value == b"job"
    await call(item.done)
    assert await call(one.size) == await call(one.dead_letters.size) == 0


async def mirror(first, second, name):
    copy = await open_mirror(first, name)
    for client in (second, first):  # the second write replaces a key on another identity's lease
        await call(client.set, name, "v", ttl=60)
    await call(second.set, "app/unrelated", "v")
    assert await call(copy.wait_for, await call(first.revision))
    assert copy[name] == b"v"


@pytest.mark.parametrize("api", ["sync", "async"])
@pytest.mark.parametrize(
    "scenario", [lock, semaphore, read_write_lock, election, party, partitioner, counter, rate_limit, queue, mirror]
)
def test_two_identities_share_a_recipe_only_inside_their_prefix(cluster, scenario, api):
    run(cluster, api, scenario, f"app/{api}-{scenario.__name__}")
    for prefix in ("other/", "config/"):
        with pytest.raises(PermissionDenied):
            run(cluster, api, scenario, f"{prefix}name")


@pytest.mark.sample(2)
@pytest.mark.parametrize("api", ["sync", "async"])
@pytest.mark.slow
@pytest.mark.parametrize("how", ["narrowed", "revoked"])
def test_waiting_recipes_raise_when_access_is_withdrawn(cluster, how, api):
    identity, clients = f"{how}-{api}", cluster.folder / "keys/clients"

    async def scenario(first, denied, name):
        blocker, held = make("Lock", first, name), make("Lock", denied, f"{name}-held", ttl=3)
        assert await call(blocker.acquire) and await call(held.acquire)
        copy = await open_mirror(denied, name)
        waits = asyncio.gather(
            call(make("Lock", denied, name, ttl=3).acquire),
            call(make("Queue", denied, f"{name}-queue").take),
            call(anext if api == "async" else next, make("Election", denied, f"{name}-election").observe()),
            call(copy.wait_for, 1 << 40),
            call(make("Partitioner", denied, f"{name}-partitions", 2, ttl=3).run, lambda each: each.wait()),
            return_exceptions=True,
        )
        await until_count(first, f"{name}/", 2)
        if how == "revoked":
            directory.remove(clients.parent, identity)
        else:
            clients.write_text(
                clients.read_text().replace(f"{identity} write prefix=app/", f"{identity} write prefix=x/")
            )
        assert [type(error) for error in await waits] == [PermissionDenied] * 5
        # The client must not keep blocking those who still have access.
        assert await call(make("Lock", first, f"{name}-held").acquire)
        assert held.lost
        await until_count(first, f"{name}/", 1)
        with pytest.raises(PermissionDenied):  # by now, revoked credentials cannot even connect
            await call(make("Lock", denied, name).acquire)

    run(cluster, api, scenario, f"app/{identity}", ("first", identity))


@pytest.mark.parametrize(
    ("command", "stdin"),
    [
        ("set KEY v --ttl 60", ""),
        ("get KEY", ""),
        ("cas KEY v w", ""),
        ("range KEY", ""),
        ("export KEY", ""),
        ("import", '{"key": "KEY", "value": "v"}'),
        ("txn", '{"then": [{"put": "KEY", "value": "v", "ttl": 60}]}'),
        ("watch KEY --since 1 -n 1", ""),
        ("locks KEY", ""),
        ("delete KEY", ""),
        ("delete --prefix KEY", ""),
    ],
)
def test_commands_work_only_inside_the_prefix(environment, command, stdin):
    assert run_cli("set", "app/cli", "v").exit_code == 0
    inside, outside = (
        run_cli(*command.replace("KEY", key).split(), stdin=stdin.replace("KEY", key))
        for key in ("app/cli", "other/cli")
    )
    assert inside.exit_code == 0, inside.stderr
    assert (outside.exit_code, outside.stdout) == (1, "")
    assert "permission denied" in outside.stderr


def test_an_import_with_one_forbidden_key_writes_nothing(environment):
    keys = [*(f"app/imported/{number}" for number in range(300)), "other/x"]
    result = run_cli("import", stdin="".join(f'{{"key": "{key}", "value": "1"}}\n' for key in keys))
    assert result.exit_code == 1 and "other/x" in result.stderr and "again" not in result.stderr
    assert run_cli("range", "--count", "app/imported/").stdout == "0\n"


def test_commands_without_keys_work(environment):
    lease = run_cli("lease", "grant", "60").stdout.strip()
    on_lease = [f"lease {verb} {lease}" for verb in ("show", "renew", "revoke")]
    for command in ("status", "health", "members list", "lease list", *on_lease):
        result = run_cli(*command.split())
        assert result.exit_code == 0, (command, result.output)


@pytest.mark.parametrize("command", ["lock", "elect"])
def test_a_command_under_a_lock_inherits_the_credentials(environment, command):
    cli = [sys.executable, "-m", "zraft.cli.main"]
    inside, outside = (
        subprocess.run([*cli, command, name, "--", *cli, "set", "app/child", command], capture_output=True, check=False)
        for name in ("app/cli-lock", "other/lock")
    )
    assert (inside.returncode, run_cli("get", "app/child").stdout) == (0, f"{command}\n")
    assert outside.returncode != 0 and b"permission denied" in outside.stderr


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
@pytest.mark.parametrize("method", ["fork", "spawn"])
def test_child_processes_use_credentials_from_the_environment(environment, method):
    with Client(timeout=TIMEOUT) as client:
        client.set("app/process", "parent")
        child = multiprocessing.get_context(method).Process(target=client.set, args=("app/process", method))
        child.start()
        child.join()
        assert client.get("app/process") == method.encode()
