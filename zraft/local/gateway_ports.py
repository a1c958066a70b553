"""Chooses the ports of a local cluster's etcd gateways."""

from __future__ import annotations

import socket
from collections.abc import Sequence

from zraft.errors import ConfigError
from zraft.local.ports import HOST
from zraft.net.addresses import split_endpoint
from zraft.node.config import Config

ETCD_PORTS = (2379, 22379, 32379)
"""The preferred ports, which match the local clusters in etcd's documentation."""
PORT_OFFSET = 300
"""The offset from a node's client port to its gateway's port, if no preferred port is available."""


def gateway_urls(settings: Sequence[Config], first_port: int | None) -> dict[str, str]:
    """Return the URL of each node's gateway. Raises ConfigError if a port is unavailable."""
    if first_port is not None:
        ports = list(range(first_port, first_port + len(settings)))
    else:
        # All or none, so that the well-known ports never lead to a mixture of two clusters.
        ports = list(ETCD_PORTS[: len(settings)]) if all(map(is_free, ETCD_PORTS)) else []
        ports += [_client_port(config) + PORT_OFFSET for config in settings[len(ports) :]]
    for port in ports:
        if not is_free(port):
            raise ConfigError(f"port {port} is not available for an etcd gateway; choose other ports with --etcd-port")
    return {config.node: f"http://{HOST}:{port}" for config, port in zip(settings, ports, strict=True)}


def _client_port(config: Config) -> int:
    return int(split_endpoint(config.bind_client)[1])


def is_free(port: int) -> bool:
    try:
        socket.create_server((HOST, port)).close()
    except (OSError, OverflowError):
        return False
    return True
