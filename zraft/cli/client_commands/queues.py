"""zraft-cli queues: shows job queues and their items, and requeues dead letters."""

from __future__ import annotations

import click

from zraft.cli.shared.session import SessionGroup


@click.group("queues", cls=SessionGroup, short_help="Inspect job queues, and requeue dead letters.")
def queues_group() -> None:
    """Inspect job queues, and requeue their dead letters."""
