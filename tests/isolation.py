"""Runs a command in a private network namespace, and fails if it sends a packet beyond loopback.

    python -m tests.isolation COMMAND...

The namespace's default route leads to a tunnel device that only this program reads, so nothing leaves the machine. The
command runs as the same user, without capabilities.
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
from collections import Counter

UNSHARE = ["unshare", "--user", "--map-current-user", "--keep-caps", "--net"]
UNPRIVILEGED = ["setpriv", "--bounding-set=-all", "--inh-caps=-all", "--ambient-caps=-all"]
INSIDE = "--inside"
TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x0001, 0x1000
DNS_PORT, DNS_HEADER_BYTES, UDP_HEADER_BYTES = 53, 12, 8
PROTOCOLS = {socket.IPPROTO_TCP: "TCP", socket.IPPROTO_UDP: "UDP"}


def is_available():
    """Return whether this machine lets the user create the namespace."""
    if not all(map(shutil.which, ("unshare", "setpriv", "ip"))):
        return False
    return subprocess.run([sys.executable, __file__, "true"], capture_output=True).returncode == 0


def open_default_route():
    """Return a descriptor that receives every packet for an address other than loopback."""
    tunnel = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(tunnel, TUNSETIFF, struct.pack("16sH22x", b"outside", IFF_TUN | IFF_NO_PI))
    for step in ("link set lo up", "address add 192.0.2.2/32 dev outside", "link set outside up"):
        subprocess.run(["ip", *step.split()], check=True)
    subprocess.run(["ip", "route", "add", "default", "dev", "outside"], check=True)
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
    while (ready := select.select(list(describers), [], [], 0.1)[0]) or process.poll() is None:
        sent.update(filter(None, (describers[source](os.read(source, 65536)) for source in ready)))
    return process.returncode, sent


def main(arguments):
    if arguments[0] != INSIDE:
        os.execvp("unshare", [*UNSHARE, sys.executable, __file__, INSIDE, *arguments])
    status, sent = run_and_record(arguments[1:])
    for description, count in sent.items():
        print(f"sent beyond loopback: {description} ({count} {'packet' if count == 1 else 'packets'})", file=sys.stderr)
    return status or int(bool(sent))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
