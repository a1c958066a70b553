"""The commands for locks, elections, queues, leases and replicated objects."""
