"""A job queue for any number of workers. If a worker crashes, another one takes over its job.

python job_queue.py put alice bob carol
python job_queue.py work                 # on each worker machine
"""

import logging
import sys
import time

import zraft
from zraft.recipes import Queue


def main() -> None:
    with zraft.Client() as client:
        queue = Queue(client, "greetings", ttl=2, max_attempts=5)
        if sys.argv[1] == "put":
            for name in sys.argv[2:]:
                queue.put(name)
            return
        while True:
            job = queue.take()
            try:
                with job:  # acknowledged at the end of this block, or retried after an exception
                    time.sleep(0.1)  # the work
                    print(f"Hello, {job.value.decode()}!", flush=True)
            except Exception:
                logging.exception("attempt %d at %r failed", job.attempts, job.value)


if __name__ == "__main__":
    main()
