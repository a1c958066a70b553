"""A node emits no warning, an inherited warnings filter cannot stop it, and it changes none of its application's."""

import os
import subprocess
import sys
import warnings
from contextlib import closing

from zraft import start_node
from zraft.local.ports import PortReservation
from zraft.testing import Cluster

SITE = """
import sys, warnings

def warn(event, arguments):
    if event == "import" and arguments[0] == "yaml":
        warnings.warn("deprecated import", DeprecationWarning)
    if event == "open" and "meta" in str(arguments[0]):
        warnings.warn("deprecated call", DeprecationWarning)

sys.addaudithook(warn)
"""


def test_a_node_logs_warnings_that_the_environment_turns_into_errors(tmp_path, monkeypatch):
    (tmp_path / "sitecustomize.py").write_text(SITE)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
    monkeypatch.setenv("PYTHONWARNINGS", "error")
    with Cluster(nodes=1) as cluster:
        cluster.start()
        with cluster.client() as client:
            client.set("k", "v")
        log = cluster.nodes["n1"].log()
    assert "deprecated import" in log and "deprecated call" in log


def test_a_program_that_restarts_its_node_gets_no_warning(tmp_path):
    with closing(PortReservation()) as ports:
        member = {kind: f"tcp://127.0.0.1:{ports.take()}" for kind in ("client", "peer")}
        config = {"node": "n1", "data_dir": str(tmp_path), "cluster": {"n1": member}}
        program = f"import zraft; zraft.start_node({config}).stop(); zraft.start_node({config}).stop()"
        environment = {**os.environ, "PYTHONWARNINGS": "always"}
        done = subprocess.run([sys.executable, "-c", program], env=environment, capture_output=True, text=True)
    assert done.returncode == 0 and "Warning" not in done.stderr and "Traceback" not in done.stderr, done.stderr


def test_starting_a_node_leaves_the_warnings_filters_alone(tmp_path):
    """Any new filter makes Python show the program's once-only warnings again."""
    with closing(PortReservation()) as ports:
        member = {kind: f"tcp://127.0.0.1:{ports.take()}" for kind in ("client", "peer")}
        before = list(warnings.filters)
        start_node({"node": "n1", "data_dir": tmp_path, "cluster": {"n1": member}}).stop()
    assert warnings.filters == before
