"""The actors of a node. They never import each other and communicate only through `zraft.messages`.

These files make the decisions about one `client.set`:

1. The client
   - `client/operations.py`, `client/requests.py`: validate the arguments, and build the request.
   - `client/io/thread.py`, or `client/io/event_loop.py` for `AsyncClient`: run the sockets, and pass the request to
     `client/core/`, which makes the decisions but does no I/O.
   - `client/core/core.py`, `client/core/routing/route.py`, `client/core/calls/responses.py`: choose the leader,
     retry, and finally complete the call.
   - `client/core/calls/outbox.py`, `client/core/calls/session.py`: give it a sequence number, and batch it with other
     writes.
   - `protocol/codec.py`, `protocol/wire/clients.py`: encode the command, and the frame around it.

2. `frontend`
   - `ports/router.py`: receives the frame.
   - `actors/frontend/actor.py`: authorizes (`auth/access.py`) and admits it, as its row in `protocol/kinds.py` says.
   - `actors/frontend/pending.py`: keeps it under a *token*, by which the other actors know it.
   - `flow/costs.py`, `flow/scheduler.py`, `flow/batching.py`: decide when it may enter the log.
   - `actors/frontend/handlers.py`: sends a group of commands, still encoded, in one `Propose`.

3. `consensus`
   - `actors/consensus/running.py`: calls `Raft.propose`, and carries out what `Raft.take_output` returns.
   - `raft/raft.py`, `raft/leader.py`, `raft/log.py`: append it to the log in memory.
   - `actors/consensus/pending_requests.py`: remembers the token of each log index.
   - `raft/replication.py`, `raft/progress.py`: decide what to send to each follower.
   - `protocol/wire/peers.py`: encodes the entries once, for both the log and the peers.

4. `transport`
   - `actors/transport.py`, `ports/peers.py`: send it, and check and receive it on each follower.
   - `raft/follower.py`: appends it to the follower's log, and prepares the acknowledgment that `log_writer` sends after
     its sync.

5. `log_writer`
   - `actors/log_writer.py`, `storage/log/wal.py`: write all pending entries with one `fdatasync`, then acknowledge.

6. `consensus`
   - `raft/leader.py`: commits it once it is durable on a quorum.
   - `raft/applying.py`: passes it to `applier` once it is also durable locally.

7. `applier`
   - `actors/applier/actor.py`, `statemachine/machine.py`: compute all changes of the entry first, then make them
     together, and respond.
   - `statemachine/sessions.py`: gives a duplicate the original result, without applying it again.
   - `statemachine/write_set.py`, `statemachine/store.py`: stage the key in a *write set*, store it, and record it in
     the history.

8. `frontend`
   - `actors/frontend/responses.py`: sends one frame of responses to each client.

Where to find other mechanisms:

- The phases of `consensus`: `actors/consensus/actor.py`.
- Replacing damaged files from memory: `LogDamaged` and `NeedSnapshot` in `messages.py`.
- Repairs and safety stops: `actors/consensus/repair.py`, `raft/follower.py`.
- Waking idle workers: `actors/applier/queue_waiters.py`.
- Changed and wrong addresses: `actors/consensus/addresses.py`, `diagnosis/links.py`, `diagnosis/mismatches.py`.
- Starting a restored cluster: `actors/consensus/restore_guard.py`.
"""
