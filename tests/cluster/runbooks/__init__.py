"""Runs the command blocks of the operator guides on real nodes with authentication, while a client writes.

A test takes its commands from the guides (`manual.py`), and an `Operator` pastes them into a shell. Only paths,
addresses and placeholders are replaced. Stand-ins for systemd (`machine.py`) and Kubernetes (`kubernetes.py`) start the
nodes as the files in deploy/ specify, and one for pip (`packages.py`) fills the virtualenvs. They do not emulate users,
sandboxes, DNS or resource limits.
"""
