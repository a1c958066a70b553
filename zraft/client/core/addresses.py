"""The form of an endpoint, and those of a local cluster."""

import re

DEFAULT_ENDPOINTS = ("tcp://127.0.0.1:7101", "tcp://127.0.0.1:7102", "tcp://127.0.0.1:7103")

# Accept only what ZeroMQ accepts: it raises on an invalid endpoint, and endpoints also arrive from the network.
_ENDPOINT = re.compile(r"tcp://(?:\[[0-9A-Fa-f:.%\w]+\]|[0-9A-Za-z][\w.;%-]*):(\d{1,5})", re.ASCII)


def is_endpoint(text: str) -> bool:
    """Return whether `text` is ``tcp://host:port`` with a valid port. An IPv6 address must be in brackets."""
    match = _ENDPOINT.fullmatch(text)
    return match is not None and 1 <= int(match[1]) <= 65535
