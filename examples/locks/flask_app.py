"""A Flask application with a lock for each order, and a semaphore for its exports.

gunicorn --threads 8 flask_app:app
"""

import logging

from flask import Flask

import zraft
from zraft.recipes import Lock, Semaphore

logging.basicConfig()
app = Flask(__name__)
client = zraft.Client()


@app.errorhandler(zraft.ZraftError)
def unavailable(error):
    logging.warning("%s", error)
    return {"error": "try again later"}, 503


@app.post("/orders/<int:order>/pay")
def pay(order):
    with Lock(client, f"locks/orders/{order}", timeout=5) as lock:
        client.set(f"orders/{order}", "paid", fence=lock)
    return {"state": "paid"}


@app.get("/export")
def export():
    with Semaphore(client, "locks/exports", 3, timeout=5):
        return {"rows": []}
