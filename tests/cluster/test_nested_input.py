"""Deeply nested input ends no program, even with the thread stacks of 1 MiB that Alpine's images have.

glibc takes that size from `ulimit -s`. `OVERFLOW` imitates an interpreter that misjudges it.
"""

import socket
import subprocess
import sys
from contextlib import closing
from http.client import HTTPConnection

import msgpack
import pytest
import zmq

from tests.cluster.limited_node import address_of, limited_node
from tests.patience import PATIENT_SECONDS
from tests.web.console import Console
from zraft.local.ports import PortReservation
from zraft.protocol.kinds import RequestKind
from zraft.protocol.wire.clients import ResponseStatus, pack_requests

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="requires Linux's resource limits")

LIMIT = "-s 1024"
PYTHON = ("sh", "-c", f'ulimit {LIMIT}; exec "$@"', "sh", sys.executable, "-m")
NESTED = [b"[" * 20_000, b'{"a":' * 20_000, b'{"op":' + b"[" * 9_000 + b"]" * 9_000 + b"}"]
JSON_KINDS = [RequestKind[name] for name in ("CHAOS", "COMPACT", "SNAPSHOT", "MEMBERS", "QUOTA")]
OVERFLOW = """
import json, os, threading

def start(thread, original=threading.Thread.start):
    thread.stack_bytes = threading.stack_size()
    threading.stack_size(thread.stack_bytes)  # reading it has reset it
    original(thread)

def raw_decode(decoder, s, idx=0, original=json.JSONDecoder.raw_decode):
    if s.count("[") + s.count("{") > 8_000 and getattr(threading.current_thread(), "stack_bytes", 0) < 2 << 20:
        os._exit(139)
    return original(decoder, s, idx)

threading.Thread.start, json.JSONDecoder.raw_decode = start, raw_decode
"""


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    site = tmp_path_factory.mktemp("site")
    (site / "sitecustomize.py").write_text(OVERFLOW)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PYTHONPATH", str(site), prepend=":")
        with limited_node(tmp_path_factory.mktemp("node"), LIMIT, chaos=True) as node:
            yield node


@pytest.mark.parametrize("kind", JSON_KINDS, ids=lambda kind: kind.name)
def test_the_client_port_rejects_nested_json(node, kind):
    with zmq.Context() as context, context.socket(zmq.DEALER) as dealer:
        dealer.rcvtimeo, dealer.linger = int(PATIENT_SECONDS * 1000), 0
        dealer.connect(node.options["endpoints"])
        for body in NESTED:
            dealer.send(pack_requests([(1, kind, body)]))
            ((_, status, _),) = msgpack.unpackb(dealer.recv())[2]
            assert status in (ResponseStatus.INVALID, ResponseStatus.REFUSED)


def test_the_json_port_rejects_nested_json(node):
    with socket.create_connection(address_of(node.config["json"]), PATIENT_SECONDS) as port, port.makefile() as lines:
        for line in NESTED:
            port.sendall(line + b"\n")
            assert lines.readline().startswith('{"ok": false')


def test_the_console_rejects_nested_json(node):
    pytest.importorskip("aiohttp")
    with Console([node.options["endpoints"]], program=(*PYTHON, "zraft.cli.web")) as console:
        assert [console.request("POST", "/api/entry", body).status for body in NESTED] == [400] * len(NESTED)


def test_the_gateway_rejects_nested_json(node):
    pytest.importorskip("ngh2")
    with closing(PortReservation()) as ports:
        address = f"127.0.0.1:{ports.take()}"
        command = [*PYTHON, "zraft.cli.etcd", "--listen", f"http://{address}", "-e", node.options["endpoints"]]
        with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as gateway:
            try:
                assert "listening on" in gateway.stderr.readline()
                for body in NESTED:
                    with closing(HTTPConnection(address, timeout=PATIENT_SECONDS)) as connection:
                        connection.request("POST", "/v3/kv/put", body)
                        assert connection.getresponse().status == 400
            finally:
                gateway.kill()
