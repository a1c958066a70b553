"""Fault injection for running nodes: faulty disks and links, and the requests that control them."""
