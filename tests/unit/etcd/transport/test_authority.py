"""nghttp2 accepts the requests of etcd clients whose `:authority` is invalid."""

import ngh2
import pytest
from h2.connection import H2Connection
from hyperframe.frame import ContinuationFrame, DataFrame, HeadersFrame

from tests.sampling import sampled
from zraft.etcd.transport.authority import PREFACE_BYTES, AuthorityRepair, MalformedInput

TOKENS = [b"short", b"long" * 8_000, b"short"]  # the long one needs CONTINUATION frames, and empties the HPACK table


def requests_with(authority):
    client = H2Connection()
    client.initiate_connection()
    for token in TOKENS:
        stream_id = client.get_next_available_stream_id()
        start = [(":method", "POST"), (":scheme", "http"), (":path", "/call"), (":authority", authority)]
        client.send_headers(stream_id, [*start, ("token", token)])
        client.send_data(stream_id, b"body", end_stream=True)
    return client.data_to_send()


@pytest.mark.sample(4)
@pytest.mark.slow
@pytest.mark.parametrize("authority", ["http://127.0.0.1:2379", "#initially=[127.0.0.1:2379]", "", "[::1]:2379"])
@pytest.mark.parametrize("step", sampled([1, 100, 100_000], [100]))
def test_all_requests_arrive_however_the_input_is_split(authority, step):
    data, repair, server = requests_with(authority), AuthorityRepair(), ngh2.Connection(ngh2.Role.SERVER)
    server.initiate_connection()
    for start in range(0, len(data), step):
        server.receive_data(repair.filter(data[start : start + step]))
    events = server.events()
    assert [dict(event.headers)[b"token"] for event in events if isinstance(event, ngh2.RequestReceived)] == TOKENS
    assert b"".join(event.data for event in events if isinstance(event, ngh2.DataReceived)) == b"body" * 3


def test_valid_input_is_unchanged():
    data = requests_with("localhost:2379")
    assert AuthorityRepair().filter(data) == data


@pytest.mark.parametrize(
    "frames",
    [
        [ContinuationFrame(1)],
        [HeadersFrame(1), DataFrame(1)],
        [HeadersFrame(1), ContinuationFrame(3)],
        [HeadersFrame(1), *[ContinuationFrame(1)] * 10_000],
        [HeadersFrame(1, b"\xff\xff", flags=["END_HEADERS"])],
    ],
)
def test_malformed_header_blocks_are_rejected(frames):
    with pytest.raises(MalformedInput):
        AuthorityRepair().filter(bytes(PREFACE_BYTES) + b"".join(frame.serialize() for frame in frames))
