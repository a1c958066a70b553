"""Where a call goes, and what happens when that node fails.

`route` chooses the destination, and `failover` retries what is lost. `link` has the health of one connection, whose
timers `patience` lengthens while its node is busy. `leader_probe` waits for a new or a directly reachable leader,
`question` finds lost requests, and `connection_log` logs failed, lost and regained connections.
"""
