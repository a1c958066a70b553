"""Loads a node's YAML configuration file as an immutable, validated `Config`. See configs/ for examples."""

from zraft.node.config.reader import load_config, parse_config
from zraft.node.config.settings import ACTORS, Addresses, Config, parse_address, parse_node_id

__all__ = [
    "ACTORS",
    "Addresses",
    "Config",
    "load_config",
    "parse_address",
    "parse_config",
    "parse_node_id",
]
