"""Fills a cluster with the client of any release. Only the API of 0.1.0 is required.

Usage: old_writer.py ENDPOINTS. Evaluates each line of stdin as an expression, and prints the result.
"""

import sys
import threading
from contextlib import suppress

import zraft

JOBS = [b"%d" % number for number in range(5)]


def key_of(number):
    return b"k/%04d" % number


def write(client, first, end, value_bytes=0):
    """Set a range of numbered keys, each to its own name with padding. Return the last revision."""
    return max(client.set(key_of(number), key_of(number).ljust(value_bytes)) for number in range(first, end))


def write_recipes(client):
    """Store a queue and a key with a TTL, which need 0.2.0."""
    from zraft.recipes import Queue

    for job in JOBS:
        Queue(client, "jobs").put(job)
    client.set("leased", "value", ttl=3600)


def set_in_background(client, key, value):
    def attempt():
        with suppress(zraft.ZraftError):
            client.set(key, value)

    threading.Thread(target=attempt, daemon=True).start()


if __name__ == "__main__":
    with zraft.Client(sys.argv[1].split(","), 30) as client:
        for line in sys.stdin:
            print(eval(line), flush=True)
