"""Which nodes have served a client's calls, and in which terms."""

from tests.unit.client.scripted_cluster import CLUSTER, A, B, Script, ok
from zraft.client.core.cluster.discovery import ASK_CLUSTER
from zraft.client.core.reads.responders import MAX_RESPONDERS, Responders
from zraft.protocol.wire.clients import TermReport, pack_term_report


def terms_that_serve_a_read(script):
    mark = script.core.responders.new_mark()
    script.get()
    script.response(script.next_attempt(), body=ok(None, 1))
    script.submit(ASK_CLUSTER, endpoint=B)
    script.response(script.next_attempt(), body=pack_term_report(TermReport(CLUSTER, 2, 9)))
    return [each.term for each in script.core.responders.since(mark)]


def test_a_term_belongs_to_a_node_and_not_to_its_endpoint():
    script = Script().with_session()
    script.submit(ASK_CLUSTER)
    script.response(script.next_attempt(), body=pack_term_report(TermReport(CLUSTER, 1, 5)))
    assert terms_that_serve_a_read(script) == [5]
    script.frontend_id[A] = 77  # a load balancer has chosen another node
    assert terms_that_serve_a_read(script) == [0]


def test_restarts_do_not_accumulate_or_displace_a_node_in_use():
    responders = Responders()
    in_use = responders.of(0)
    in_use.mark = 1000
    for frontend_id in range(1, 3 * MAX_RESPONDERS):
        responders.of(frontend_id).mark = frontend_id
    assert len(responders.since(0)) == MAX_RESPONDERS
    assert responders.of(0) is in_use
