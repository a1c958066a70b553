"""The reference model of prefix permissions. It omits ranges that span adjacent prefixes."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from zraft.protocol.codec import Op, prefix_end
from zraft.protocol.permissions import Permissions
from zraft.protocol.txn_schema import Delete, Put, Transaction, parse_transaction


def is_permitted(permissions: Permissions, op: int, arguments: Sequence[Any], foreign_leases: set[int]) -> bool:
    """Whether a restricted client may execute a command other than RENEW and REVOKE."""

    def allows(element: Any) -> bool:
        if isinstance(element, Transaction):
            return all(allows(each) for part in element for each in part)
        if isinstance(element, Put):
            return element.key.startswith(permissions.write.prefixes) and element.lease not in foreign_leases
        space = permissions.write if isinstance(element, Delete) else permissions.read
        start, end = element.start, element.end
        return (end is not None and end <= start) or any(
            start.startswith(prefix) and (end == prefix_end(prefix) or (end or b"").startswith(prefix))
            for prefix in space.prefixes
        )

    if op == Op.TRANSACTION:
        return allows(parse_transaction(tuple(arguments)))
    return op == Op.GRANT or (op in (Op.SET, Op.DELETE, Op.CAS) and allows(Put(arguments[0], b"")))
