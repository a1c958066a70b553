"""Status notifications for systemd services with `Type=notify`. See sd_notify(3)."""

from __future__ import annotations

import os
import socket
from collections.abc import Callable
from contextlib import suppress


def find_notifier() -> Callable[[str], None] | None:
    """Return a function that sends notifications such as ``READY=1``, or None if not running under systemd."""
    address = os.environ.pop("NOTIFY_SOCKET", "")  # child processes are not the service
    if not address.startswith(("/", "@")):
        return None
    address = "\0" + address[1:] if address.startswith("@") else address

    def notify(text: str) -> None:
        with suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
            sender.setblocking(False)
            sender.sendto(text.encode(), address)

    return notify
