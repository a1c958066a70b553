"""A number in the configuration may exceed the 64 bits of a message without ending the node."""

from contextlib import closing
from urllib.request import urlopen

import pytest

import zraft
from tests.patience import PATIENT_SECONDS
from zraft.local.ports import PortReservation

LARGE = 1 << 70
SETTINGS = {
    "profile": {"profile": LARGE},
    "timers": {"heartbeat_ms": LARGE, "election_timeout_ms": [2 * LARGE, 3 * LARGE]},
    "limits": {
        "snapshot": dict.fromkeys(("entries", "bytes", "keep"), LARGE),
        **dict.fromkeys(("history_bytes", "quota_bytes", "repairs_per_day"), LARGE),
    },
}


@pytest.mark.parametrize("name", SETTINGS)
def test_a_node_runs_with_settings_beyond_64_bits(tmp_path, capfd, name):
    with closing(PortReservation()) as ports:
        client, peer, http = (f"127.0.0.1:{ports.take()}" for _ in range(3))
        cluster = {"n1": {"client": client, "peer": peer}}
        config = {"node": "n1", "data_dir": tmp_path, "cluster": cluster, "http": http, **SETTINGS[name]}
        with zraft.start_node(config) as node, urlopen(f"http://{http}/metrics", timeout=PATIENT_SECONDS) as response:
            assert b"zraft_term" in response.read()
            assert node.is_running
    assert "Traceback" not in capfd.readouterr().err
