"""The settings that all adapters have, and the client that they share."""

import os
from functools import cache

import zraft


def connect(endpoints: str | None, credentials: str | None, prefix: str | None, folder: str) -> zraft.Client:
    """Return the namespace of an adapter. This sends no request, and the result also works in a forked child.

    Frameworks create a backend or connection for each thread or request, so a process keeps one client for each
    setting. That is never closed.

    Args:
        endpoints, credentials: As for `Client`, which takes None from the environment.
        prefix: Where all keys are stored. None means `folder` within `ZRAFT_PREFIX`.
        folder: The adapter's own name, with a slash.
    """
    client = _client(endpoints, credentials, frozenset(each for each in os.environ.items() if "ZRAFT_" in each[0]))
    return client.namespace(os.environ.get("ZRAFT_PREFIX", "") + folder if prefix is None else prefix)


@cache
def _client(endpoints: str | None, credentials: str | None, environment: object) -> zraft.Client:
    """`environment` is only for the cache, because an application's tests start a new cluster for each of them."""
    return zraft.Client(endpoints, credentials=credentials)
