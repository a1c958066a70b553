"""Enqueues a job exactly once in each period. Call `schedule` on several machines."""

import logging
import time

import zraft
from zraft.recipes import Queue


def enqueue_once(client, start, period):
    def update(t):
        if t.get(f"schedule/reports/{start}") is None:
            t.set(f"schedule/reports/{start}", "", ttl=period + 86400)  # a day longer, for clocks that are behind
            Queue(client, "reports").put_in(t, str(start))

    client.transact(update)


def schedule(client, period=3600):
    while True:
        try:
            enqueue_once(client, int(time.time()) // period * period, period)
        except zraft.ZraftError as error:  # an outage or a full store must not end the scheduler
            logging.warning("retrying in 10 s: %s", error)
        time.sleep(10)
