"""zraft-cli health names the values in which the nodes' configurations differ, unless they work."""

import json
from types import SimpleNamespace

import pytest

from tests.unit.cli.fake_client import member, report, silent
from tests.unit.cli.programs import run_cli as run
from tests.wording import mentions
from zraft.diagnosis.survivors import NO_CLUSTER_ID
from zraft.errors import Unavailable

OTHER = "tcp://elsewhere:1"
WELL = "all is well: n1, n2, n3\n"
NEW = {"role": "pre-candidate", "leader": None, "last_index": 0, "cluster_id": NO_CLUSTER_ID}


class Three:
    """Three nodes, of which n1 leads. While the command sleeps, a frame arrives over each link that is not `cut`."""

    def __init__(self, client):
        self.client, self.cut, self.seconds, self.poll_seconds = client, set(), 0.0, None
        for n in (1, 2, 3):
            members = [{**member(each), "active": n == 1 or None} for each in (1, 2, 3)]
            frames = {f"n{peer}": 5 for peer in (1, 2, 3) if peer != n}
            fields = {"version": "0.10.0.dev0", "cluster_id": "a" * 16, "peer_frames_from": frames}
            setattr(self, f"n{n}", report(f"n{n}", n, members=members, **fields))
        self.n1["role"] = "leader"
        client.reports[:] = self.n1, self.n2, self.n3

    def sleep(self, seconds):
        self.seconds += self.poll_seconds or seconds
        for receiver in self.client.reports:
            for sender in receiver["peer_frames_from"]:
                receiver["peer_frames_from"][sender] += (sender, receiver["node"]) not in self.cut


@pytest.fixture
def three(client, monkeypatch):
    three = Three(client)
    clock = SimpleNamespace(monotonic=lambda: three.seconds, sleep=three.sleep)
    monkeypatch.setattr("zraft.cli.client_commands.monitoring.health.time", clock)
    return three


def health():
    result = run("health")
    return result.exit_code, result.stdout


def troubles():
    return "\n".join(json.loads(run("health", "-o", "json").stdout)["troubles"])


@pytest.mark.parametrize("unconnected", [{}, {"n2": 5_000}], ids=["connected to something else", "unconnected"])
def test_a_wrong_peer_address_between_followers_is_a_problem(three, unconnected):
    three.n3["members"][1]["peer"] = OTHER
    three.n3["unconnected_peers"] = unconnected
    three.cut.add(("n3", "n2"))
    status, text = health()
    (line,) = text.splitlines()
    assert status == 1 and mentions(line, f"n3 ... no connection to n2 ... {OTHER} ... {member(2)['peer']}")
    assert mentions(line, "`cluster` ... configuration files")
    assert mentions(run("health", "--can-stop", "n1").stdout, f"not stop n1 ... {OTHER}")
    assert [run("health", "--can-stop", node).exit_code for node in ("n2", "n3")] == [0, 0]


def test_a_wrong_address_of_the_leader_is_not_blamed_on_the_network(three):
    three.n3["members"][0]["peer"] = OTHER
    three.n1["members"][2]["active"] = False
    three.cut.add(("n3", "n1"))
    status, text = health()
    assert status == 1 and OTHER in text and "network" not in text


def test_a_proxy_that_works_is_not_mentioned(three):
    three.n3["members"][1].update(peer=OTHER, client="tcp://elsewhere:2")
    assert health() == (0, WELL)
    assert three.seconds < 0.2


def test_a_proxy_may_be_slow_to_reconnect(three, client):
    three.n3["members"][1]["peer"] = OTHER
    waiting = [three.n1, three.n2, {**three.n3, "unconnected_peers": {"n2": 60_000}}]
    client.script[:] = [waiting] * 40 + [[three.n1, three.n2, three.n3]]
    assert health() == (0, WELL)


def test_a_link_that_is_not_connected_yet_is_not_silent(three):
    three.n3["unconnected_peers"] = {"n2": 1_000}
    three.cut.add(("n3", "n2"))
    assert health() == (0, WELL)


@pytest.mark.parametrize("unconnected", [{}, {"n2": 5_000}])
def test_a_missing_link_with_the_right_address_is_noted_after_two_seconds(three, unconnected):
    three.n3["unconnected_peers"] = unconnected
    three.cut.add(("n3", "n2"))
    status, text = health()
    assert status == 0 and mentions(text, "note: ... n3 has no connection to n2 ... network")
    assert three.seconds < 2.2


def test_a_loading_node_is_not_expected_to_receive(three):
    del three.n2["term"], three.n2["members"]
    three.n2.update(role="recovering", leader=None)
    three.cut.add(("n3", "n2"))
    assert "n3 has no connection" not in health()[1]


def test_a_slow_survey_does_not_make_a_link_silent(three):
    three.cut.add(("n3", "n2"))  # the frame is still in flight at the second survey
    three.poll_seconds = 3.0
    assert health() == (0, WELL)


def test_the_silence_of_a_link_starts_when_it_connects(three, client):
    three.n3["members"][1]["peer"] = OTHER
    three.cut.add(("n3", "n2"))
    connected = [three.n1, three.n2, three.n3]
    restarted = [three.n1, three.n2, {**three.n3, "unconnected_peers": {"n2": 0}}]
    client.script[:] = [connected] * 20 + [restarted] * 25 + [connected]
    assert health() == (0, WELL)


def test_without_a_leader_only_a_silent_link_with_two_addresses_is_reported(three):
    for node in (three.n1, three.n2, three.n3):
        node.update(NEW)
    three.cut |= {("n3", "n1"), ("n3", "n2")}
    three.n3["members"][1]["peer"] = OTHER
    text = health()[1]
    assert mentions(text, f"n3 has no connection to n2 ... {OTHER}") and "connection to n1" not in text
    three.n3["role"] = "follower"  # it asks for no votes
    assert OTHER not in health()[1]


@pytest.mark.parametrize(("owner", "use"), [(2, "client"), (1, "peer")])
def test_a_client_address_that_belongs_to_another_port_is_a_problem(three, owner, use):
    three.n3["members"][0]["client"] = wrong = member(owner)[use]
    status, text = health()
    assert status == 1 and mentions(text, f"n3 ... {use} port of n{owner} ... {wrong} ... {member(1)['client']}")


@pytest.mark.parametrize("name", ["n1", "n2"])
def test_two_nodes_with_one_name_are_named(three, client, name):
    original = getattr(three, name)
    client.reports.append({**original, **NEW, "endpoint": OTHER, "peer_frames_from": {"n3": 0}})
    three.cut.add(("n3", name))
    text = health()[1]
    assert mentions(text, f"{original['endpoint']} and {OTHER} ... {name} ... `node`")
    assert "no leader" not in text and "note" not in text


def test_a_node_that_loads_while_the_read_waits_is_compared(three, client):
    for node in (three.n1, three.n2, three.n3):
        node.update(NEW)
    loading = {"node": "n2", "role": "recovering", "endpoint": three.n3["endpoint"]}
    client.script[:] = [[three.n1, three.n2, loading], [three.n1, three.n2, {**three.n3, "node": "n2"}]]
    client.error = Unavailable("no leader")
    status, text = health()
    assert status == 3 and "`node`" in text


def test_a_cluster_that_is_down_is_surveyed_only_once(three, client):
    client.script[:] = [[silent(1)], [silent(1)], [silent(1)]]
    client.error = Unavailable("no node can be reached")
    run("health", "-o", "json")
    assert len(client.script) == 2


def test_a_node_with_a_log_is_not_told_to_take_a_new_data_directory(three):
    three.n3["node"] = "n2"  # it was replaced, and still runs
    assert "`node`" not in troubles()


def test_the_nodes_of_another_cluster_are_not_compared(three):
    three.n3.update(cluster_id="b" * 16)
    three.n3["members"][0]["client"] = member(2)["client"]
    assert "wrong file" not in troubles()


def test_member_lists_are_compared_until_a_node_has_a_log(three):
    del three.n3["members"][1]
    assert not troubles(), "it may lack the entry that added n2"
    three.n3.update(NEW)
    assert mentions(troubles(), "n3 has the members n1, n3, but n1 has n1, n2, n3 ... `cluster`")


def isolate_n3(three, behind_proxy=()):
    for node in three.client.reports:
        for other in node["members"]:
            if other["id"] != node["node"] and other["id"] in behind_proxy:
                other["peer"] = OTHER
    three.cut |= {("n1", "n3"), ("n2", "n3"), ("n3", "n1"), ("n3", "n2")}
    three.n1["members"][2]["active"] = False
    three.n3.update(role="pre-candidate", leader=None)


@pytest.mark.parametrize("behind_proxy", [(), ("n3",), ("n1", "n2", "n3")], ids=["no proxy", "one proxy", "proxies"])
def test_a_member_that_is_cut_off_neither_fails_nor_delays_the_check_of_another(three, behind_proxy):
    isolate_n3(three, behind_proxy)
    for node in (three.n1, three.n2):
        result = run("health", "-e", node["endpoint"])
        assert (result.exit_code, three.seconds) == (0, 0)
        assert mentions(result.stdout, "note: n3 has no working connection ... network") and OTHER not in result.stdout
    assert run("health", "-e", three.n3["endpoint"]).exit_code == 1


def test_the_check_of_a_restarted_node_waits_for_its_link_although_a_member_is_cut_off(three, monkeypatch):
    def reconnect(seconds):
        three.sleep(seconds)
        three.n2["leader"], three.n1["members"][1]["active"] = "n1", True

    isolate_n3(three)
    three.n2["leader"], three.n1["members"][1]["active"] = None, False
    monkeypatch.setattr("zraft.cli.client_commands.monitoring.health.time.sleep", reconnect)
    assert run("health", "-e", three.n2["endpoint"]).exit_code == 0
    assert 0 < three.seconds < 1


def test_the_check_of_a_member_that_is_cut_off_waits_to_name_its_address(three):
    isolate_n3(three, ["n3"])
    assert OTHER in run("health", "-e", three.n3["endpoint"]).stdout


def test_the_check_for_a_stop_waits_for_links_although_a_member_is_cut_off(three):
    isolate_n3(three)
    run("health", "-e", three.n1["endpoint"], "--can-stop", "n3")
    assert three.seconds > 0


@pytest.mark.parametrize("unconnected", [{}, {"n3": 5_000}])
def test_no_file_is_blamed_for_a_cut_if_the_working_links_have_proxies_too(three, unconnected):
    isolate_n3(three, ["n1", "n2", "n3"])
    three.n1["unconnected_peers"] = unconnected
    status, text = health()
    assert status == 1 and mentions(text, "n3 has no working connection ... network") and OTHER not in text


@pytest.mark.parametrize(("sender", "receiver"), [("n3", "n1"), ("n1", "n3")])
def test_a_link_that_fails_in_one_direction_is_named_although_the_working_links_have_proxies(three, sender, receiver):
    isolate_n3(three, ["n1", "n2", "n3"])
    three.cut = {(sender, receiver)}
    assert mentions(troubles(), f"{sender} has no connection to {receiver} ... {OTHER}")


def test_wrong_addresses_in_both_directions_are_named_if_no_working_link_has_a_proxy(three):
    isolate_n3(three, ["n3"])
    three.n3["members"][0]["peer"] = OTHER
    assert mentions(troubles(), f"n3 has no connection to n1 ... {OTHER}")


def test_a_broken_link_between_followers_is_named_although_the_working_links_have_proxies(three):
    three.n1["members"][1]["peer"] = three.n3["members"][1]["peer"] = OTHER
    three.cut.add(("n3", "n2"))
    assert mentions(troubles(), f"n3 has no connection to n2 ... {OTHER}")


def test_a_mismatch_fails_only_the_check_of_all_members(three):
    three.n3["members"][1]["peer"] = OTHER
    three.cut.add(("n3", "n2"))
    one = run("health", "-e", three.n1["endpoint"])
    assert one.exit_code == 0 and OTHER in one.stdout
    assert run("health", "-e", ",".join(node["endpoint"] for node in three.client.reports)).exit_code == 1


def test_other_problems_of_the_cluster_still_fail_the_check_of_one_member(three):
    three.n1["prefix_quotas"] = [{"prefix": "shop/", "used_bytes": 99, "quota_bytes": 100}]
    result = run("health", "-e", three.n1["endpoint"], "-o", "json")
    assert result.exit_code == 1
    assert [problem["name"] for problem in json.loads(result.stdout)["problems"]] == ["prefix_nearly_full"]
