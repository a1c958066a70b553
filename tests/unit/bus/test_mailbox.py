"""Credits on real inproc sockets."""

import pytest

from zraft.bus.mailbox import Mailbox, Outbox
from zraft.flow.limits import CREDIT_BYTES, CREDIT_MESSAGES
from zraft.messages import Apply


@pytest.mark.slow
@pytest.mark.parametrize("size", [0, 1024 * 1024])
def test_credit_runs_out_and_returns_and_nothing_is_dropped(context, size):
    outbox, other_outbox = Outbox(context, "node"), Outbox(context, "node")
    sender, receiver = Mailbox("sender", outbox), Mailbox("receiver", other_outbox)
    limit = CREDIT_BYTES // size if size else CREDIT_MESSAGES
    for _ in range(2):
        with_credit = 0
        for number in range(limit + 10):
            with_credit += outbox.has_credit("receiver")
            outbox.send("receiver", ("sender", 1, 1, Apply(number, bytes(size), ())))
        assert 0.9 * limit < with_credit <= limit
        assert [envelope[3].first_index for envelope in iter(receiver.receive, None)] == list(range(limit + 10))
        assert sender.receive() is None, "no actor sees a Credit"
    for part in (sender, receiver, outbox, other_outbox):
        part.close()
