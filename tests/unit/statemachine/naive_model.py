"""A simple reference model of the state machine at feature level 2, which keeps a full copy of every revision.

It shares no code with the implementation. Entries are (key, value, create_revision, mod_revision, version, lease).
"""

from typing import Any

OK, FORGOTTEN, FUTURE, LEASE_UNKNOWN, LEASE_EXISTS, KEY_UNKNOWN = 0, 5, 6, 7, 8, 9
PUT, DELETE, READ = 1, 2, 3
EQUAL, UNEQUAL, LESS = 1, 2, 3
COUNT = 6

Keys = dict[bytes, tuple[Any, ...]]


class Rejection(Exception):
    """A command was rejected. The exception's arguments are its result."""


class Model:
    """By revision, `states` holds all keys, and `changes` holds (key, new entry or None, old entry or None)."""

    def __init__(self):
        self.revision = 1
        self.oldest = 0
        self.states = {0: {}, 1: {}}
        self.changes = {1: []}
        self.leases = {}  # id -> (ttl, expiry time)
        self.now = 0

    @property
    def keys(self):
        return self.states[self.revision]

    def pass_time(self, now):
        """Advance the clock and expire leases. Call this before each entry."""
        self.now = max(self.now, now)
        for expires, lease in sorted((expires, lease) for lease, (_, expires) in self.leases.items()):
            if expires <= self.now:
                self.end(lease)

    def end(self, lease):
        del self.leases[lease]
        self.change([(key, None) for key, entry in sorted(self.keys.items()) if entry[5] == lease])

    def change(self, changes):
        """Apply changes in one revision. Each is (key, (value, lease)), or (key, None) for a deletion."""
        if not changes:
            return
        keys, events = dict(self.keys), []
        self.revision += 1
        for key, new in changes:
            before = keys.pop(key, None)
            if new is not None:
                created, version = (before[2], before[4] + 1) if before else (self.revision, 1)
                keys[key] = (key, new[0], created, self.revision, version, new[1])
            events.append((key, keys.get(key), before))
        self.states[self.revision], self.changes[self.revision] = keys, events

    # --- commands

    def execute(self, name, *arguments):
        """Execute a command and return its result, including the code."""
        before = self.revision, dict(self.leases), self.oldest
        try:
            return (OK, *getattr(self, name)(*arguments))
        except Rejection as rejection:
            assert before == (self.revision, self.leases, self.oldest)
            return rejection.args

    def set(self, key, value):
        self.change([(key, (value, 0))])
        return (self.revision,)

    def delete(self, key):
        existed = key in self.keys
        self.change([(key, None)] if existed else [])
        return existed, self.revision

    def cas(self, key, expected, new):
        if (self.keys[key][1] if key in self.keys else None) != expected:
            return False, self.revision
        self.set(key, new)
        return True, self.revision

    def grant(self, lease, ttl):
        if lease in self.leases:
            raise Rejection(LEASE_EXISTS, lease)
        self.leases[lease] = ttl, self.now + ttl
        return lease, ttl, self.revision

    def renew(self, leases):
        granted = []
        for lease in leases:
            ttl = self.leases[lease][0] if lease in self.leases else 0
            if ttl:
                self.leases[lease] = ttl, self.now + ttl
            granted.append(ttl)
        return tuple(granted), self.revision

    def revoke(self, lease):
        if lease not in self.leases:
            raise Rejection(LEASE_UNKNOWN, lease)
        self.end(lease)
        return (self.revision,)

    def forget(self, revision):
        if revision <= self.oldest:
            raise Rejection(FORGOTTEN, self.oldest)
        if revision > self.revision:
            raise Rejection(FUTURE, self.revision)
        self.oldest = revision
        return (self.revision,)

    def transaction(self, comparisons, then, otherwise):
        changes = []
        now = dict(self.keys)
        holds, results = self.branch(now, changes, comparisons, then, otherwise)
        self.change(changes)
        return self.revision, holds, results

    def branch(self, now, changes, comparisons, then, otherwise):
        """Run the chosen branch. Operations see the working copy `now`, while comparisons see `self.keys`."""
        holds = all(self.compare(*comparison) for comparison in comparisons)
        return holds, tuple(self.operate(now, changes, *operation) for operation in (then if holds else otherwise))

    def compare(self, start, end, field, operator, operand):
        if field == COUNT:
            return satisfies(len(within(self.keys, start, end)), operator, operand)
        entries = within(self.keys, start, end) or [(start, None, 0, 0, 0, 0)]
        return all(satisfies(entry[field], operator, operand) for entry in entries)

    def operate(self, now, changes, kind, *fields):
        if kind == PUT:
            key, value, lease, previous = fields
            before = now.get(key)
            if before is None and (value is None or lease is None):
                raise Rejection(KEY_UNKNOWN, key)
            value = before[1] if value is None else value
            lease = before[5] if lease is None else lease
            if lease and lease not in self.leases:
                raise Rejection(LEASE_UNKNOWN, lease)
            changes.append((key, (value, lease)))
            new = self.revision + 1
            created, version = (before[2], before[4] + 1) if before else (new, 1)
            now[key] = (key, value, created, new, version, lease)
            return (before if previous else None,)
        if kind == DELETE:
            start, end, previous = fields
            gone = within(now, start, end)
            for entry in gone:
                del now[entry[0]]
                changes.append((entry[0], None))
            return len(gone), tuple(gone) if previous else ()
        if kind == READ:
            return read(now, *fields)
        return self.branch(now, changes, *fields)

    # --- queries

    def read_at(self, revision, *fields):
        if revision > self.revision:
            return FUTURE, self.revision
        if revision and revision < self.oldest:
            return FORGOTTEN, self.oldest
        return (OK, *read(self.states[revision or self.revision], *fields), self.revision)

    def range(self, start, end, limit):
        """Return the result of a RANGE query, whose entries have no lease field."""
        entries = [entry[:5] for entry in within(self.keys, start, end)]
        return OK, tuple(entries[:limit]), len(entries) > limit, self.revision

    def changes_since(self, since, until, start, end, *details):
        previous, keys_only, puts, deletes = details
        if since > self.revision:
            return FUTURE, self.revision
        if since < self.oldest - 1:
            return FORGOTTEN, self.oldest - 1
        events = []
        for revision in range(since + 1, min(until, self.revision) + 1):
            for key, entry, before in self.changes[revision]:
                if key < start or (end is not None and key >= end) or not (puts if entry else deletes):
                    continue
                known = before if previous and revision > self.oldest else None
                if known is not None and keys_only:
                    known = (known[0], None, *known[2:])
                if entry is None:
                    events.append((key, None, revision, 0, 0, 0, known))
                else:
                    value = None if keys_only else entry[1]
                    events.append((key, value, revision, entry[2], entry[4], entry[5], known))
        return OK, tuple(events), until


def within(keys, start, end):
    return [entry for key, entry in sorted(keys.items()) if start <= key and (end is None or key < end)]


def satisfies(found, operator, operand):
    if found is None:
        return False
    if operator in (EQUAL, UNEQUAL):
        return (found == operand) == (operator == EQUAL)
    return bool(found < operand if operator == LESS else found > operand)


def read(keys, start, end, limit, order, descending, keys_only, wanted):
    """Return (entries, number of keys in the range, whether matches were omitted)."""
    entries = within(keys, start, end)
    found = [entry for entry in entries if all(satisfies(entry[field], *rest) for field, *rest in wanted)]
    found.sort(key=lambda entry: entry[order], reverse=descending)
    chosen = found if limit is None else found[:limit]
    if keys_only:
        chosen = [(entry[0], None, *entry[2:]) for entry in chosen]
    return tuple(chosen), len(entries), len(found) > len(chosen)
