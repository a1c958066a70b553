"""Recognizes a *handover*: the transaction that acknowledges a job and claims the next one with the same lease.

Nearly every job ends with one, and parsing and interpreting it would take a third of the time to apply it. Like
`set_groups`, this rejects nothing and decides nothing: it accepts only a valid transaction whose comparisons hold and
whose deletes find their keys. Anything else is left to the general path, which has the same result for a handover too.
"""

from __future__ import annotations

from zraft.protocol.key_layout import claim_of
from zraft.protocol.levels import LEVEL_5
from zraft.protocol.limits import Arguments
from zraft.protocol.txn_schema import fields_of_handover
from zraft.protocol.wire.values import Packer
from zraft.statemachine.record import create_revision_and_version_of, lease_of
from zraft.statemachine.write_set import WriteSet

Handover = tuple[bytes, bytes, bytes, int]
"""The name of a queue, the keys of the finished item and of its claim, and the claim's lease."""


def as_handover(writes: WriteSet, arguments: Arguments) -> Handover | None:
    """Return the handover that the unvalidated arguments of a transaction describe, if any."""
    match arguments:
        case _, ((_, item, _, _), _, (_, queue, _, None)), () if type(item) is type(queue) is bytes:
            claim = claim_of(queue, item)
        case _:
            return None
    if writes.permissions is not None or writes.contents.level < LEVEL_5:
        return None
    record = writes.find(claim)
    if record is None or not (lease := lease_of(record)) or writes.find(item) is None:
        return None
    expected = fields_of_handover(queue, item, claim, create_revision_and_version_of(record)[0], lease)
    # The encodings differ for values that are equal but invalid, such as 1.0 or True in place of 1.
    pack = Packer().pack
    return (queue, item, claim, lease) if arguments == expected and pack(arguments) == pack(expected) else None
