"""A site written against the adapters of 0.17.0, for the cluster in `ZRAFT_ENDPOINTS`.

laundry_site store FILE     finish one task of each framework, leave another waiting, and write their ids to FILE
laundry_site finish FILE    run the waiting tasks, and print the results of all as JSON
"""

import json
import sys
from pathlib import Path

import dramatiq
from celery.contrib.testing.worker import start_worker
from django.core.management import call_command
from laundry_tasks import app, broker, dry, fold, wash

TIMEOUT_SECONDS = 40


def enqueue(item):
    return [wash.enqueue(item).id, dry.delay(item).id, fold.send(item).encode().decode()]


def finish(tasks):
    """Run each framework's worker, and return the results of these tasks."""
    washed, dried, folded = zip(*tasks, strict=True)
    call_command("zraft_worker", batch=True, verbosity=0)
    results = [wash.get_result(each).return_value for each in washed]
    with start_worker(app, perform_ping_check=False, shutdown_timeout=TIMEOUT_SECONDS):
        results += [app.AsyncResult(each).get(TIMEOUT_SECONDS) for each in dried]
    worker = dramatiq.Worker(broker, worker_threads=1, worker_timeout=100)
    worker.start()
    messages = [dramatiq.Message.decode(each.encode()) for each in folded]
    results += [each.get_result(block=True, timeout=1000 * TIMEOUT_SECONDS) for each in messages]
    worker.stop()
    return results


def main(action, path):
    if action == "store":
        finished = enqueue("shirt")
        finish([finished])
        Path(path).write_text(json.dumps([finished, enqueue("sock")]))
    else:
        print(json.dumps(finish(json.loads(Path(path).read_text()))), file=sys.__stdout__)


if __name__ == "__main__":
    main(*sys.argv[1:])
