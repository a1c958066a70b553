"""The queries that Grafana sends for the dashboard in deploy/, if a user changes no setting."""

import json
from pathlib import Path
from string import Template

DASHBOARD = json.loads((Path(__file__).parents[1] / "deploy" / "grafana" / "dashboard.json").read_text())
TARGETS = [target for panel in DASHBOARD["panels"] for target in panel["targets"]]
VARIABLES = {variable["name"]: variable for variable in DASHBOARD["templating"]["list"]}

DATA_SOURCE_INTERVAL = "15s"
"""The scrape interval that Grafana assumes for a query without a minimum step. It does not ask Prometheus."""


def query_of(target, job):
    """Return a target's expression with the shortest range that Grafana uses, which is four scrape intervals."""
    defaults = {name: variable["current"]["value"] for name, variable in VARIABLES.items() if "current" in variable}
    step = Template(target.get("interval", DATA_SOURCE_INTERVAL)).substitute(defaults)
    seconds = int(step[:-1]) * {"s": 1, "m": 60}[step[-1]]
    return Template(target["expr"]).substitute(job=job, __rate_interval=f"{4 * seconds}s")
