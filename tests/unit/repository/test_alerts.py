"""The problems of `zraft-cli health`, the alerts, the alerts' tests and the reference stay in step."""

import json
import re
import shutil
import subprocess
from pathlib import Path

import pytest
import yaml

from zraft.diagnosis import CHECKS

ROOT = Path(__file__).resolve().parents[3]
RULES = ROOT / "deploy/prometheus/rules.yml"
ALERTS = {rule["alert"] for group in yaml.safe_load(RULES.read_text())["groups"] for rule in group["rules"]}
REFERENCE = (ROOT / "docs/reference/monitoring.md").read_text()
TABLE = REFERENCE.partition("## Problems and alerts\n")[2].partition("\n## ")[0]
ALERT_CELLS = dict(re.findall(r"^\| `(\w+)`[ †]*\| (.*?) \|", TABLE, re.MULTILINE))


def alert_for(problem):
    return re.match(r"`(\w+)`", ALERT_CELLS[problem])[1]


def test_the_reference_describes_every_problem_and_alert():
    assert set(ALERT_CELLS) == {check.name for check in CHECKS}
    assert set(re.findall(r"^\|[^|]*\| `(\w+)`", TABLE, re.MULTILINE)) == ALERTS
    marked = set(re.findall(r"^\| `(\w+)` †", TABLE, re.MULTILINE))
    assert marked == {check.name for check in CHECKS if not check.exported}


@pytest.mark.parametrize("problem", [check.name for check in CHECKS])
def test_a_problem_has_an_alert_or_a_reason_to_have_none(problem):
    assert re.match(r"none: \w", ALERT_CELLS[problem]) or alert_for(problem) in ALERTS


def test_the_alerts_select_only_exported_problems():
    selectors = re.findall(r'problem(?:=|=~|!~)"(.*?)"', RULES.read_text())
    selected = {name for selector in selectors for name in selector.split("|")}
    assert selected and selected <= {check.name for check in CHECKS if check.exported}


@pytest.mark.slow
def test_every_alert_has_a_test_in_which_it_fires():
    tests = [test for file in RULES.parent.glob("*_test.yml") for test in yaml.safe_load(file.read_text())["tests"]]
    assert {each["alertname"] for test in tests for each in test["alert_rule_test"] if each["exp_alerts"]} == ALERTS


@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("promtool"), reason="needs promtool, which comes with Prometheus")
def test_an_exported_problem_fires_only_the_alert_that_the_reference_names(tmp_path):
    def scenario(problem):
        series = {"series": f'zraft_problem{{job="zraft", instance="n1", problem="{problem}"}}', "values": "1x7"}
        firing = {
            "expr": 'count by (alertname) (ALERTS{alertstate="firing"})',
            "eval_time": "7m",
            "exp_samples": [{"labels": f'{{alertname="{alert_for(problem)}"}}', "value": 1}],
        }
        return {"name": problem, "interval": "1m", "input_series": [series], "promql_expr_test": [firing]}

    tests = [scenario(check.name) for check in CHECKS if check.exported]
    file = tmp_path / "test.yml"
    file.write_text(json.dumps({"rule_files": [str(RULES)], "evaluation_interval": "1m", "tests": tests}))
    ran = subprocess.run(["promtool", "test", "rules", file], capture_output=True, text=True)
    assert ran.returncode == 0, ran.stdout + ran.stderr
