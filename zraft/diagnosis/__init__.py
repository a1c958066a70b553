"""Turns node statuses into named problems, without I/O.

`zraft-cli health`, `status` and `top` and the console diagnose the statuses of all nodes. Each node diagnoses its own
status for `/readyz` and for the metric `zraft_problem`, on which the alerts rest. To add a problem, see `checks.py`.
`rates.py` derives the rates and latencies that `top` and the console show.
"""

from zraft.diagnosis.checks import CHECKS
from zraft.diagnosis.problems import Problem, assess, diagnose, diagnose_self, failed_nodes, why_not_stop
from zraft.diagnosis.view import ClusterView, FailedReport, Report, most_authoritative

__all__ = [
    "CHECKS",
    "ClusterView",
    "FailedReport",
    "Problem",
    "Report",
    "assess",
    "diagnose",
    "diagnose_self",
    "failed_nodes",
    "most_authoritative",
    "why_not_stop",
]
