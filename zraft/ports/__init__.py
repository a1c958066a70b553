"""The sockets that lead out of a node. Each port belongs to one actor, and sending never blocks.

`router` is the client port and the receiving half of `peers`. `tcp` serves JSON lines and HTTP, `cluster` connects the
JSON lines gateway to the nodes, and `zap` brings handshakes to the authenticator.

libzmq accepts connections and reads from them without limit, even while an actor is stalled. So each ROUTER has a
`guard`, which closes the connections that exceed its `slots` or its `input_limit`. The `gatekeeper` thread runs the
guards, and admits a new connection only when the port's actor is reading.
"""
