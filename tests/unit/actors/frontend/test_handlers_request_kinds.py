"""Everything about a kind of request follows from its row and its handler."""

import subprocess
import sys
from operator import attrgetter
from pathlib import Path

import pytest

from zraft.actors.frontend.handlers import GROUP_HANDLERS, HANDLERS
from zraft.protocol.kinds import Effect, LimitClass, RequestKind, Role
from zraft.protocol.spreading import ANY_NODE, SPREAD_KINDS

ROOT = Path(__file__).resolve().parents[4]


@pytest.mark.slow
def test_a_new_kind_needs_one_row_and_one_handler():
    command = [sys.executable, "-m", "tests.unit.actors.new_kind"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    assert "audit: root at ::1 requested a resignation" in done.stdout


def test_every_kind_that_gets_a_response_has_one_handler():
    assert sorted([*HANDLERS, *GROUP_HANDLERS, RequestKind.CLUSTER]) == sorted(RequestKind)


@pytest.mark.parametrize("kind", RequestKind)
def test_a_row_is_consistent(kind):
    assert (kind.limit is LimitClass.NONE) == (not kind.receivers), "whatever waits for an actor is limited"
    assert (kind.effect is Effect.ADMIN) == (kind.role is Role.ADMIN) == bool(kind.audit)
    assert kind.has_effect == (kind.role > Role.READ)
    assert kind in GROUP_HANDLERS or not kind.uses_keys, "only these are scheduled, and can run again"


def test_the_limit_classes_and_receivers_are_those_of_the_released_versions():
    def names(condition):
        return " ".join(sorted(kind.name for kind in set(RequestKind) - SPREAD_KINDS if condition(kind)))

    assert names(lambda kind: kind.limit is LimitClass.CONTROL) == "CHAOS MEMBERS QUOTA STATUS TRANSFER"
    assert names(lambda kind: kind.limit is LimitClass.WATCH) == "FEED STREAM WATCH"
    assert names(lambda kind: kind.limit is LimitClass.NONE) == "BACKUP_SAVED CLUSTER ENDPOINTS FORWARD PING"
    assert (
        names(lambda kind: "applier" in kind.receivers)
        == "COMMAND COMPACT FEED QUOTA READ READ_HERE READ_IN_TERM STREAM WATCH WRITE"
    )
    assert names(lambda kind: kind.uses_keys) == "COMMAND FEED READ READ_HERE READ_IN_TERM STREAM WATCH WRITE"


@pytest.mark.parametrize("kind", ANY_NODE)
def test_a_kind_for_any_node_has_the_row_of_the_leaders_kind(kind):
    row = attrgetter("role", "effect", "limit", "receivers")
    assert row(ANY_NODE[kind]) == row(kind)
