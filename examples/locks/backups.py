"""Starts a backup every second, unless the previous one is still running on any machine.

The scheduler's thread acquires the lock, and the job's thread releases it.
"""

import logging
import signal
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import zraft
from zraft.recipes import Lock


def back_up(lock):
    try:
        time.sleep(3)  # copies the files
        client.set("backup/finished", time.ctime(), fence=lock)
    except Exception:
        logging.exception("the backup failed")
    finally:
        lock.release()


logging.basicConfig()
signal.signal(signal.SIGTERM, lambda *_: sys.exit())
with zraft.Client() as client, ThreadPoolExecutor() as pool:
    while True:
        lock = Lock(client, "locks/backup", ttl=15)
        try:
            if lock.acquire(timeout=0):
                pool.submit(back_up, lock)
        except (zraft.Unavailable, zraft.OutcomeUnknown) as error:
            logging.warning("%s", error)
        time.sleep(1)
