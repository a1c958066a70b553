"""The lookup of the remaining time of keys."""

from zraft.cli.client_commands.keys.expiry import MAX_LOOKUPS, leases_of
from zraft.client.leases import LeaseState
from zraft.client.values import KeyValue
from zraft.errors import LeaseNotFound, PermissionDenied, Unavailable


class Leases:
    """A client that lists the leases `listed`, and records the lookups. `errors` maps leases to their errors."""

    def __init__(self, listed=(), errors=None):
        self.listed, self.errors, self.shown = listed, errors or {}, []

    def leases(self, timeout):
        return [LeaseState(lease, 60, 30, 7) for lease in self.listed]

    def show_lease(self, lease, timeout):
        self.shown.append(lease)
        if lease in self.errors:
            raise self.errors[lease]
        return LeaseState(lease, 60, 30, 7)


def entries(leases):
    return [KeyValue(b"k", b"v", 1, 1, 1, lease) for lease in leases]


def test_each_lease_is_looked_up_once():
    client = Leases()
    assert list(leases_of(client, entries([0, 5, 5, 6]), 5)) == client.shown == [5, 6]


def test_many_leases_are_listed_and_only_those_of_other_owners_are_looked_up():
    client = Leases(listed=range(2, 2 * MAX_LOOKUPS))
    assert sorted(leases_of(client, entries(range(2 * MAX_LOOKUPS)), 5)) == list(range(1, 2 * MAX_LOOKUPS))
    assert client.shown == [1]


def test_a_rejected_lookup_is_skipped_and_a_timeout_ends_all_lookups():
    client = Leases(errors={1: LeaseNotFound(), 2: PermissionDenied(), 4: Unavailable()})
    assert (list(leases_of(client, entries(range(9)), 5)), client.shown) == ([3], [1, 2, 3, 4])
