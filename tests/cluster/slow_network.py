"""Emulates WAN links with limited bandwidth, latency and a bounded queue between virtual hosts.

Each host is a network namespace with one TUN device. A relay process forwards their packets on schedule, so tests
exercise the kernel's real TCP stack. This requires root, `ip` and /dev/net/tun: see `skip_reason`.
"""

from __future__ import annotations

import ctypes
import fcntl
import heapq
import json
import os
import select
import shutil
import struct
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

_CLONE_NEWNET = 0x40000000
_TUNSETIFF, _TUN_WITHOUT_HEADER = 0x400454CA, 0x1001
_READY_SECONDS = 20.0


def skip_reason() -> str:
    """Return why this machine cannot emulate the network, or an empty string if it can."""
    if not sys.platform.startswith("linux") or os.geteuid() != 0:
        return "needs root on Linux"
    if shutil.which("ip") is None or not os.path.exists("/dev/net/tun"):
        return "needs iproute2 and /dev/net/tun"
    name = f"zraft-{os.getpid()}-try"
    if subprocess.run(["ip", "netns", "add", name], capture_output=True).returncode:
        return "cannot create a network namespace"
    subprocess.run(["ip", "netns", "del", name], check=True)
    return ""


class SlowNetwork:
    """A context manager for an isolated network of `hosts`.

    After `slow_down`, each link is limited in each direction by `bytes_per_second`, the one-way `delay_ms` and
    `queue_bytes`, beyond which packets are dropped. With `shared`, all of a host's outgoing traffic uses one queue. The
    hosts in `fast` have no limits.

    The hosts use loss-based congestion control, as most machines do. BBR would rely for ten seconds on the latency that
    it measured before `slow_down`, and send far too little.
    """

    def __init__(
        self,
        hosts: Sequence[str],
        bytes_per_second: float,
        delay_ms: float,
        queue_bytes: int = 1_000_000,
        shared: bool = False,
        fast: Sequence[str] = (),
    ) -> None:
        self._number = os.getpid() % 250 + 1
        self._hosts = {host: f"zraft-{os.getpid()}-{host}" for host in hosts}
        self._addresses = {host: f"10.{self._number}.7.{position}" for position, host in enumerate(hosts, 1)}
        self._rules = [bytes_per_second, delay_ms / 1000, queue_bytes, shared, [hosts.index(host) + 1 for host in fast]]

    def address(self, host: str) -> str:
        """Return the host's IPv4 address."""
        return self._addresses[host]

    def __enter__(self) -> SlowNetwork:
        for name in self._hosts.values():
            subprocess.run(["ip", "netns", "add", name], check=True)
            setting = "echo reno > /proc/sys/net/ipv4/tcp_congestion_control"
            subprocess.run(["ip", "netns", "exec", name, "sh", "-c", setting], check=True)
        command = [sys.executable, __file__, json.dumps([self._hosts, self._addresses, self._rules])]
        self._relay = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        assert self._relay.stdout is not None
        assert self._relay.stdout.readline() == "ready\n"
        return self

    def __exit__(self, *_error: object) -> None:
        self._relay.communicate()
        for name in self._hosts.values():
            subprocess.run(["ip", "netns", "del", name], check=True)

    def slow_down(self) -> None:
        """Start enforcing the link limits."""
        self._ask("slow")

    def sent_bytes(self) -> dict[tuple[str, str], int]:
        """Return the bytes sent since the last call, by (sender, receiver)."""
        hosts = list(self._hosts)
        counts = self._ask("count")
        return {(hosts[sender - 1], hosts[receiver - 1]): count for sender, receiver, count in counts}

    def _ask(self, what: str) -> list[list[int]]:
        assert self._relay.stdin is not None and self._relay.stdout is not None
        self._relay.stdin.write(f"{what}\n")
        self._relay.stdin.flush()
        counts: list[list[int]] = json.loads(self._relay.stdout.readline())
        return counts

    @contextmanager
    def inside(self, host: str) -> Iterator[None]:
        """Run the block on `host`, including any sockets, threads and processes that it creates."""
        with open("/proc/thread-self/ns/net") as here, open(f"/run/netns/{self._hosts[host]}") as there:
            _enter(there.fileno())
            try:
                yield
            finally:
                _enter(here.fileno())


def _enter(namespace: int) -> None:
    if ctypes.CDLL(None, use_errno=True).setns(namespace, _CLONE_NEWNET):
        raise OSError(ctypes.get_errno(), "setns")


# --- the relay process


def _open_device(namespace: str, address: str, number: int) -> int:
    """Create a host's TUN device and return its file descriptor."""
    name = f"zraft{os.getpid() % 100000}-{number}"
    device = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
    fcntl.ioctl(device, _TUNSETIFF, struct.pack("16sH22x", name.encode(), _TUN_WITHOUT_HEADER))
    for command in (
        f"ip link set {name} netns {namespace}",
        f"ip -n {namespace} link set lo up",
        f"ip -n {namespace} addr add {address}/24 dev {name}",
        f"ip -n {namespace} link set {name} txqueuelen 5000 up",
    ):
        subprocess.run(command.split(), check=True)
    return device


def _relay_packets(devices: dict[int, int], rules: Sequence[float | bool | list[int]]) -> None:
    """Forward packets until stdin closes. Respond to each input line with the byte counts since the previous one."""
    bytes_per_second, delay, queue_bytes, shared, fast = rules
    number_of = {device: number for number, device in devices.items()}
    free_at: dict[tuple[int, int], float] = {}  # link -> when its queue will be empty
    counts: dict[tuple[int, int], int] = {}
    in_flight: list[tuple[float, int, int, bytes]] = []  # (arrival, order, receiver, packet)
    order = 0
    is_slow = False
    while True:
        wait = max(0.0, in_flight[0][0] - time.monotonic()) if in_flight else None
        readable, _, _ = select.select([sys.stdin, *number_of], [], [], wait)
        now = time.monotonic()
        while in_flight and in_flight[0][0] <= now:
            _, _, receiver, packet = heapq.heappop(in_flight)
            os.write(devices[receiver], packet)
        for source in readable:
            if source is sys.stdin:
                request = sys.stdin.readline()
                if not request:
                    return
                is_slow = is_slow or request == "slow\n"
                print(json.dumps([[*pair, count] for pair, count in counts.items()]), flush=True)
                counts.clear()
                continue
            packet = os.read(source, 65536)
            sender, receiver = number_of[source], packet[19]
            if packet[0] >> 4 != 4 or receiver not in devices:
                continue  # IPv6 neighbor discovery
            order += 1
            arrival = now
            if is_slow and sender not in fast and receiver not in fast:
                link = (sender, 0 if shared else receiver)
                begin = max(now, free_at.get(link, 0.0))
                if (begin - now) * bytes_per_second > queue_bytes:
                    continue
                free_at[link] = begin + len(packet) / bytes_per_second
                arrival = free_at[link] + delay
            counts[sender, receiver] = counts.get((sender, receiver), 0) + len(packet)
            heapq.heappush(in_flight, (arrival, order, receiver, packet))


if __name__ == "__main__":
    _namespaces, _addresses, _rules = json.loads(sys.argv[1])
    _devices = {
        number: _open_device(_namespaces[host], _addresses[host], number) for number, host in enumerate(_namespaces, 1)
    }
    print("ready", flush=True)
    _relay_packets(_devices, _rules)
