"""The services of docs/guides/locks.md and examples/locks/, as real processes."""

import http.client
import re
import signal
import subprocess
import sys
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import pytest

from bin.checkout_files import shipped
from zraft.local.cluster import eventually
from zraft.local.ports import PortReservation
from zraft.recipes import Lock, Party

ROOT = Path(__file__).parents[2]
PAGE = (ROOT / "docs/guides/locks.md").read_text("utf-8")
SERVERS = {
    "fastapi": "uvicorn shop.fastapi_app:app --port {port}",
    "flask": "gunicorn --threads 8 shop.flask_app:app --bind 127.0.0.1:{port}",
}


@pytest.fixture
def start(cluster, tmp_path):
    """Return a function that runs a module. The `log` of its process returns the output so far."""
    (tmp_path / "shop").mkdir()
    for code in re.findall(r"^```python\n(.*?)^```", PAGE, re.DOTALL | re.MULTILINE):
        if code.startswith("# shop/"):
            (tmp_path / code.split()[1]).write_text(code.replace("ttl=15", "ttl=4"))
    for example in shipped("examples/locks/*.py"):
        (tmp_path / "shop" / example.name).write_text(example.read_text("utf-8").replace("ttl=15", "ttl=4"))

    def run(command, **variables):
        log = tmp_path / f"{len(list(tmp_path.glob('*.log')))}.log"
        environment = {**cluster.environment, "HOME": str(tmp_path), "XDG_RUNTIME_DIR": str(tmp_path), **variables}
        with log.open("w") as output:
            arguments = [sys.executable, "-m", *command.split()]
            process = subprocess.Popen(arguments, cwd=tmp_path, env=environment, stdout=output, stderr=output)
        cleanup.enter_context(process)
        cleanup.callback(process.kill)
        process.log = log.read_text
        return process

    with ExitStack() as cleanup:
        yield run


@pytest.fixture
def ports():
    with closing(PortReservation()) as ports:
        yield ports


def stop(process):
    process.terminate()
    return process.wait(60)


def status(port, request):
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=60)) as connection, suppress(ConnectionError):
        connection.request(*request.split())
        return connection.getresponse().status


@pytest.mark.sample(1)
@pytest.mark.parametrize("module", ["shop.scheduler", "shop.async_scheduler"])
def test_an_elected_service_leads_again_after_a_freeze_and_stops_on_sigterm(cluster, start, module):
    with cluster.client() as client:
        first = start(module)
        eventually("the first copy leads", lambda: "leading" in first.log(), 60)
        first.send_signal(signal.SIGSTOP)
        second = start(module)
        eventually("the second copy leads", lambda: "leading" in second.log(), 60)
        first.send_signal(signal.SIGCONT)
        standby = start(module)
        eventually("all copies campaign", lambda: len(client.range("locks/scheduler/")) == 3, 60)
        assert first.log().count("lost the leadership of locks/scheduler") == 1
        assert [stop(standby), stop(second)] == [0, 0]
        client.delete("schedule/checked")
        eventually("the first copy works again", lambda: client.get("schedule/checked"), 60)
        assert stop(first) == 0 and client.range("locks/scheduler/") == []
        assert "leading" not in standby.log() and "Traceback" not in first.log() + second.log() + standby.log()


@pytest.mark.sample(1)
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_a_candidate_campaigns_again_after_each_loss_and_stops_cleanly(cluster, start, number):
    service = start("shop.standby")
    with cluster.client() as client:
        for count in (1, 2, 3):
            eventually(f"it has won {count} times", lambda count=count: service.log().count("leading") == count, 60)
            assert client.delete_prefix("locks/primary/") == 1
        eventually("it leads again", lambda: service.log().count("leading") == 4, 60)
        standby = start("shop.standby")
        eventually("both copies campaign", lambda: len(client.range("locks/primary/")) == 2, 60)
        for process, keys_left in (standby, 1), (service, 0):
            process.send_signal(number)
            assert process.wait(60) == 0 and len(client.range("locks/primary/")) == keys_left
    assert "Traceback" not in service.log() + standby.log()
    assert "leading" not in standby.log()


def test_a_job_that_has_lost_its_lock_cannot_write_or_release_the_next_one(cluster, start, tmp_path):
    def next_holder():
        eventually("a job has started", lambda: len(list(tmp_path.glob("job-*"))) == 1 + len(lost), 60)
        return lock.holders()[0]

    script, lost = tmp_path / "shop/backups.py", []
    until_opened = "import os; os.mkfifo(f'job-{lock.token}'); open(f'job-{lock.token}').close()"
    script.write_text(script.read_text().replace("time.sleep(3)", until_opened).replace("ttl=4", "ttl=60"))
    with cluster.client() as client:
        scheduler, lock = start("shop.backups"), Lock(client, "locks/backup")
        lost.append(next_holder())
        client.delete(lost[0].key)
        second = next_holder()
        (tmp_path / f"job-{lost[0].token}").write_text("")
        eventually("the first job is fenced", lambda: "LockLost" in scheduler.log(), 60)
        assert client.get("backup/finished") is None
        scheduler.terminate()
        (tmp_path / f"job-{second.token}").write_text("")
        assert scheduler.wait(60) == 0 and client.get("backup/finished")
        client.delete_prefix("locks/backup/")  # the signal may have interrupted the withdrawal of an attempt


def wait_until_shared(client, workers):
    """Wait until each shard has one contender, which works on it, and the workers have equal shares."""

    def is_shared():
        owners = []
        for shard in range(16):
            name = f"workers/.partitions/{shard}"
            holders, work = Lock(client, name).holders(), client.get_entry(f"shards/{shard}")
            if not holders or len(client.range(f"{name}/")) != 1 or work is None:
                return False
            (holder,) = holders
            if work.mod_revision < max(since, holder.token) or work.value != str(holder.pid).encode():
                return False
            owners.append(holder.pid)
        shares = Counter(owners)
        return shares.keys() == {each.pid for each in workers} and max(shares.values()) - min(shares.values()) <= 1

    since = client.revision()
    eventually(f"{len(workers)} workers share the shards", is_shared, 60)


def test_workers_that_join_leave_and_crash_share_the_shards(cluster, start):
    with cluster.client(timeout=30) as client:
        first, second = start("shop.shards"), start("shop.shards")
        wait_until_shared(client, [first, second])
        third = start("shop.shards")
        wait_until_shared(client, [first, second, third])
        assert stop(first) == 0 and len(Party(client, "workers/.partitions").members()) == 2
        wait_until_shared(client, [second, third])
        second.kill()
        wait_until_shared(client, [third])
        assert stop(third) == 0 and client.range("workers/") == []
        assert "Traceback" not in first.log() + second.log() + third.log()


@pytest.mark.long
def test_workers_share_the_shards_again_after_an_outage_and_after_their_keys_are_deleted(make_cluster, start):
    cluster = make_cluster(1)
    with cluster.client(timeout=30) as client:
        workers = [start("shop.shards", ZRAFT_ENDPOINTS=cluster.endpoints[0]) for _ in range(2)]
        wait_until_shared(client, workers)
        cluster.kill_node("n1")
        eventually("the leases are lost", lambda: all("lost the partitions" in each.log() for each in workers), 60)
        cluster.restart_node("n1")
        wait_until_shared(client, workers)
        client.delete_prefix("workers/")
        wait_until_shared(client, workers)
        assert [stop(each) for each in workers] == [0, 0]


@pytest.mark.sample(1)
@pytest.mark.parametrize("server", SERVERS)
def test_a_web_application_serves_a_burst_and_gives_up_on_a_held_lock(cluster, start, ports, server):
    process = start(SERVERS[server].format(port=(port := ports.take())))
    eventually("it serves", lambda: status(port, "GET /export") == 200, 60)
    with cluster.client() as client, ThreadPoolExecutor(61) as pool:
        with Lock(client, "locks/orders/1"):
            requests = ["POST /orders/1/pay", *["POST /orders/2/pay"] * 10, *["GET /export"] * 50]
            blocked, *others = pool.map(lambda request: status(port, request), requests)
        assert blocked == 503 and set(others) in ({200}, {200, 503})
        assert (client.get("orders/1"), client.get("orders/2")) == (None, b"paid")
        eventually("no key is left", lambda: not client.range("locks/"), 60)
    assert stop(process) in (0, -signal.SIGTERM)  # uvicorn raises the signal again after its shutdown


@pytest.mark.sample(1)
@pytest.mark.parametrize("server", SERVERS)
def test_a_web_application_responds_and_stops_without_a_cluster(start, ports, server):
    port, nowhere = ports.take(), f"tcp://127.0.0.1:{ports.take()}"
    process = start(SERVERS[server].format(port=port), ZRAFT_ENDPOINTS=nowhere)
    eventually("it serves", lambda: status(port, "GET /"), 60)
    with ThreadPoolExecutor(2) as pool:
        assert list(pool.map(status, [port] * 2, ["GET /export", "POST /orders/1/pay"])) == [503, 503]
    assert stop(process) in (0, -signal.SIGTERM)
