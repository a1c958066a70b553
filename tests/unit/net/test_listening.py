"""Resolving and binding listen addresses, including unavailable ones."""

import _socket
import errno
import os
import socket
import threading
import time

import pytest

from tests.patience import PATIENT_SECONDS
from tests.unit.eventually import eventually
from tests.unit.ports.tcp_bench import tcp_port
from tests.wording import facts
from zraft.net import listening
from zraft.net.listening import PortInUse, bind_address, wait_for_addresses

look_up_number = _socket.getaddrinfo


@pytest.fixture(autouse=True)
def names(monkeypatch):
    names = {"debian.test": ["127.0.1.1"], "both.test": ["127.0.0.1", "::1"], "away.test": ["192.0.2.1", "127.0.0.1"]}

    def look_up(host, port, *rest):
        if host.endswith(".test") and host not in names:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return [entry for address in names.get(host, [host]) for entry in look_up_number(address, port, *rest)]

    monkeypatch.setattr(_socket, "getaddrinfo", look_up)
    return names


def bound(address):
    endpoints = []
    bind_address(endpoints.append, address, "peer")
    return endpoints


@pytest.mark.parametrize(
    ("host", "hosts"),
    [
        ("127.0.0.1", ["127.0.0.1"]),
        ("[::1]", ["[::1]"]),
        ("*", ["*"]),
        ("[::]", ["[::]"]),
        ("both.test", ["127.0.0.1", "[::1]"]),
        ("debian.test", ["*"]),  # the local host name, which other hosts resolve differently
        ("127.0.1.1", ["127.0.1.1"]),
    ],
)
def test_where_a_node_listens(host, hosts):
    assert bound(f"tcp://{host}:7101") == [f"tcp://{host}:7101" for host in hosts]


def test_non_local_addresses_of_a_name_are_skipped():
    port = tcp_port("tcp://away.test:0")
    assert [endpoint.rpartition(":")[0] for endpoint in port.endpoints] == ["tcp://127.0.0.1"]
    port.close()


def test_a_non_local_address_is_rejected():
    reason = os.strerror(errno.EADDRNOTAVAIL)
    with pytest.raises(PortInUse, match=facts(f"json ... tcp://192.0.2.1:7101 ... {reason} ... `bind`")):
        tcp_port("tcp://192.0.2.1:7101")
    with pytest.raises(PortInUse, match=facts("json ... tcp://unknown.test:7101 ... not known")):
        tcp_port("tcp://unknown.test:7101")


@pytest.mark.slow
def test_a_node_waits_for_an_address_that_its_machine_does_not_have_yet(names, monkeypatch, caplog):
    """After a power failure, the DNS and DHCP servers are restarting too."""
    monkeypatch.setattr(listening, "ADDRESS_POLL_SECONDS", 0.01)
    wait_for_addresses(["tcp://*:7101", "tcp://[::]:7101", "tcp://both.test:7101", "tcp://127.0.0.1:7101"])
    assert caplog.text == ""
    waiting = threading.Thread(target=wait_for_addresses, args=(["tcp://late.test:7101"],), daemon=True)
    waiting.start()
    eventually(lambda: caplog.messages)
    names["late.test"] = ["192.0.2.1"]
    waiting.join(0.1)
    assert waiting.is_alive()
    names["late.test"] = ["192.0.2.1", "127.0.0.1"]
    waiting.join(PATIENT_SECONDS)
    assert not waiting.is_alive()
    assert caplog.messages == [
        "tcp://late.test:7101 is not a local address yet (Name or service not known): waiting for it; "
        "if this address is forwarded to the node, set a local listen address under `bind`"
    ]


@pytest.mark.slow
def test_bind_waits_for_a_port_used_by_an_outgoing_connection(monkeypatch):
    with socket.create_server(("127.0.0.1", 0)) as server:
        # A port that `connect` picks may be shared with other connections, which would keep it in use.
        connection = socket.create_connection(server.getsockname(), source_address=("127.0.0.1", 0))
        address = f"tcp://127.0.0.1:{connection.getsockname()[1]}"
        monkeypatch.setattr(listening, "BIND_TIMEOUT_SECONDS", 0.2)
        with pytest.raises(PortInUse, match=facts(f"json ... {address} ... outgoing connection")):
            tcp_port(address)
        monkeypatch.setattr(listening, "BIND_TIMEOUT_SECONDS", 20)
        # A reset frees the port immediately.
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, b"\1\0\0\0\0\0\0\0")
        threading.Timer(0.3, connection.close).start()
        port = tcp_port(address)
        assert port.endpoints == [address]
        port.close()


def test_bind_fails_immediately_if_the_port_has_a_listener(monkeypatch):
    monkeypatch.setattr(listening, "BIND_TIMEOUT_SECONDS", 2 * PATIENT_SECONDS)
    with socket.create_server(("127.0.0.1", 0)) as server:
        begun = time.monotonic()
        with pytest.raises(PortInUse, match=facts("in use ... listens there")):
            tcp_port(f"tcp://*:{server.getsockname()[1]}")
        assert time.monotonic() - begun < listening.BIND_TIMEOUT_SECONDS / 2
