"""A clock may only ask: every load works on every link, and nothing large crosses it twice."""

from math import inf

import pytest

from tests.unit.client.scripted_cluster import CLUSTER, A, B, C, Script
from tests.unit.client.slow_link import HANDSHAKE_ROUND_TRIPS, NODES, Shape, SlowLink
from zraft.client import requests
from zraft.client.core.core import MAX_OPEN_SECONDS
from zraft.client.core.routing.link import Link
from zraft.client.core.routing.route import MEMBER_RECONNECT_SECONDS
from zraft.client.watch import WatchReader, select
from zraft.protocol.kinds import RequestKind
from zraft.protocol.query_schema import WatchDetails

LINKS = {
    "office": Shape(12_500_000, 0.002),
    "1 Mbit/s": Shape(125_000, 0.1),
    "256 kbit/s": Shape(32_000, 0.3),
    "satellite": Shape(1_250_000, 0.7),
    "two satellites": Shape(250_000, 1.2),
}
ROUTES = {"direct": NODES, "to the leader": (A,), "forwarded": (B,)}
SIZE = 1_200_000
GET = requests.get_value(b"k")
STALE_GET = GET._replace(kind=RequestKind.READ_HERE)


def started(shape, *arguments, **options):
    link = SlowLink(shape, *arguments, **options)
    link.finish(link.submit(requests.set_key(b"k", b"")))
    return link


def watching(link, changes):
    reader = WatchReader(select("k", False, WatchDetails()), link.revision, lambda: None)
    link.core.streams.add(reader.subscription)
    for _ in range(changes):
        link.change(b"")
        link.run_until(lambda: reader.next() is not None)
    link.run(2 * link.shape.round_trip_seconds)
    return reader


def reads(link, count=1, request=GET):
    link.value = bytes(SIZE // count)
    return link.finish(*(link.submit(request) for _ in range(count)))


def writes(link, count=1):
    """Each has a frame of its own, as with many threads."""
    began, outcomes = link.now, []
    for _ in range(count):
        outcomes.append(link.submit(requests.set_key(b"k", bytes(SIZE // count))))
        link.run(0.0001)
    link.finish(*outcomes)
    return link.now - began


def change(link, earlier_changes=0):
    reader = watching(link, earlier_changes)
    link.change(bytes(SIZE))
    return link.run_until(lambda: reader.next() is not None)


def change_after_an_upload(link):
    """The watch's request waits behind the upload, so it is old when the node gets it."""
    upload = link.submit(requests.set_key(b"k", bytes(SIZE // 2)))
    reader = watching(link, 0)
    seconds = link.finish(upload)
    link.run(2)
    link.change(bytes(SIZE // 2))
    return seconds + link.run_until(lambda: reader.next() is not None)


LOADS = {
    "a read": reads,
    "a stale read": lambda link: reads(link, request=STALE_GET),
    "10 reads": lambda link: reads(link, 10),
    "a write": writes,
    "3 writes": lambda link: writes(link, 3),
    "200 writes": lambda link: writes(link, 200),
    "a watch": change,
    "a busy watch": lambda link: change(link, 2),
    "a watch behind a write": change_after_an_upload,
}

every_link = pytest.mark.parametrize("shape", LINKS.values(), ids=LINKS)
every_load = pytest.mark.parametrize("load", LOADS.values(), ids=LOADS)


def crossings(link):
    link.run(60)  # for whatever was sent needlessly
    return (link.up.large_bytes + link.down.large_bytes) / SIZE


@pytest.mark.sample
@every_link
@every_load
@pytest.mark.parametrize("endpoints", ROUTES.values(), ids=ROUTES)
def test_a_load_crosses_the_link_once_and_at_its_speed(shape, load, endpoints):
    link = started(shape, endpoints)
    connections = link.opened.count(endpoints[0])
    assert load(link) < 1.05 * SIZE / shape.bytes_per_second + 5 * shape.round_trip_seconds + 0.2
    assert 1 <= crossings(link) < 1.02
    assert link.opened.count(endpoints[0]) == connections


@every_link
@every_load
def test_a_load_also_completes_without_statistics(shape, load):
    """It may cross the link once for each node, and more often if the client reconnects meanwhile."""
    link = started(shape, has_statistics=False)
    load(link)
    assert crossings(link) < 3.1 or SIZE / shape.bytes_per_second > MEMBER_RECONNECT_SECONDS


@every_link
def test_waiting_for_progress_fetches_a_change_only_once_more(shape):
    link = started(shape)
    reader = watching(link, 0)
    link.change(bytes(SIZE))
    while reader.next() is None:
        link.core.streams.request_progress(reader.subscription)
        link.run(0.05)
    assert crossings(link) < 2.02


@every_link
@pytest.mark.parametrize("has_statistics", [True, False])
def test_a_client_starts_discovers_the_members_and_follows_a_new_cluster(shape, has_statistics):
    link = SlowLink(shape, (A,), has_statistics)
    assert link.finish(link.submit(GET)) < (HANDSHAKE_ROUND_TRIPS + 2) * shape.round_trip_seconds + 0.1
    link.run(2 * shape.round_trip_seconds)
    assert link.core.endpoints == [A, B, C]
    link.cluster += 1
    assert link.finish(link.submit(GET)) < 6 * shape.round_trip_seconds + 0.1
    assert link.core.cluster_id == CLUSTER + 1


@every_link
def test_the_first_write_waits_behind_a_download_without_opening_another_session(shape):
    link = SlowLink(shape)
    link.finish(link.submit(GET))
    link.value = bytes(SIZE)
    download = link.submit(GET)
    link.run(0.0001)
    write = link.submit(requests.set_key(b"k", b""))
    link.run(0.0001)
    (opening,) = (call for call in link.core._calls.live if call.request.name == "open session")
    link.finish(download)
    assert not opening.done
    link.finish(write)


@every_link
def test_a_stale_read_on_a_long_link_goes_to_one_node_even_without_statistics(shape):
    link = started(shape, has_statistics=False)
    link.value = bytes(2_500)
    link.finish(link.submit(STALE_GET))
    link.run(10)
    assert link.down.large_bytes < 2 * len(link.value)


@every_link
@pytest.mark.parametrize("has_statistics", [True, False])
def test_a_stale_read_leaves_a_frozen_node_one_round_trip_later_than_on_a_short_link(shape, has_statistics):
    link = started(shape, has_statistics=has_statistics)
    link.run(3)
    link.freeze(A)
    outcome = link.submit(STALE_GET)
    assert link.run_until(lambda: outcome.call.earlier) == pytest.approx(0.4 + shape.round_trip_seconds, abs=0.02)
    link.finish(outcome)


@every_link
def test_a_new_connection_to_a_load_balancer_gets_the_time_for_its_handshake(shape):
    link = SlowLink(shape, (A,))
    link.advertised = (B, C)
    link.finish(link.submit(GET))
    link.freeze(A)
    link.finish(link.submit(GET))
    assert link.opened.count(A) == 2


@every_link
def test_the_first_response_of_a_new_connection_crosses_the_link_once(shape):
    """The client has been redirected to the leader, which its cluster check has not contacted."""
    link = SlowLink(shape, (B,))
    link.reachable = NODES
    reads(link)
    assert crossings(link) < 1.02


@every_link
def test_the_time_for_a_new_connection_is_known_after_the_first_call(shape):
    link = started(shape)
    assert 5 * shape.round_trip_seconds < link.core.handshake_seconds < 10 * shape.round_trip_seconds


@pytest.mark.parametrize("name", [name for name in LINKS if name != "office"])
def test_a_large_write_after_an_outage_crosses_a_long_link_once(name):
    """It is not used to search for the leader, and stays with a follower that is already forwarding it."""
    link = started(LINKS[name])
    link.cut()
    writes(link)
    assert crossings(link) < 1.02


@every_link
def test_a_write_that_a_proxy_has_taken_gets_the_time_to_arrive(shape):
    link = SlowLink(shape, (A,), has_proxy=True)
    link.advertised = (B, C)
    link.finish(link.submit(requests.set_key(b"k", b"")))
    writes(link)
    assert crossings(link) < 1.02


def test_the_round_trip_is_that_of_the_fastest_response():
    """A node that was slow once must not delay later failovers."""
    link = Link(A)
    for seconds in (1.5, 0.01, 0.9):
        link.on_round_trip(seconds)
    assert link.round_trip_seconds == 0.01


def test_opening_a_session_does_not_outlast_an_abandoned_write_for_long():
    script = Script()
    write = script.set(timeout=inf)
    script.sent()
    script.core.cancel(write.call)
    script.sent(after=MAX_OPEN_SECONDS)
    assert not [call for call in script.core._calls.live if call.deadline == inf and not call.pinned]


def test_a_late_first_response_leaves_the_other_endpoints_time_for_theirs():
    """Or a client on a long link would overlook an endpoint that belongs to another cluster."""
    script = Script(A, B)
    script.cluster_at = {A: None, B: None}
    script.get()
    script.sent(after=1.2)
    script.cluster_at = {}
    for endpoint in (A, B):
        assert not script.core.cluster_id
        script._answer_cluster(endpoint, next(iter(script.core._route.links[endpoint].pending)) << 10)
        script.sent(after=0.1)
    assert script.core.cluster_id


@every_link
def test_a_timeout_says_why_there_is_no_leader(shape):
    link = started(shape, (A,))
    link.cause = b"it has no quorum"
    outcome = link.submit(GET, timeout=1 + 2.5 * shape.round_trip_seconds)
    link.run_until(lambda: outcome.times)
    assert "it has no quorum" in str(outcome.error)


@every_link
def test_a_large_write_does_not_hold_up_a_stale_read_during_an_outage(shape):
    link = started(shape)
    link.cause = b"it has no quorum"
    write = link.submit(requests.set_key(b"k", bytes(5_000)))
    link.run(20)
    assert link.finish(link.submit(STALE_GET)) < 6 * shape.round_trip_seconds + 0.5
    link.cause = b""
    link.finish(write)
