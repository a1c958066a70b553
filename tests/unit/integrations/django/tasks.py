"""The tasks of the tests of the Django app. Import this only while Django has settings."""

import sys

from django.tasks import task

calls = []
"""What the tasks were called with. The fixture `site` clears it."""


@task
def echo(value=None, **options):
    calls.append(value)
    return value


@task
async def echo_later(value):
    return value


@task(max_attempts=3, takes_context=True)
def flaky(context, failures):
    calls.append(context.attempt)
    if len(calls) <= failures:
        raise ValueError(f"no luck in attempt {context.attempt}")
    return context.task_result.id


@task(max_attempts=3)
def misbehave(how):
    calls.append(how)
    return {"large": lambda: "x" * 2_000_000, "object": object, "exit": sys.exit}[how]()


@task
def hook():
    """Call what a test has put into `calls`."""
    return calls[0]()


@task(unique="only")
def alone():
    pass


def plain():
    calls.append("plain")
