"""What SIGHUP does to the connection settings of the gateway and the console."""

from __future__ import annotations

import logging
from collections.abc import Sequence

from zraft.cli.shared.session import CliSession
from zraft.client.credentials import find_credentials
from zraft.errors import ZraftError


def check_reload(session: CliSession, endpoints: Sequence[str]) -> tuple[int, str]:
    """Validate the configuration file and the credentials again. Return a log level and the outcome.

    A client rereads its credentials for each connection and discovers new members, so nothing has to be applied.
    """
    try:
        find_credentials(None)
        wanted = session.endpoints()
    except ZraftError as error:
        return logging.ERROR, f"reload failed, so the previous settings stay in effect: {error}"
    if set(wanted) != set(endpoints):
        return logging.WARNING, f"reloaded; restart to apply the changed endpoints in {session.config}"
    return logging.INFO, "reloaded; changed options need a restart"
