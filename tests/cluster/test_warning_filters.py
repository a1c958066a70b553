"""A warnings filter that a node inherits cannot stop it."""

import os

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
