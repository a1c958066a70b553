"""The message bus inside a node: actors, their inproc sockets, their threads, and the supervisor.

Start with `actor`, the interface of an actor and its ports, and `thread`, the event loop. `mailbox` has the inproc
sockets, `slot` the lifecycle of an actor, and `delivery` the rule for messages across restarts. `supervisor` restarts
actors that die, and its `watchdog` detects those that stall.
"""
