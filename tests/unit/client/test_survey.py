"""How long a status survey waits."""

import json

import pytest

from tests.unit.client.scripted_cluster import A, B, Script
from zraft.client.core.routing.link import CHECK_ADDRESS
from zraft.client.survey import STATUS_ROUND_TRIPS, STATUS_SECONDS, StatusSurvey


def survey(script, timeout):
    """Start a survey, and return the list that receives its reports."""
    reports = []
    StatusSurvey(script.core, script.now + timeout, True, reports.extend)
    return reports


def respond(script, attempt):
    script.response(attempt, body=json.dumps({"node": "n1", "members": [{"id": "n2", "client": B}]}).encode())


@pytest.mark.parametrize("endpoints", [(A,), (A, B)], ids=["discovered", "configured"])
@pytest.mark.parametrize(("round_trip", "seconds"), [(0.001, STATUS_SECONDS), (0.3, STATUS_ROUND_TRIPS * 0.3)])
def test_the_first_response_limits_the_wait_for_the_others(endpoints, round_trip, seconds):
    script = Script(*endpoints)
    script.down = {A, B}
    reports = survey(script, timeout=20)
    script.sent(after=3)  # a slow handshake
    script.down = {B}
    attempt = script.next_attempt()
    script.sent(after=round_trip)
    respond(script, attempt)
    script.sent(after=seconds - 0.05)
    assert reports == []
    script.sent(after=0.1)
    assert [report.get("error") for report in reports] == [None, f"status: {B} cannot be reached"]


@pytest.mark.parametrize("responds", [False, True])
def test_a_survey_ends_at_its_timeout(responds):
    script = Script(A)
    reports = survey(script, timeout=0.5)
    attempt = script.next_attempt()
    if responds:
        respond(script, attempt)
    script.sent(after=0.52)
    assert reports[-1]["error"].endswith("does not respond" if responds else f"does not respond: {CHECK_ADDRESS}")


def test_a_survey_can_wait_for_all_nodes():
    script, reports = Script(A), []
    StatusSurvey(script.core, script.now + 5, True, reports.extend, waits_for_all=True)
    respond(script, script.next_attempt())
    script.sent(after=4.9)
    assert reports == []
    script.sent(after=0.2)
    assert len(reports) == 2


@pytest.mark.parametrize(("stores", "expected"), [("11", [A]), ("12", [A, B])])
def test_two_nodes_with_one_name_are_both_reported(stores, expected):
    script = Script(A, B)
    reports = survey(script, timeout=1)
    for attempt, store_id in zip(script.sent(), stores, strict=True):
        script.response(attempt, body=json.dumps({"node": "n2", "store_id": store_id}).encode())
    assert [report["endpoint"] for report in reports] == expected
