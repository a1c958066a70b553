"""A nightly job that cron starts on three machines, but that runs on only one of them.

    0 3 * * *  ZRAFT_ENDPOINTS=tcp://10.0.0.1:7101,tcp://10.0.0.2:7101 python one_of_three.py

If that machine crashes, the next one takes over. Once the job is done, the others skip it.
"""

import argparse
import socket
import sys
from datetime import date

import zraft
from zraft.recipes import Lock


def make_report(day: str) -> None:
    """Do the work. It must be idempotent, because it starts again if a machine crashes partway through."""
    print(f"{socket.gethostname()} makes the report of {day}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("day", nargs="?", default=date.today().isoformat(), help="default: today")
    day = parser.parse_args().day
    done = f"reports/{day}"
    with zraft.Client() as client:
        client.ping()  # fails without a cluster, so that cron reports it; the lock would wait for one
        with Lock(client, "locks/nightly-report") as lock:
            if client.get(done) is None:
                make_report(day)
                client.set(done, socket.gethostname(), fence=lock)  # rejected if the lock has been lost


if __name__ == "__main__":
    try:
        main()
    except zraft.ZraftError as error:
        sys.exit(f"error: {error}")
