"""Emulates WAN links with limited bandwidth, latency and a bounded queue between virtual hosts.

Each host is a network namespace with one TUN device. A relay process forwards their packets on schedule, so tests
exercise the kernel's real TCP stack. Tests that use it must be decorated with `in_user_namespace`.
"""

import ctypes
import fcntl
import heapq
import json
import os
import select
import struct
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

_CLONE_NEWNET = 0x40000000
_NAMESPACE = "/proc/thread-self/ns/net"
_TUNSETIFF, _TUN_WITHOUT_HEADER = 0x400454CA, 0x1001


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
        self._hosts: dict[str, int] = dict.fromkeys(hosts, -1)  # the descriptor of each host's namespace
        self._addresses = {host: f"10.1.7.{position}" for position, host in enumerate(hosts, 1)}
        self._rules = [bytes_per_second, delay_ms / 1000, queue_bytes, shared, [hosts.index(host) + 1 for host in fast]]

    def address(self, host: str) -> str:
        """Return the host's IPv4 address."""
        return self._addresses[host]

    def __enter__(self) -> SlowNetwork:
        devices = []
        for host in self._hosts:
            with _returning():
                _libc("unshare", _CLONE_NEWNET)
                self._hosts[host] = os.open(_NAMESPACE, os.O_RDONLY)
                devices.append(_open_device(self._addresses[host]))
        command = [sys.executable, __file__, json.dumps([devices, self._rules])]
        self._relay = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, pass_fds=devices
        )
        for device in devices:
            os.close(device)
        assert self._relay.stdout is not None
        assert self._relay.stdout.readline() == "ready\n"
        return self

    def __exit__(self, *_error: object) -> None:
        self._relay.communicate()
        for namespace in self._hosts.values():
            os.close(namespace)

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
        with _returning():
            _libc("setns", self._hosts[host], _CLONE_NEWNET)
            yield


@contextmanager
def _returning() -> Iterator[None]:
    """Return this thread to its current network namespace after the block."""
    with open(_NAMESPACE) as here:
        try:
            yield
        finally:
            _libc("setns", here.fileno(), _CLONE_NEWNET)


def _libc(function: str, *arguments: int) -> None:
    if getattr(ctypes.CDLL(None, use_errno=True), function)(*arguments):
        raise OSError(ctypes.get_errno(), function)


def _open_device(address: str) -> int:
    """Create the TUN device of the current namespace and return its file descriptor."""
    device = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
    fcntl.ioctl(device, _TUNSETIFF, struct.pack("16sH22x", b"wan", _TUN_WITHOUT_HEADER))
    for command in (
        "link set lo up",
        f"addr add {address}/24 dev wan",
        "link set wan txqueuelen 5000 up",
        "route replace 10.1.7.0/24 dev wan congctl reno",
    ):
        subprocess.run(["ip", *command.split()], check=True)
    return device


# --- the relay process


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
    _devices, _rules = json.loads(sys.argv[1])
    print("ready", flush=True)
    _relay_packets(dict(enumerate(_devices, 1)), _rules)
