"""A call, from its start to its result or error.

`outbox` packs calls into frames, `call` has the attempts of each, `responses` handles what returns, and `pending` ends
them. `session` numbers writes, and `deferrals` retries those that the session could not execute. `denials` holds calls
while credentials are rotated.
"""
