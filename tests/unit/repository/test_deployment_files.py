"""The alerts, the dashboard and the container files in deploy/ match the code."""

import json
import re
import shutil
import subprocess
from pathlib import Path

import pytest
import yaml

from zraft.actors.monitor.actor import CATCH_UP_MS
from zraft.actors.monitor.metrics import METRICS, process_metrics
from zraft.bus.status_gatherer import STATUS_TIMEOUT_MS
from zraft.config import load_config

DEPLOY = Path(__file__).resolve().parents[3] / "deploy"
RULES = DEPLOY / "prometheus" / "rules.yml"


def names_in(expression):
    return {re.sub(r"_(bucket|sum|count)$", "", name) for name in re.findall(r"\b(?:zraft|process)_\w+", expression)}


def known_names():
    return {metric.name for metric in METRICS} | {metric.name for metric, _ in process_metrics()}


def test_alerts_use_metrics_that_nodes_have():
    rules = [rule for group in yaml.safe_load(RULES.read_text())["groups"] for rule in group["rules"]]
    assert {name for rule in rules for name in names_in(rule["expr"])} <= known_names()


def test_the_dashboard_uses_metrics_that_nodes_have():
    panels = json.loads((DEPLOY / "grafana" / "dashboard.json").read_text())["panels"]
    expressions = [target["expr"] for panel in panels for target in panel["targets"]]
    assert expressions and {name for expression in expressions for name in names_in(expression)} <= known_names()


@pytest.mark.skipif(shutil.which("promtool") is None, reason="needs promtool, which comes with Prometheus")
def test_each_alert_fires_for_its_fault_alone():
    command = ["promtool", "test", "rules", RULES.with_name("rules_test.yml")]
    ran = subprocess.run(command, capture_output=True, text=True)
    assert ran.returncode == 0, ran.stdout + ran.stderr


def configs_in(file):
    """The configurations of a node in a container file."""
    documents = list(yaml.safe_load_all((DEPLOY / file).read_text()))
    if file == "compose.yaml":
        return [each["content"] for each in documents[0]["configs"].values()]
    return [document["data"]["node.yaml"] for document in documents if document["kind"] == "ConfigMap"]


@pytest.mark.parametrize("file", ["compose.yaml", "kubernetes.yaml"])
def test_nodes_in_containers_have_a_valid_configuration(file, tmp_path):
    [text] = configs_in(file)
    path = tmp_path / "node.yaml"
    path.write_text(text)
    config = load_config(path)
    assert (len(config.cluster), config.http, config.insecure) == (3, "tcp://*:7401", False)


def test_kubernetes_waits_for_the_answer_of_a_slow_node():
    documents = yaml.safe_load_all((DEPLOY / "kubernetes.yaml").read_text())
    [stateful_set] = (document for document in documents if document["kind"] == "StatefulSet")
    [container] = stateful_set["spec"]["template"]["spec"]["containers"]
    for probe in ("livenessProbe", "readinessProbe"):
        assert container[probe]["timeoutSeconds"] * 1000 > STATUS_TIMEOUT_MS + CATCH_UP_MS
