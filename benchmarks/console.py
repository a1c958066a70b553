"""The web console on three nodes: the time for a page of keys and for a search, another client's latency during
searches, and the write throughput with and without an open page.

The open page is the data view, whose requests include those of the cluster view. They are replayed without a browser,
which would normally run on another machine. Open and closed periods alternate under one continuous load.
"""

import base64
import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from statistics import mean, median, quantiles, stdev
from typing import Any

import click

from zraft import Client
from zraft.testing import Cluster

LATENCY_SECONDS = 5
PERIOD_SECONDS = 2  # the page requests the keys once in this time, and the cluster every second


@contextmanager
def running(program: str, cluster: Cluster, *arguments: str) -> Iterator[subprocess.Popen[str]]:
    command = [sys.executable, "-m", f"zraft.cli.{program}", *arguments, "-e", ",".join(cluster.endpoints)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process
        finally:
            process.send_signal(signal.SIGCONT)
            process.terminate()
            process.communicate()


def encode(text: str) -> str:
    return base64.urlsafe_b64encode(text.encode()).decode().rstrip("=")


class Page:
    """Sends the requests of a browser tab to a zraft-web process."""

    def __init__(self, console: subprocess.Popen[str]) -> None:
        self.console = console
        host, self._token = console.stdout.readline().strip().removeprefix("http://").split("/?token=")
        self.connection = HTTPConnection(host, timeout=30)

    def get(self, path: str) -> Any:
        self.connection.request("GET", path, headers={"Authorization": f"Bearer {self._token}"})
        response = self.connection.getresponse()
        if response.status != 200:
            raise click.ClickException(f"{path}: {response.read().decode()}")
        return json.load(response)

    def list_keys(self, prefix: str) -> float:
        """Request a page of keys, and return the elapsed milliseconds."""
        began = time.monotonic()
        self.get(f"/api/keys?prefix={encode(prefix)}")
        return (time.monotonic() - began) * 1000

    def search(self, text: str) -> float:
        """Search all keys until one matches, and return the elapsed milliseconds."""
        began, cursor = time.monotonic(), ""
        while not (found := self.get(f"/api/search?text={encode(text)}&cursor={cursor}"))["rows"]:
            cursor = found["next"]
        return (time.monotonic() - began) * 1000


def report_latency(client: Client, label: str) -> None:
    """Print the latency of a client that writes and reads a key every 5 ms."""
    times: dict[str, list[float]] = {"set": [], "get": []}
    deadline = time.monotonic() + LATENCY_SECONDS
    while time.monotonic() < deadline:
        for name, arguments in (("set", ("a", "1")), ("get", ("a",))):
            began = time.monotonic()
            getattr(client, name)(*arguments)
            times[name].append((time.monotonic() - began) * 1000)
        time.sleep(0.005)
    for name, each in times.items():
        p99 = quantiles(each, n=100, method="inclusive")[-1]
        click.echo(f"{name} {label}: median {median(each):.1f} ms, p99 {p99:.1f} ms, maximum {max(each):.1f} ms")


def measure_search(client: Client, page: Page, names: list[str]) -> None:
    click.echo(f"load average {os.getloadavg()[0]:.1f} on {os.cpu_count()} cores")
    for label, name in (("first", min(names)), ("last", max(names))):
        times = [page.search(name) for _ in range(10)]
        click.echo(f"search for the {label} key: median {median(times):.0f} ms, maximum {max(times):.0f} ms")
    report_latency(client, "without a search")
    with ThreadPoolExecutor(1) as pool:
        other_client = pool.submit(report_latency, client, "during searches")
        while not other_client.done():
            page.search(name)
        other_client.result()


def throughput(client: Client, page: Page, prefix: str, is_open: bool) -> float:
    """Return the writes per second during one period."""
    # A closed page still causes polls for a minute, so the console is suspended instead.
    page.console.send_signal(signal.SIGCONT if is_open else signal.SIGSTOP)
    revision, began = client.revision(), time.monotonic()
    for second in range(PERIOD_SECONDS):
        if is_open:
            page.get("/api/cluster")
        if is_open and second == 0:
            page.list_keys(prefix)
        time.sleep(max(0, began + second + 1 - time.monotonic()))
    return (client.revision() - revision) / (time.monotonic() - began)


def compare(client: Client, page: Page, prefix: str, pairs: int) -> None:
    throughput(client, page, prefix, True)  # warm-up
    rates: dict[bool, list[float]] = {False: [], True: []}
    for number in range(pairs):
        for is_open in reversed(rates) if number % 2 else rates:
            rates[is_open].append(throughput(client, page, prefix, is_open))
    baseline = mean(rates[False])
    costs = [(closed - opened) / baseline for closed, opened in zip(rates[False], rates[True], strict=True)]
    click.echo(f"closed {baseline:,.0f} writes/s, open {mean(rates[True]):,.0f} writes/s")
    click.echo(f"cost {mean(costs):.1%}, standard error {stdev(costs) / pairs**0.5:.1%}, {pairs} pairs")


@click.command(help=__doc__)
@click.option("--keys", type=click.IntRange(1), default=100_000, show_default=True, help="Keys in the store.")
@click.option("--pairs", type=click.IntRange(2), default=14, show_default=True, help="Pairs of 2 s periods.")
@click.option("--folders", is_flag=True, help="Put the keys into 100 folders, which is the slowest page to list.")
def main(keys: int, pairs: int, folders: bool) -> None:
    names = [f"data/{number % 100:02}{'/' if folders else '-'}{number:06}" for number in range(keys)]
    with Cluster(chaos=False) as cluster, running("web", cluster, "--listen", "http://127.0.0.1:0") as console:
        cluster.start()
        page = Page(console)
        with cluster.client(60) as client, closing(page.connection):
            for start in range(0, keys, 1000):
                client.set_many(dict.fromkeys(names[start : start + 1000], b"x" * 100))
            times = [page.list_keys("data/") for _ in range(10)]
            click.echo(f"a page of {keys:,} keys: median {median(times):.0f} ms, maximum {max(times):.0f} ms")
            measure_search(client, page, names)
            duration = str(4 * PERIOD_SECONDS * (pairs + 1))  # an upper bound; the load is stopped earlier
            with running("bench", cluster, "put", "--keys", "1000", "--duration", duration):
                compare(client, page, "data/", pairs)


if __name__ == "__main__":
    main()
