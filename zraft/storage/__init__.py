"""Durable storage for the write-ahead log and snapshots, independent of Raft and the network.

All I/O goes through an injected `Disk`, so that tests can crash at every disk operation and verify that no acknowledged
data is lost.
"""
