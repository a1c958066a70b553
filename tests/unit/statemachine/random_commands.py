"""Random level 2 commands and queries, over a small key space so that they interact."""

from zraft.protocol.codec import CodecError, Op, Query
from zraft.protocol.txn_schema import parse_transaction

KEYS = [b"a", b"b", b"b\0", b"c", b"d"]
VALUES = [b"", b"x", b"y"]
LEASES = [-(2**63), -1, 2]
VALUE, CREATE_REVISION, MOD_REVISION, VERSION, LEASE, COUNT = range(1, 7)
PUT, DELETE, READ, TRANSACTION = range(1, 5)


class Draw:
    """Generates random requests for a store whose readable revisions are `oldest` to `revision`."""

    def __init__(self, rng, oldest, revision):
        self.rng = rng
        self.oldest, self.revision = oldest, revision

    def flag(self):
        return self.rng.random() < 0.5

    def bounds(self):
        start = self.rng.choice(KEYS)
        return start, start + b"\0" if self.flag() else self.rng.choice([None, *KEYS])

    def condition(self, last=LEASE):
        field, operator = self.rng.randint(VALUE, last), self.rng.randint(1, 4)
        if field == VALUE:
            return field, operator, self.rng.choice(VALUES)
        if field in (CREATE_REVISION, MOD_REVISION):
            return field, operator, self.rng.choice([0, max(0, self.revision - self.rng.randint(0, 6))])
        return field, operator, self.rng.randint(0, 3)

    def some(self, draw, minimum, maximum):
        return tuple(draw() for _ in range(self.rng.randint(minimum, maximum)))

    def comparison(self):
        return *self.bounds(), *self.condition(COUNT)

    def read(self):
        limit = self.rng.choice([None, 0, 1, 2, 3])
        order = self.rng.choice([0, 0, CREATE_REVISION, MOD_REVISION, VERSION, LEASE])
        return *self.bounds(), limit, order, self.flag(), self.flag(), self.some(self.condition, 0, 1)

    def operation(self, depth):
        kind = self.rng.choice([PUT, PUT, PUT, DELETE, READ, TRANSACTION][: 6 if depth else 5])
        if kind == PUT:
            lease = self.rng.choice([0, 0, None, *LEASES])
            return kind, self.rng.choice(KEYS), self.rng.choice([None, *VALUES]), lease, self.flag()
        if kind == DELETE:
            return kind, *self.bounds(), self.flag()
        return kind, *(self.read() if kind == READ else self.transaction(depth - 1))

    def transaction(self, depth=2):
        """Return a random valid transaction."""
        while True:
            branches = [self.some(lambda: self.operation(depth), 1, 4) for _ in range(2)]
            transaction = self.some(self.comparison, 0, 2), *branches
            try:
                parse_transaction(transaction)
            except CodecError:
                continue
            return transaction

    def command(self):
        key, value = self.rng.choice(KEYS), self.rng.choice(VALUES)
        return self.rng.choice(
            [
                (Op.SET, key, value),
                (Op.DELETE, key),
                (Op.CAS, key, self.rng.choice([None, *VALUES]), value),
                (Op.GRANT, self.rng.choice(LEASES), self.rng.randint(1_000, 9_000)),
                (Op.GRANT, self.rng.choice(LEASES), self.rng.randint(1_000, 9_000)),
                (Op.RENEW, (self.rng.choice(LEASES), self.rng.choice(LEASES))),
                (Op.REVOKE, self.rng.choice(LEASES)),
                (Op.FORGET, self.oldest + self.rng.randint(0, 9)),
                *[(Op.TRANSACTION, *self.transaction())] * 12,
            ]
        )

    def sets(self, count):
        return [(Op.SET, self.rng.choice(KEYS), self.rng.choice(VALUES)) for _ in range(count)]

    def query(self):
        revision = self.rng.randint(max(0, self.oldest - 2), self.rng.choice([self.oldest, self.revision]) + 1)
        if self.flag():
            return Query.READ, self.rng.choice([0, revision]), *self.read()
        if self.flag():
            return Query.RANGE, *self.bounds(), self.rng.randint(1, 5)
        return Query.CHANGES, revision, *self.bounds(), *[self.flag() for _ in range(4)]
