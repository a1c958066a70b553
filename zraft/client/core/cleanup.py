"""Finishes the requests that would leave a lease behind if they ended with their caller's timeout or cancellation."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from zraft.client.core.calls import Calls
from zraft.client.core.leases import revoke
from zraft.client.core.link import Call, OnDone
from zraft.client.core.requests import Request
from zraft.errors import ZraftError
from zraft.protocol.codec import Op

CLEANUP_SECONDS = 60.0  # after the caller's deadline; long enough for an election or a restart


def with_error_as_response(on_done: OnDone) -> OnDone:
    """Deliver an error in place of the response. Raising it would hide the outcomes of the concurrent requests."""
    return lambda response, error: on_done(response if error is None else error, None)


class Cleanup:
    """The abandoned grants and revocations of leases that were meant for a write's `ttl=`."""

    def __init__(self, calls: Calls, submit: Callable[[Request, float, OnDone], Call]) -> None:
        self._calls = calls
        self._submit = submit
        self._adopted: dict[Call, None] = {}

    def adopt(self, call: Call) -> bool:
        """Continue a call in the background, without its callback. Return False if it needs no cleanup."""
        request = call.request
        is_needed = request.op == Op.REVOKE or (request.op == Op.GRANT and call.may_be_applied)
        if not (request.cleans_up and is_needed) or call in self._adopted:
            return False

        def on_done(response: Any, error: ZraftError | None) -> None:
            del self._adopted[call]
            if request.op == Op.GRANT and error is None:
                revocation = self._submit(revoke(response)._replace(cleans_up=True), call.deadline, _ignore)
                if not revocation.done:
                    self.adopt(revocation)

        self._adopted[call] = None
        call.on_done = on_done
        call.deadline += CLEANUP_SECONDS
        self._calls.add(call)
        return True

    def clear(self) -> None:
        """Drop all calls, because their lease ids mean something else in the cluster that has replaced theirs."""
        for call in self._adopted:
            self._calls.end(call)
        self._adopted.clear()


def _ignore(response: Any, error: ZraftError | None) -> None:
    pass
