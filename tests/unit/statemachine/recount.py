"""Recomputes the counters and indexes that a state machine updates incrementally."""

from collections import Counter, defaultdict

from zraft.protocol.key_layout import name_of
from zraft.protocol.levels import LEVEL_6
from zraft.statemachine.deposits import balance_change
from zraft.statemachine.leases import LEASE_BYTES, Holding
from zraft.statemachine.record import fields_of, lease_of, usage_of


def assert_counters_match(machine):
    store = machine._store
    usage = {key: usage_of(key, record) for key, record in store.records.items()}
    assert list(store.order) == sorted(usage)
    assert store.balance == sum(balance_change(key, 0, size) for key, size in usage.items())
    assert store.used_bytes == _charged(usage, store.level) + LEASE_BYTES * len(store.leases)
    assert store.digest_sum == sum(fields_of(record)[0] for record in store.records.values()) % 2**64
    _check_leases(store.leases, store.records, usage)
    _check_quotas(store.prefix_quotas, usage, store.level)
    _check_sessions(machine._sessions)


def _charged(usage, level):
    balance = sum(balance_change(key, 0, size) for key, size in usage.items())
    return sum(usage.values()) + (max(0, balance) if level >= LEVEL_6 else 0)


def _check_leases(leases, records, usage):
    keys_of, contenders, holdings = defaultdict(set), defaultdict(set), defaultdict(Holding)
    for key, record in records.items():
        if lease_id := lease_of(record):
            keys_of[lease_id].add(key)
            if (name := name_of(key, lease_id)) is not None:
                contenders[name].add(key)
    assert {*leases.ids_with_keys()} == keys_of.keys() <= leases.by_id.keys()
    for lease_id, lease in leases.by_id.items():
        keys, leased = keys_of[lease_id], leases.keys_of(lease_id)
        assert (leased.keys, leased.size_bytes) == (keys, sum(len(key) + len(records[key]) for key in keys))
        holdings[lease.owner].leases += 1
        holdings[lease.owner].used_bytes += LEASE_BYTES + sum(usage[key] for key in keys)
    assert leases.by_owner == holdings
    assert {name: {key for _, key in queue} for name, queue in leases.contenders.by_name.items()} == contenders
    assert leases.next_due_ms == min((lease.expires_ms for lease in leases.by_id.values()), default=None)


def _check_quotas(quotas, usage, level):
    assert quotas.prefixes == sorted(quotas._by_prefix)
    assert quotas.counting == {quota.prefix for quota in quotas if quota.uncounted is not None}
    for quota in quotas:
        keys = [key for key in usage if key.startswith(quota.prefix)]
        counted = {key: usage[key] for key in keys if quota.uncounted is None or key < quota.uncounted}
        assert quota.balance == sum(balance_change(key, 0, size) for key, size in counted.items())
        assert quota.used_bytes == _charged(counted, level)
        assert 0 <= quota.excess_bytes <= max(0, quota.used_bytes - quota.limit_bytes)


def _check_sessions(sessions):
    open_sessions = sessions._by_use.values()
    assert +sessions._count_by_owner == Counter(session.owner for session in open_sessions)
    assert sessions.cached_bytes == sum(
        100 + len(result) for session in open_sessions for result in session.results.values()
    )
