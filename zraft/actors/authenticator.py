"""Decides who may connect to a node with keys, and tells the frontend which role each client has.

While it is dead, nobody new gets in, and open connections go on. ZeroMQ waits a few seconds for an answer, so that its
next incarnation still answers what was asked meanwhile.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

from zraft.auth.access import RefusalLog
from zraft.auth.connection import CLIENTS_DOMAIN, PEERS_DOMAIN
from zraft.bus.actor import Actor, Context
from zraft.messages import KnownKeys
from zraft.status import AuthenticatorStatus

if TYPE_CHECKING:  # what runs these actors without sockets does not load ZeroMQ
    from zraft.auth.node import NodeKeys
    from zraft.bus.zap_port import KeyQuestion, ZapPort

LOOK_MS = 500
"""Between two looks at the file `clients`. A change counts after two."""

_REASONS = {
    CLIENTS_DOMAIN: "it is not in the file `clients` of this node",
    PEERS_DOMAIN: "it is not the key of the nodes, and wants to connect as one",
}

log = logging.getLogger(__name__)


class Authenticator(Actor):
    """`keys`: outlives the incarnations, and so do the last clients that could be read."""

    name = "authenticator"

    def __init__(self, context: Context, keys: NodeKeys) -> None:
        super().__init__(context)
        self.keys = keys
        self.port: ZapPort = context.ports["zap"]
        self.refusals = RefusalLog(log)
        self.refused = 0

    def on_start(self) -> None:
        """Tell the frontend, and begin to look at the file."""
        self.tell_frontend()
        self.wakeup_ms = self.context.now_ms() + LOOK_MS

    def on_neighbour_restarted(self, name: str) -> None:
        """Tell the next incarnation of the frontend, which knows no client."""
        if name == "frontend":
            self.tell_frontend()

    def on_wakeup(self, now_ms: int) -> None:
        """Look whether the file `clients` has changed."""
        self.wakeup_ms = now_ms + LOOK_MS
        if self.keys.refresh():
            self.tell_frontend()

    def tell_frontend(self) -> None:
        """Send the clients and their roles."""
        known = {key: (client.name, int(client.role)) for key, client in self.keys.known().items()}
        self.context.send("frontend", KnownKeys(known))

    def receive_frames(self, port: str, frames: list[KeyQuestion]) -> None:
        """Answer ZeroMQ."""
        for question in frames:
            is_known = self.keys.may_connect(question.key, question.domain)
            self.port.answer(question, is_known)
            if not is_known:
                self.refused += 1
                reason = _REASONS.get(question.domain, "")
                self.refusals.add(self.context.now_ms(), question.address, f"the key {question.key}", reason)

    def status(self) -> AuthenticatorStatus:
        """Tell which `clients` is in force, and what is wrong with the file."""
        clients = self.keys.clients
        return {
            "access": {
                "clients": len(clients.by_key),
                "fingerprint": clients.fingerprint(),
                "trouble": self.keys.trouble,
            },
            "access_refused": self.refused,
        }
