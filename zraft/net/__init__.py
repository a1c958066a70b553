"""Networking shared by nodes and clients: socket options, name resolution and connections."""
