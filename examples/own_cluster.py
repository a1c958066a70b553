"""A seat booking application whose three copies form their own cluster, without a separate service.

    python own_cluster.py n1        # and n2 and n3, in two more terminals

Type `12A alice` to book a seat, or `12A` to see who has it. Kill any one copy: the others continue, and it catches up
when it restarts. To run the copies on separate machines, change the addresses and set `auth_dir`
(see docs/guides/security.md).
"""

import argparse
import sys
from dataclasses import dataclass, field

import zraft
from zraft.recipes import Replicated, command, query

NODES = ("n1", "n2", "n3")


@dataclass
class Seats:
    owners: dict[str, str] = field(default_factory=dict)

    @command
    def book(self, seat: str, name: str) -> bool:
        return self.owners.setdefault(seat, name) == name

    @query
    def owner(self, seat: str) -> str | None:
        return self.owners.get(seat)


def open_seats(client: zraft.Client) -> Replicated[Seats]:
    while True:
        try:
            return Replicated(client, "seats", Seats)
        except zraft.Unavailable, zraft.OutcomeUnknown:
            print("waiting for the other copies: the first start needs all three, later ones need two", file=sys.stderr)


def respond(seats: Replicated[Seats], line: str) -> str:
    seat, _, name = line.strip().partition(" ")
    try:
        if name:
            return "booked" if seats.call.book(seat, name) else "taken"
        return seats.call.owner(seat) or "free"
    except zraft.ZraftError as error:  # `book` is idempotent, so the user can safely try again
        return f"error: {error}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("node", choices=NODES)
    parser.add_argument("--ports", type=int, nargs=6, default=range(7501, 7507), help="two for each node")
    arguments = parser.parse_args()
    addresses = (f"127.0.0.1:{port}" for port in arguments.ports)
    config = {
        "node": arguments.node,
        "data_dir": f"var/seats/{arguments.node}",
        "cluster": {name: {"client": next(addresses), "peer": next(addresses)} for name in NODES},
    }
    with zraft.start_node(config) as node, zraft.Client(node.endpoints) as client, open_seats(client) as seats:
        print("ready", flush=True)
        for line in sys.stdin:
            print(respond(seats, line), flush=True)


if __name__ == "__main__":
    try:
        main()
    except zraft.ZraftError as error:
        sys.exit(f"error: {error}")
    except KeyboardInterrupt:
        pass
