"""Overload control: what may be admitted, queued and in flight, and whose turn it is. It does no I/O.

Start with `limits`, which lists the limits that depend on each other, in the order in which a request meets them.
"""
