"""Downloads a backup from the best node, and moves to another node if that one fails."""

import threading
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor, wait
from functools import partial
from typing import IO

from zraft.cli.shared import output
from zraft.cli.shared.files import progress_bar
from zraft.cli.shared.program import ExitStatus, Failure
from zraft.cli.shared.session import CliSession, require_response
from zraft.diagnosis import Report
from zraft.errors import InvalidRequest, OutcomeUnknown, PermissionDenied, StorageError, Unavailable
from zraft.node.offline.backup_stamp import Stamp, stamped
from zraft.storage.errors import CorruptSnapshot
from zraft.storage.snapshots.format import SnapshotEncoder, SnapshotParser
lazy from zraft.client.requests import SavedSnapshot
lazy from zraft.client.sync import Client

LAST_SOURCE_SECONDS = 600.0
"""How long the only remaining source may show no progress. A long fsync looks like a stall."""
SNAPSHOT_LIMIT_SECONDS = 24 * 3600.0
"""A snapshot may take any time while it makes progress, but the request needs a timeout."""
POLL_SECONDS = 0.5
MAX_ATTEMPTS = 5
"""The limit on attempts per node. A backup starts over if its snapshot is replaced during the copy."""
MAX_CHUNKS_IN_FLIGHT = 8


class SourceFailed(Exception):
    """A node did not deliver a backup. If the failure `is_transient`, the node may be asked again."""

    def __init__(self, reason: str, status: ExitStatus, is_transient: bool = False) -> None:
        super().__init__(reason)
        self.status = status
        self.is_transient = is_transient


def _rank(node: Report) -> tuple[bool, bool, bool, int]:
    """Prefer healthy nodes, then followers (which are less busy than the leader), then the highest applied index."""
    loading = bool(node.get("loading")) or node.get("last_applied") is None
    impaired = bool(node.get("disk_full")) or not node.get("leader")
    return loading, impaired, node.get("role") == "leader", -int(node.get("last_applied") or 0)


class Download:
    """Writes a verified snapshot that includes `revision` to `target`, which must be seekable.

    Attributes:
        responding: The statuses of the members that responded last, including those that were not used.
        failures: The latest failure of each node.
    """

    def __init__(self, session: CliSession, client: Client, revision: int, target: IO[bytes]) -> None:
        self.responding: list[Report] = []
        self.failures: dict[str, SourceFailed] = {}
        self._session = session
        self._client = client
        self._revision = revision
        self._target = target
        self._attempts: Counter[str] = Counter()

    def run(self, stamp: Stamp) -> tuple[str, int]:
        """Return the node that delivered the backup, and its log index. Raises Failure if no node did."""
        note = ""
        while sources := self._remaining_sources():
            source = sources[0]
            node = source["node"]
            if note and not self._session.as_json:
                output.echo(f"{note}; trying {node}", err=True)
            self._attempts[node] += 1
            try:
                saved = self._take_snapshot(source, is_last=len(sources) == 1)
                self._copy(source, saved, stamp._replace(node=node))
            except SourceFailed as failure:
                self.failures[node], note = failure, f"{node}: {failure}"
            except PermissionDenied as error:
                text = "permission denied: backup requires credentials with the admin role"
                raise Failure(text, ExitStatus.FAILED) from error
            else:
                return node, saved.index
        reasons = "; ".join(f"{node}: {failure}" for node, failure in self.failures.items())
        status = max(failure.status for failure in self.failures.values())
        raise Failure(f"no node delivered a backup: {reasons}", status)

    def _remaining_sources(self) -> list[Report]:
        """Return the nodes that may still deliver, least tried first. Nodes may have failed or returned meanwhile."""
        try:
            cluster = require_response(self._session.survey(self._client))
        except Failure:
            if not self.failures:
                raise
            return []
        self.responding = sorted((each for each in cluster.responding_members if not each.get("forwarded")), key=_rank)
        given_up = {
            node
            for node, failure in self.failures.items()
            if not failure.is_transient or self._attempts[node] >= MAX_ATTEMPTS
        }
        remaining = [report for report in self.responding if report["node"] not in given_up]
        return sorted(remaining, key=lambda report: self._attempts[report["node"]])

    # --- taking the snapshot

    def _take_snapshot(self, source: Report, is_last: bool) -> SavedSnapshot:
        """Have a node take a snapshot, and wait for as long as its status shows progress.

        One request stays pending in another thread. Repeated short ones could each start a new snapshot.
        """
        response: Future[SavedSnapshot] = Future()
        threading.Thread(target=self._request_snapshot, args=(source["endpoint"], response), daemon=True).start()
        self._monitor(source, response, is_last)
        try:
            return response.result()
        except PermissionDenied:
            raise
        except InvalidRequest as error:
            reason = str(error).removeprefix("snapshot: ")  # the user ran `backup`, not `snapshot`
            raise SourceFailed(reason, ExitStatus.FAILED) from error
        except (OutcomeUnknown, Unavailable) as error:  # an actor of the node was restarted
            raise SourceFailed("its snapshot was interrupted", ExitStatus.UNAVAILABLE, is_transient=True) from error

    def _request_snapshot(self, endpoint: str, response: Future[SavedSnapshot]) -> None:
        try:
            response.set_result(self._client.snapshot(endpoint, self._revision, timeout=SNAPSHOT_LIMIT_SECONDS))
        except BaseException as error:
            response.set_exception(error)

    def _monitor(self, source: Report, response: Future[SavedSnapshot], is_last: bool) -> None:
        """Show the snapshot's progress until `response` is done. Raises SourceFailed if the progress stops."""
        progress, progress_at = self._progress_in(source), time.monotonic()
        with progress_bar(f"{source['node']}: snapshot") as show:
            while not wait([response], POLL_SECONDS).done:
                cluster = self._session.survey(self._client)
                report = cluster.responses.get(source["node"])
                if report and (latest := self._progress_in(report)) != progress:
                    progress, progress_at = latest, time.monotonic()
                    if written := _written_bytes(report):  # the size is known only at the end
                        show(written, max(written, report.get("store_bytes", 0), report.get("snapshot_bytes", 0)))
                is_slow = any(each.endpoint == source["endpoint"] and each.is_listening for each in cluster.failed)
                is_gone = not report and not is_slow
                limit_seconds = max(2 * self._session.timeout, LAST_SOURCE_SECONDS if is_last and not is_gone else 0)
                if time.monotonic() - progress_at > limit_seconds and not response.done():
                    reason = (
                        "it cannot be reached" if is_gone else f"its snapshot made no progress for {limit_seconds:g} s"
                    )
                    raise SourceFailed(reason, ExitStatus.UNAVAILABLE)

    def _progress_in(self, report: Report) -> tuple[int, int]:
        """Return a value that changes as a node catches up or writes its snapshot, but not with later writes."""
        is_behind = (report.get("revision") or 0) < self._revision
        return (report.get("last_applied") or 0) if is_behind else 0, _written_bytes(report)

    # --- copying it

    def _copy(self, source: Report, saved: SavedSnapshot, stamp: Stamp) -> None:
        """Replace the target's contents with a snapshot. It is encoded anew, because each checksum covers the stamp."""
        self._target.seek(0)
        self._target.truncate()
        parser, encoder, offset = SnapshotParser(), None, 0
        try:
            with progress_bar(f"{source['node']}: download") as show:
                for data in self._chunks(source, saved):
                    chunks = parser.feed(data)
                    if encoder is None and parser.header is not None:
                        encoder = SnapshotEncoder(stamped(parser.header, stamp))
                        self._target.write(encoder.begin())
                    if encoder is not None:
                        self._target.writelines(map(encoder.add, chunks))
                    offset += len(data)
                    show(offset, saved.size)
            if encoder is None or not parser.complete:
                raise CorruptSnapshot(f"truncated after {offset} bytes")
        except StorageError as error:
            raise SourceFailed(f"it sent a corrupt or incomplete snapshot: {error}", ExitStatus.FAILED) from error
        self._target.write(encoder.finish())

    def _chunks(self, source: Report, saved: SavedSnapshot) -> Iterator[bytes]:
        """Yield the chunks. Request several per round trip, but so few that none times out on a slow link."""
        read = partial(self._read, source, saved)
        offsets, count = range(1), 1  # the first chunk shows the size of the others
        pool = ThreadPoolExecutor(MAX_CHUNKS_IN_FLIGHT)
        try:
            while offsets:
                began_at = time.monotonic()
                chunks = list(pool.map(read, offsets))
                is_fast = time.monotonic() - began_at < self._session.timeout / 8
                count = min(2 * count, MAX_CHUNKS_IN_FLIGHT) if is_fast else max(count // 2, 1)
                yield from chunks
                if not (size := len(chunks[-1])):
                    return
                offsets = range(offsets[-1] + size, saved.size, size)[:count]
        finally:
            pool.shutdown(wait=False)  # Ctrl-C must not wait for a node that has stopped responding

    def _read(self, source: Report, saved: SavedSnapshot, offset: int) -> bytes:
        try:
            data, _total = self._client.read_snapshot(source["endpoint"], saved.index, offset)
            return data
        except PermissionDenied:
            raise
        except InvalidRequest:
            reason = "its snapshot was replaced during the copy"
        except OutcomeUnknown, Unavailable:
            reason = "it stopped responding during the copy"
        raise SourceFailed(reason, ExitStatus.UNAVAILABLE, is_transient=True)


def _written_bytes(report: Report) -> int:
    return sum(each["bytes"] for each in (report.get("snapshots_unfinished") or {}).values())
