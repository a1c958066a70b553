"""How a watch adapts to a 0.2.0 node, which rejects the newer fields of its request."""

from zraft.client.core.position import Selection, WatchPosition
from zraft.client.values import ChangeBatch
from zraft.errors import Compacted, InvalidRequest
from zraft.protocol.query_schema import WatchDetails
from zraft.protocol.rejections import Reason, with_reason

UNKNOWN_FIELD = with_reason(InvalidRequest("unknown field"), Reason.UNKNOWN_WATCH_FIELD)


def test_an_established_watch_continues_without_that_field():
    position = WatchPosition(Selection(b"", None, WatchDetails(), outlives_compaction=True), 5)
    position.take(ChangeBatch([], 6), 5, None)
    assert position.is_established
    assert position.adapt_to(UNKNOWN_FIELD) is None and not position.is_established
    position.take(ChangeBatch([], 7), 6, None)
    assert (position.since, position.is_established) == (7, False)


def test_a_watch_that_cannot_get_fragments_reports_the_compaction():
    position = WatchPosition(Selection(b"", None, WatchDetails()), 5)
    assert position.adapt_to(Compacted(9)) is None
    error = position.adapt_to(UNKNOWN_FIELD)
    assert type(error) is Compacted and error.since == 9
