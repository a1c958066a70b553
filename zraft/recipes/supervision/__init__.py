"""What `Queue.work` and `Partitioner.run` share: both run handlers in threads or tasks until they are stopped.

- `supervisor`: one such call, with its stop, its first fatal error and its shutdown.
- `runners`: how it starts threads or tasks, and which handlers each kind accepts.
- `signals`: SIGTERM and SIGINT for all calls in a process.
"""
