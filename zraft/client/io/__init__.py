"""Supplies the core with sockets and time.

`thread` (with `polling`) runs it for `Client`, and `event_loop` for `AsyncClient`. Both pass its frames to `sockets`.
`rotation` moves the connections to new credentials, and `log_relay` keeps log handlers out of `thread`.
"""
