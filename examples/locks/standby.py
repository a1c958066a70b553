"""A service whose standbys also answer requests. It serves in other threads, and campaigns in the main thread."""

import signal
import sys
import time

import zraft
from zraft.recipes import Election

for number in signal.SIGINT, signal.SIGTERM:
    signal.signal(number, lambda *_: sys.exit())
with zraft.Client() as client:
    election = Election(client, "locks/primary", ttl=15)
    # Start the server's threads here. Each request checks election.is_leader.
    while True:
        try:
            election.campaign()
            print("leading", flush=True)
            while election.is_leader:
                time.sleep(0.1)
        finally:
            election.resign()
