"""The checks that run at every step. Start with `invariants`; `reference` is the model of the state machine.

After every step, the simulator checks the four properties of the Raft paper (election safety, log matching, leader
completeness, state machine safety) and the rules of docs/internals/safety.md. A node may exit only for a reason that a
fault explains. A leader without a quorum or a working disk must step down in bounded time, and an undisturbed leader
must keep its term. Queues must stay bounded, and a working node must remove unneeded log within a second.

Ten seconds after the last fault, every client must be served, membership changes must be complete, all members must
have intact files and the same state, and every job must be done. Abandoned leases may expire at most a second late.
Finally, the recorded history must be linearizable. That includes the results of increments. Some clients move money
between accounts in transactions, and the sum of all accounts must not have changed.

The nodes must then come to rest without any request: no actor still waits for a read, a write or a transfer, or reports
an error. Requests can hide such faults, so in a quarter of the seeds the clients also pause from before the last fault
until the cluster is at rest.

Every seed without a profile has a pipelined client. Each of its writes is applied at most once, and never after one
that started later, if the cluster was at feature level 6 when it started.

In half of the seeds without a profile, clients send their reads and watches to followers and learners, and often read
a key just after writing it. Further clients only watch. The same checks apply, and a follower that lags must give its
clients back. In a fifth of the seeds, a fleet of clients watches one key.

In a third of the seeds without a profile, clients also send stale reads to random nodes. Each result must equal the
committed state at the revision that it reports. In all seeds, a restarted node may offer only a recent state to them.
"""
