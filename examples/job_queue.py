"""A job queue for any number of workers. If a worker crashes, another one takes over its job.

python job_queue.py put alice bob carol
python job_queue.py work                 # on each worker machine
"""

import argparse
import sys
import time

import zraft
from zraft.recipes import Item, Queue


def greet(job: Item) -> None:
    """Returning acknowledges the job. After an exception it is retried."""
    time.sleep(0.1)  # the work
    print(f"Hello, {job.value.decode()}!", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    commands = parser.add_subparsers(dest="command", required=True)
    commands.add_parser("put", help="add a job for each name").add_argument("names", nargs="+")
    commands.add_parser("work", help="process jobs until Ctrl-C or SIGTERM")
    arguments = parser.parse_args()
    with zraft.Client() as client:
        queue = Queue(client, "greetings", ttl=2, max_attempts=20)
        if arguments.command == "put":
            for name in arguments.names:
                queue.put(name)
        else:
            queue.work(greet, timeout=60, handle_signals=True)


if __name__ == "__main__":
    try:
        main()
    except zraft.ZraftError as error:
        sys.exit(f"error: {error}")
    except KeyboardInterrupt:
        pass
