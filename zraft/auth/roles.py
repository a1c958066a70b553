"""Roles, and the requests that each role permits."""

from __future__ import annotations

from collections.abc import Mapping
from enum import IntEnum

from zraft.protocol.wire import KINDS_WITHOUT_EFFECT, RequestKind


class Role(IntEnum):
    """A client's permissions. Each role includes the permissions of the lower roles."""

    READ = 1
    WRITE = 2
    ADMIN = 3

    @property
    def word(self) -> str:
        return self.name.lower()


ROLES: Mapping[str, Role] = {role.word: role for role in Role}

_READ = {*KINDS_WITHOUT_EFFECT, RequestKind.CLUSTER}
_WRITE = {RequestKind.WRITE, RequestKind.COMMAND}
REQUIRED_ROLE: Mapping[int, Role] = {
    kind: Role.READ if kind in _READ else Role.WRITE if kind in _WRITE else Role.ADMIN for kind in RequestKind
}
"""The minimum role for each request kind. Unknown kinds require Role.ADMIN."""
