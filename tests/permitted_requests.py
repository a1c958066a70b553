"""The table of requests that a restricted client may and may not send.

tests/unit/auth/test_access_permitted_requests.py checks it without a cluster, and tests/cluster/test_permissions.py on
a node.
"""

from itertools import count

import msgpack

from zraft.protocol.codec import Op, Query, ResultCode, decode_result
from zraft.protocol.kinds import RequestKind as Kind
from zraft.protocol.txn_schema import Field, Operation, Operator
from zraft.protocol.wire.clients import ResponseStatus, split_condition

NONE, READ, WRITE = range(3)
"""The access of a client that may write app/ and read cfg/."""
KEYS = {b"app/": WRITE, b"app/k": WRITE, b"app/\xff": WRITE, b"cfg/k": READ, b"app": NONE, b"app0": NONE, b"z/k": NONE}
RANGES = {
    (b"app/", b"app0"): WRITE, (b"app/a", b"app/b"): WRITE, (b"z/k", b"z/k"): WRITE, (b"zz", b""): WRITE,
    (b"cfg/", b"cfg0"): READ,
    (b"app", b"app0"): NONE, (b"app/", b"app0\0"): NONE, (b"app/", None): NONE, (b"app/", b"cfg0"): NONE,
    (b"", None): NONE, (b"", b"\0"): NONE, (b"z/", b"z0"): NONE,
}  # fmt: skip
SECRET = b"top secret"
STORED = {b"": SECRET, b"app/a": b"v"} | {key: b"v" if access else SECRET for key, access in KEYS.items()}
OWN, SPARE, SHARED, FOREIGN, UNOWNED = range(1, 6)  # leases; SHARED is app's, but holds a key of z/
LEASE_OWNERS = {OWN: "app", SHARED: "app", FOREIGN: "other", UNOWNED: "admin"}


def keys(needed, *after):
    """Return rows of (arguments, whether they are permitted)."""
    return [((key, *after), access >= needed) for key, access in KEYS.items()]


def ranges(needed, before=(), after=()):
    return [((*before, *bounds, *after), access >= needed) for bounds, access in RANGES.items()]


def leases(permitted, arguments=lambda lease: (lease,)):
    return [(arguments(lease), lease == permitted) for lease in (permitted, SHARED, FOREIGN, UNOWNED)]


def flat(table):
    return [((code, *arguments), permitted) for code, rows in table.items() for arguments, permitted in rows]


def transactions(operations):
    """Return rows with each operation in the branch that runs and in the other, and rows with comparisons."""
    comparisons = ranges(READ, after=(Field.COUNT, Operator.GREATER, 0))
    return [
        *[(((), (each,), ()), permitted) for each, permitted in flat(operations)],
        *[(((), (), (each,)), permitted) for each, permitted in flat(operations)],
        *[(((each,), (), ()), permitted) for each, permitted in comparisons],
    ]


READS = {Operation.READ: ranges(READ)}
OPERATIONS = READS | {
    Operation.PUT: keys(WRITE, b"v", 0, True)
    + [((b"app/k", b"v", each), each == OWN) for each in (OWN, FOREIGN, UNOWNED)],
    Operation.DELETE: ranges(WRITE, after=(True,)),
    Operation.INCREMENT: [((key + b"/count", 1), access == WRITE) for key, access in KEYS.items() if key != b"app"],
}
OPERATIONS[Operation.TRANSACTION] = transactions(OPERATIONS)
OPERATIONS[Operation.CLAIM] = [  # it cannot be nested
    *[((queue, OWN), queue in (b"app", b"app/q")) for queue in (b"app", b"app/q", b"ap", b"app0", b"cfg/q", b"")],
    *[((b"app/q", OWN, place), access == WRITE) for place, access in KEYS.items()],
    *[((b"app/q", lease), False) for lease in (FOREIGN, UNOWNED)],
]
COMMANDS = {
    Op.SET: [*keys(WRITE, b"v"), ((b"", b"v"), False)],
    Op.DELETE: keys(WRITE),
    Op.CAS: keys(WRITE, SECRET, b"v"),
    Op.TRANSACTION: transactions(OPERATIONS),
    Op.GRANT: [((0, 3_600_000), True)],
    Op.RENEW: leases(OWN, lambda lease: ((lease,),)),
    Op.REVOKE: leases(SPARE),
    Op.FORGET: [((1,), False)],
}
WATCHES = {Query.WATCH: ranges(READ, (0,)), Query.CHANGES: ranges(READ, (0,), (True,))}
QUEUES = {b"app": True, b"app/q": True, b"cfg/q": True, b"ap": False, b"app0": False, b"": False}
QUERIES = WATCHES | {
    Query.AVAILABLE: [((queue, 0, False), permitted) for queue, permitted in QUEUES.items()],
    Query.QUEUES: [
        *[((b"", queue + b"/", b"", limit), permitted) for queue, permitted in QUEUES.items() for limit in (0, 9)],
        ((b"app/", b"", b"", 9), True),
        ((b"", b"", b"app/", 9), False),
        ((b"other/", b"app/", b"", 9), False),
    ],
    Query.GET: [*keys(READ), ((b"",), True)],
    Query.RANGE: ranges(READ, after=(100, 10_000)),
    Query.READ: ranges(READ, (0, 10_000)) + ranges(READ, (1, 10_000)),
    Query.VALUES: [((1, 10_000, b"app/a", *key), permitted) for key, permitted in keys(READ)],
    Query.LEASE: leases(OWN),
    Query.LEASES: [((None, 100), True), ((None, 100, "app"), True), ((None, 100, "other"), False)],
    Query.USAGE: [((prefix, 9), access >= READ) for prefix, access in KEYS.items()] + [((b"", 9), True)],
    Query.QUOTAS: [((), True)],
    Query.CONTENDERS: [((b"app", 9), True), ((b"cfg/l", 9), True), ((b"ap", 9), False), ((b"z", 9), False)],
    Query.POSITION: keys(READ, None),
    Query.LOCKS: ranges(READ, after=(100,)),
    Query.TRANSACTION: transactions(READS | {Operation.TRANSACTION: transactions(READS)}),
}
COMMAND_KINDS = (Kind.WRITE, Kind.COMMAND)
READ_KINDS = (Kind.READ, Kind.READ_IN_TERM, Kind.READ_HERE)
OTHER_KINDS = dict.fromkeys((Kind.STATUS, Kind.PING, Kind.ENDPOINTS, Kind.TERM), ResponseStatus.OK) | dict.fromkeys(
    (Kind.TRANSFER, Kind.CHAOS, Kind.COMPACT, Kind.SNAPSHOT, Kind.MEMBERS, Kind.BACKUP_SAVED, Kind.QUOTA),
    ResponseStatus.FORBIDDEN,
)


class RawSession:
    """A session without a `Client`, so that a check in the client cannot hide a missing one in the node.

    `send` takes a request's kind and body, and returns the response's status and body.
    """

    def __init__(self, send):
        self.send, self.numbers = send, count(1)
        _, self.session = self.ask(Kind.WRITE, 0, 0, 0, Op.OPEN_SESSION)

    def ask(self, kind, *fields):
        """Return the result, or None for a denial."""
        status, body = self.send(kind, msgpack.packb(fields))
        assert SECRET not in body
        if status == ResponseStatus.FORBIDDEN:
            assert body.startswith(b"permission denied: app ")
            return None
        return decode_result(split_condition(body)[1] if status == ResponseStatus.IN_TERM else body)

    def check(self, permitted, kind, *fields):
        result = self.ask(kind, *fields)
        assert (result and result[0]) == (ResultCode.OK if permitted else None), (fields, result)

    def check_commands(self, kind):
        for command, permitted in flat(COMMANDS):
            revision = self.ask(Kind.READ, Query.GET, b"")
            self.check(permitted, kind, self.session, next(self.numbers), 0, *command)
            assert permitted or self.ask(Kind.READ, Query.GET, b"") == revision

    def check_batch(self, op):
        rows = flat({op: COMMANDS[op]})[:200] + [((Op.SET, b"app/last", b""), True)]
        _, results = self.ask(Kind.COMMAND, self.session, 1, 0, Op.BATCH, [command for command, _ in rows])
        for (command, permitted), result in zip(rows, map(decode_result, results), strict=True):
            assert result[0] == ResultCode.OK if permitted else result[1].startswith("permission denied"), command

    def check_queries(self, kind):
        for query, permitted in flat(QUERIES):
            self.check(permitted, kind, *query)

    def check_watches(self):
        for query, permitted in flat({Query.AVAILABLE: QUERIES[Query.AVAILABLE]}):
            self.check(permitted, Kind.WATCH, *query)
        for query, permitted in flat(WATCHES):
            if query[3] is None or query[2] < query[3]:  # an empty range would wait for its timeout
                self.check(permitted, Kind.WATCH, *query)
                if not permitted:  # a stream that is permitted would have several responses
                    self.check(permitted, Kind.STREAM, *query)
                    self.check(permitted, Kind.FEED, *query)

    def check_isolation_from(self, owner):
        write = (Op.SET, b"app/k", b"v")
        result = owner.ask(Kind.WRITE, owner.session, 1, 0, *write)
        for fields in ((1, 0, *write), (9, 8, Op.BATCH, [write]), (2, 1, Op.CLOSE_SESSION)):
            assert self.ask(Kind.WRITE, owner.session, *fields) == (ResultCode.SESSION_UNKNOWN,)
        assert owner.ask(Kind.WRITE, owner.session, 1, 0, *write) == result
        self.check(True, Kind.WRITE, self.session, 1, 0, Op.CLOSE_SESSION)
