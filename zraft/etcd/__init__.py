"""A gateway that serves the etcd v3 API from a zraft cluster. docs/reference/etcd.md lists what it supports.

Where to find the mechanisms:

- The etcd gateway's fast path: `etcd/direct.py`.
- Sharing etcd watches: `etcd/feeds.py`, `etcd/shared_feed.py`.
"""
