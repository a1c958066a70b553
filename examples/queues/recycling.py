"""A handler for `isolate=True` that has a soft time limit, and replaces its child process after 1,000 jobs."""

import itertools
import signal
import sys

numbers = itertools.count(1)  # each child counts its own jobs


def on_alarm(*_):
    raise TimeoutError("the soft time limit is over")


def handle(job):
    signal.signal(signal.SIGALRM, on_alarm)
    signal.alarm(50)
    try:
        ...  # does the job
    finally:
        signal.alarm(0)
    if next(numbers) >= 1000:
        job.done()
        sys.exit()
