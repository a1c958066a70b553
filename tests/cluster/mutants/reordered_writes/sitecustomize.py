"""With this directory on PYTHONPATH, nodes reverse the writes that arrive together, and no session keeps an order."""

import sys

if "zraft.cli.node" in sys.orig_argv:
    from zraft.flow.batching import Batcher
    from zraft.protocol.kinds import RequestKind
    from zraft.statemachine.sessions import Sessions

    add, open_session = Batcher.add, Sessions.open

    def add_in_front(self, kind, row):
        add(self, kind, row)
        if kind.is_write:
            rows = self.waiting[RequestKind.WRITE]
            rows.insert(0, rows.pop())

    def open_unordered(self, session_id, index, now_ms, owner="", is_ordered=True):
        open_session(self, session_id, index, now_ms, owner, False)

    Batcher.add, Sessions.open = add_in_front, open_unordered
else:
    from zraft.client.core.calls import outbox

    outbox._end_of_batch = lambda calls, begin: begin + 1  # a batch would keep its order
