"""Drives a state machine as an administrator, and as applications that are restricted to a prefix."""

from tests.unit.statemachine.driver import User, chunks_of, restored
from zraft.protocol.codec import Op, Query, decode_result, encode_command, encode_query
from zraft.protocol.permissions import Permissions
from zraft.protocol.quotas import encode_quota_entry
from zraft.protocol.txn_schema import Put, Transaction, fields_of_transaction


class Admin(User):
    def __init__(self, level=4, quota_bytes=0):
        super().__init__(level)
        self.machine.set_quota(quota_bytes)

    def limit(self, prefix, limit_bytes):
        return self.raw(encode_quota_entry(prefix, limit_bytes))

    def used(self):
        return {prefix: used for prefix, _, used, _ in self.query(Query.QUOTAS)[1]}

    def fill(self):
        assert self.do(Op.SET, b"z", bytes(self.machine.quota_bytes - self.machine.store_bytes - 257))[0] == 0

    def reload(self):
        before, self.machine = self.machine, restored(chunks_of(self.machine))
        assert (self.machine.state_hash, self.machine.usage) == (before.state_hash, before.usage)
        assert self.machine._store.leases.by_owner == before._store.leases.by_owner


class Application:
    """A client that is restricted to the prefix `NAME/`."""

    def __init__(self, admin, name):
        self.admin, self.prefix = admin, name.encode() + b"/"
        self.header, self.number = Permissions(name, (self.prefix,), ()).header, 0
        _, self.session = admin.raw(self.header + encode_command(0, 0, 0, Op.OPEN_SESSION))

    def do(self, op, *arguments):
        self.number += 1
        return self.admin.raw(self.header + encode_command(self.session, self.number, self.number - 1, op, *arguments))

    def write(self, *operations):
        return self.do(*transaction(*operations))

    def query(self, query, *arguments):
        return decode_result(self.admin.machine.query(self.header + encode_query(query, *arguments)))

    def grant(self, auto_revoke=False, ttl_ms=60_000):
        code, lease, *_ = self.do(Op.GRANT, 0, ttl_ms, auto_revoke)
        return code == 0 and lease

    def lock(self, ttl_ms=60_000):
        lease = self.grant(ttl_ms=ttl_ms)
        return lease and self.write(Put(self.prefix + b"lock/%x" % lease, b"", lease))[0] == 0 and lease


def transaction(*operations):
    return Op.TRANSACTION, *fields_of_transaction(Transaction((), operations, ()))
