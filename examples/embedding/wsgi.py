"""A Flask application that embeds a node, and books seats in a replicated object.

It needs the node's configuration as node.yaml, and the class `Seats` of ../own_cluster.py in a module `seats`.
For the commands that start it, see 'Run under a web server' in docs/guides/embedding.md.
"""

import threading

from flask import Flask
from seats import Seats

import zraft
from zraft.recipes import Diverged, ReplicaFailed, Replicated

node = zraft.start_node("node.yaml", shared=True)
client = zraft.Client(node.endpoints)
app = Flask(__name__)
opening = threading.Lock()
replica = None


def seats() -> Replicated[Seats]:
    global replica
    if not opening.acquire(timeout=5):  # without a quorum, requests would queue up here
        raise zraft.Unavailable("the seats are not open yet")
    try:
        if replica is None:
            replica = Replicated(client, "seats", Seats)
        return replica
    finally:
        opening.release()


@app.post("/seats/<seat>/<name>")
def book(seat: str, name: str):
    return {"booked": seats().call.book(seat, name)}


@app.get("/health")
def health():
    error = replica.error if replica else None
    has_failed = isinstance(error, ReplicaFailed) and not isinstance(error, Diverged)
    return "", 200 if node.is_running and not has_failed else 500


@app.errorhandler(zraft.Unavailable)
@app.errorhandler(zraft.Closed)
@app.errorhandler(zraft.OutcomeUnknown)  # `book` is idempotent, so the caller can retry
def unavailable(error: zraft.ZraftError):
    return {"error": str(error)}, 503
