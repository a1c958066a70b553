"""Overload control: what may be admitted, queued and in flight, and who is served next. It does no I/O.

Start with `limits`, which lists the limits that depend on each other, in the order in which a request meets them.

All work is measured in one unit of *cost* (`costs`). Writes, reads and watches use the same kind of `fair_queue`, and
adaptive `windows` limit what is in flight. Under overload, a write first waits in its client, and then in its
connection's *lane* of the fair queue (`scheduler`). A node that reaches its limits responds BUSY, to its heaviest
connections first (`admission`). A node cannot know which callers have given up, so once no call succeeds, the client
shortens the queue itself, and drops what it cannot finish (`client/core/overload/throttle.py`).
"""
