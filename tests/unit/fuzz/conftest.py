"""Runs a test case once per seed, with limits on its CPU time and memory."""

import resource
import sys
import time
from random import Random

import pytest

MAX_CPU_SECONDS = 5.0  # a case takes about a millisecond
MAX_GROWTH = 64 * 1024 * (1024 if sys.platform == "darwin" else 1)  # ru_maxrss is in bytes there, and otherwise in KiB
MAX_MESSAGE = 1000
LONG = [pytest.mark.long, pytest.mark.timeout(900)]


@pytest.fixture(params=[pytest.param(1, id="short"), pytest.param(20, id="long", marks=LONG)])
def fuzz(request):
    """Return `run(case, seeds, errors)`. `case(rng)` must return, or raise one of `errors` with a one-line message."""

    def run(case, seeds, errors=()):
        failures, rejected = {}, 0
        seeds *= request.param
        for seed in range(seeds):
            started, peak = time.thread_time(), resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
            try:
                case(Random(seed))
            except errors as error:
                rejected += 1
                if not (0 < len(str(error)) <= MAX_MESSAGE and str(error).isprintable()):
                    failures.setdefault("unclear message", f"seed {seed}: {str(error)[:300]!r}")
            except Exception as error:
                place = pytest.ExceptionInfo.from_current().traceback[-1]
                failures.setdefault(f"{place.path}:{place.lineno + 1}", f"seed {seed}: {repr(error)[:200]}")
            assert time.thread_time() - started < MAX_CPU_SECONDS, f"seed {seed}"
            assert resource.getrusage(resource.RUSAGE_SELF).ru_maxrss - peak < MAX_GROWTH, f"seed {seed}"
        if failures:
            pytest.fail("\n".join(f"{place}: {failure}" for place, failure in failures.items()), pytrace=False)
        assert not errors or 0 < rejected < seeds, "the mutations must produce both valid and invalid input"

    return run
