"""Runs a command in a private network namespace, and fails if it sends a packet beyond loopback.

    python -m tests.isolation COMMAND...

The namespace's default route leads to a tunnel device that only this program reads, so nothing leaves the machine. The
command runs as the same user, and without capabilities, except the one that root needs to nest namespaces.

The namespace needs Linux, unprivileged user namespaces, `/dev/net/tun`, util-linux and iproute2. Without them,
`bin/test` says that it skips the check, and the slow-link tests are skipped too. The check cannot see a lookup that the
C library passes to a daemon through a Unix socket, as with nscd or `nss-resolve`.
"""

import fcntl
import os
import select
import shutil
import signal
import socket
import struct
import subprocess
import sys
import time
from collections import Counter

PROGRAMS = ("unshare", "setpriv", "ip")
UNSHARE = ["unshare", "--user", "--map-current-user", "--keep-caps", "--net"]
UNPRIVILEGED = ["setpriv", "--bounding-set=-all,+setfcap", "--inh-caps=-all", "--ambient-caps=-all"]
INSIDE = "--inside"
POLL_SECONDS = 0.1
TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x0001, 0x1000
DNS_PORT, DNS_HEADER_BYTES, UDP_HEADER_BYTES = 53, 12, 8
PROTOCOLS = {socket.IPPROTO_TCP: "TCP", socket.IPPROTO_UDP: "UDP"}


def open_default_route():
    """Return a descriptor that receives every packet for an address other than loopback."""
    tunnel = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(tunnel, TUNSETIFF, struct.pack("16sH22x", b"outside", IFF_TUN | IFF_NO_PI))
    steps = ("link set lo up", "address add 192.0.2.2/32 dev outside", "link set outside up")
    for step in (*steps, "route add default dev outside"):
        subprocess.run(["ip", *step.split()], check=True)
    for step in ("address add 2001:db8::2/128 dev outside nodad", "route add default dev outside"):
        subprocess.run(["ip", "-6", *step.split()], stderr=subprocess.DEVNULL)  # some machines have no IPv6
    return tunnel


def describe_query(query):
    labels, at = [], DNS_HEADER_BYTES
    while at < len(query) and query[at]:
        labels.append(query[at + 1 : at + 1 + query[at]].decode("ascii", "replace"))
        at += 1 + query[at]
    return f"a lookup of {'.'.join(labels)!r}"


def describe_packet(packet):
    """Return what an IP packet was sent for, or None for the kernel's own multicast announcements."""
    if packet[0] >> 4 == 4:
        address, protocol, payload = socket.inet_ntoa(packet[16:20]), packet[9], packet[(packet[0] & 15) * 4 :]
    else:
        address, protocol, payload = socket.inet_ntop(socket.AF_INET6, packet[24:40]), packet[6], packet[40:]
    if protocol not in PROTOCOLS:
        return None if address.startswith(("ff02:", "224.")) else f"a packet to {address}"
    port = int.from_bytes(payload[2:4], "big")
    if (protocol, port) == (socket.IPPROTO_UDP, DNS_PORT):
        return describe_query(payload[UDP_HEADER_BYTES:])
    return f"{PROTOCOLS[protocol]} to {address} port {port}"


def run_and_record(command):
    """Run the command, and return its exit status and a counter of what it sent."""
    tunnel = open_default_route()
    # A resolver on loopback, such as systemd's, would pass a query on.
    resolver = socket.socket(type=socket.SOCK_DGRAM)
    resolver.bind(("", DNS_PORT))
    describers = {tunnel: describe_packet, resolver.fileno(): describe_query}
    # No query gets a response, so do not wait long for one.
    process = subprocess.Popen(UNPRIVILEGED + command, env=os.environ | {"RES_OPTIONS": "timeout:1 attempts:1"})
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C reaches the command too
    signal.signal(signal.SIGTERM, lambda *_: process.terminate())
    sent = Counter()

    def record():
        ready = select.select(list(describers), [], [], POLL_SECONDS)[0]
        sent.update(filter(None, (describers[source](os.read(source, 65536)) for source in ready)))
        return ready

    while process.poll() is None:
        record()
    # Read the last packets, but not forever: the command may have left a process behind that keeps sending.
    deadline = time.monotonic() + 1
    while record() and time.monotonic() < deadline:
        pass
    return process.returncode, sent


def main(arguments):
    if not arguments:
        return "usage: python -m tests.isolation COMMAND..."
    if arguments[0] != INSIDE:
        if not all(map(shutil.which, PROGRAMS)):
            return f"{', '.join(PROGRAMS)} are required; install util-linux and iproute2"
        os.execvp("unshare", [*UNSHARE, sys.executable, __file__, INSIDE, *arguments])
    status, sent = run_and_record(arguments[1:])
    for description, count in sent.items():
        print(f"sent beyond loopback: {description} ({count} {'packet' if count == 1 else 'packets'})", file=sys.stderr)
    # pytest's status for an empty selection is not an error to bin/test, so it must not hide a packet.
    return 1 if sent else status


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
