"""A service of which one copy works, while the others wait as standbys. Start it on several machines."""

import logging
import signal
import socket
import sys
import time

import zraft
from zraft.recipes import Election


def schedule():
    logging.info("leading")
    while election.is_leader:
        try:
            client.set("schedule/checked", time.ctime(), fence=election)
        except (zraft.LockLost, zraft.Unavailable, zraft.OutcomeUnknown) as error:
            logging.warning("%s", error)
        time.sleep(1)


logging.basicConfig(level=logging.INFO)  # zraft logs outages and losses
signal.signal(signal.SIGTERM, lambda *_: sys.exit())
with zraft.Client() as client:
    election = Election(client, "locks/scheduler", ttl=15)
    while True:
        election.run(schedule, socket.gethostname())
