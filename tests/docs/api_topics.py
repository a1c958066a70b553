"""The pages of the API reference, and the public names on each of them."""

from typing import NamedTuple


class Topic(NamedTuple):
    """A page in docs/reference/api/.

    `names` are in the order of the page. A class brings along its members and its `Async` twin, except for the members
    that another topic lists.
    """

    file: str
    title: str
    summary: str
    guide: str
    names: str


TOPICS = (
    Topic(
        "client.md",
        "Client API",
        "connecting, and reading and writing keys",
        "[client guide](../../guides/client.md)",
        "Client KeyValue Entries Data Duration",
    ),
    Topic(
        "transactions.md",
        "Transactions API",
        "atomic reads and writes of several keys",
        "[transactions guide](../../guides/transactions.md)",
        """
        Client.transact Transaction Client.txn TxnResult key prefix between entry Keys Attribute Comparison
        get range put increment delete txn Operation
        """,
    ),
    Topic(
        "leases.md",
        "Leases API",
        "keys that expire, or that live as long as a process",
        "[client guide](../../guides/client.md)",
        """
        Client.lease Lease Client.grant_lease Client.renew_lease Client.revoke_lease Client.revoke_leases
        Client.show_lease Client.leases LeaseState LeaseId
        """,
    ),
    Topic(
        "watches.md",
        "Watches API",
        "following changes, and keeping a local copy of a prefix",
        "[watches guide](../../guides/watches.md)",
        "Client.watch Watch Change ChangeBatch Mirror",
    ),
    Topic(
        "locks.md",
        "Locks API",
        "locks, semaphores, rate limits, elections, group membership and partitioning",
        "[locks guide](../../guides/locks.md)",
        "Lock ReadWriteLock Semaphore RateLimit Election Leaders Party Partitioner Partition Holder Acquisition Fence",
    ),
    Topic(
        "queues.md",
        "Queues and counters API",
        "job queues and shared counters",
        "[queues guide](../../guides/queues.md)",
        "Queue QueueGroup Item JobId JobStatus QueueCounts Counter",
    ),
    Topic(
        "replicated-objects.md",
        "Replicated objects API",
        "replicating your own Python class",
        "[guide to replicated objects](../../guides/replicated-objects.md)",
        "Replicated command query register_type",
    ),
    Topic(
        "administration.md",
        "Administration API",
        "status, membership, compaction, backups and quotas",
        "[deployment guide](../../guides/deployment.md)",
        """
        Client.status Client.members Client.add_member Client.promote_member Client.move_member Client.replace_member
        Client.remove_member Client.set_members Client.transfer_leadership Client.finalize_upgrade
        Client.compact_history Client.snapshot Client.read_snapshot SavedSnapshot Client.record_backup
        Client.advance_revision Client.usage Usage PrefixUsage ApplicationUsage Client.quotas PrefixQuota
        Client.set_quota Client.remove_quota Client.inject_fault
        """,
    ),
    Topic(
        "embedding.md",
        "Embedding API",
        "running a node from your application",
        "[embedding guide](../../guides/embedding.md)",
        "start_node EmbeddedNode",
    ),
    Topic(
        "testing.md",
        "Testing API",
        "pytest fixtures, and local clusters with fault injection",
        "[testing guide](../../guides/testing.md)",
        "namespace async_namespace Cluster cluster Node check NodeNotFound NotInTime",
    ),
    Topic(
        "errors.md",
        "Exceptions",
        "the errors that clients and recipes raise",
        "[client guide](../../guides/client.md)",
        """
        ZraftError Unavailable OutcomeUnknown InvalidRequest PermissionDenied QuotaExceeded Unsupported Closed
        ConfigError DecodeError KeyNotFound Compacted RevisionCompacted FutureRevision LeaseNotFound LeaseExists
        LockLost LockBroken LockTimeout JobFailed JobNotFound ResultTimeout Diverged ReplicaFailed ResultLost
        VersionMismatch
        """,
    ),
)
