"""Reads.

`term_check` fetches a second node's term, so that a read takes a single round trip. `spread` moves reads and watches
from a crowded leader to the follower that `home` chooses. `responders` remembers which nodes have served the calls, and
`deferred` leaves the decoding of pages to their callers.
"""
