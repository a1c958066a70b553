"""Runs a module with one fast path switched off. Arguments: the name of the path, the module, and its arguments.

`patch` fails if its target is gone, so a switch cannot silently stop working after a rename.
"""

import runpy
import sys
from math import inf
from unittest.mock import patch


def _nothing(*_: object) -> None:
    return None


async def _at_once(*_: object) -> bool:
    return True


SWITCHES: dict[str, dict[str, object]] = {
    "write-batches": {"zraft.client.core.calls.outbox._end_of_batch": lambda calls, begin: begin + 1},
    "term-check": {"zraft.client.core.reads.term_check.WORTHWHILE_READS": inf},
    "spread": {"zraft.client.core.reads.spread.READS_SECONDS": 0},
    "deferred-pages": {"zraft.client.core.reads.deferred.MIN_DEFERRED_BYTES": inf},
    "shared-streams": {"zraft.client.core.watches.streams._shared": lambda streams: []},
    "turns": {"zraft.client.contention.Turn.wait": _at_once},
    "direct": {"zraft.etcd.api.direct": _nothing},
    "plain-update": {"zraft.etcd.api.plain_update": _nothing},
    "shared-feed": {"zraft.etcd.shared_feed.MIN_FEEDS": inf},
    "progress-scan": {"zraft.etcd.progress.MIN_SCANNED": inf},
}

if __name__ == "__main__":
    name, module = sys.argv.pop(1), sys.argv.pop(1)
    for target, replacement in SWITCHES[name].items():
        patch(target, replacement).start()
    runpy.run_module(module, run_name="__main__")
