"""Finds the attempts that a responding node has lost, by asking it which requests it holds.

An attempt without a response is usually just queued or in transit. Retrying it would multiply the load just when the
node or the link is behind. So each link has at most one `Question`:

| state | `is_due` | `id` | ends when |
| --- | --- | --- | --- |
| idle | false | 0 | a scan finds an attempt that is nearly overdue, although a later request has a response |
| due | true | 0 | the core sends the question |
| open | false | its request id | the list arrives, or the question is lost, which counts as an empty list |

The overdue attempts that are not listed are then retried, with a longer delay. The listed ones are asked about again,
because their response can be lost too. The question follows the attempts on the same route, so an unlisted one will not
arrive later. A node lists only what it can still finish.
"""

from collections.abc import Container

from zraft.client.core.calls.call import Call
from zraft.client.core.routing.link import PING_AFTER_SECONDS, REPEATED_BYTES_A_SECOND, WATCH_SECONDS, Link
from zraft.protocol.codec import Op

# Once a later request has a response, an attempt is overdue after this delay, plus an allowance for its size. The delay
# doubles with each retry, in case the node is only slow. Retries after a rejection or a lost link do not double it,
# since there can be thousands without a leader.
REPEAT_AFTER_SECONDS = 1.0
MAX_BACKOFF_FACTOR = 8
QUESTION_SECONDS = 0.5  # the first question is asked this much earlier, so that it delays no retry
SUSPECT_AFTER_SECONDS = 0.5  # for a call of any size, because looking for another leader sends nothing twice
MAX_HELD_SECONDS = 30.0  # if the queue stands still for this long, an actor may have lost even a listed attempt
SCAN_EVERY_SECONDS = 0.25  # the interval between scans for overdue attempts


def scan(link: Link, now: float) -> list[Call]:
    """Return the calls that are due for a retry, and schedule a question about others. Scans are rate-limited."""
    question = link.question
    if now < question.scan_at:
        return []
    oldest = min(next(iter(calls.values())).sent_at for calls in (link.pending, link.watches) if calls)
    first_question_at = oldest + REPEAT_AFTER_SECONDS - QUESTION_SECONDS
    if now < first_question_at:
        question.scan_at = first_question_at
        return []
    question.scan_at = now + SCAN_EVERY_SECONDS
    first = next((call for call in link.pending.values() if call.needs_leader), None)
    if first is not None and now - first.sent_at >= SUSPECT_AFTER_SECONDS:
        link.is_suspect = True
    # A follower responds to pings itself, so the leader's list gets until the next scan to follow a later response.
    was_overtaken = question.is_overtaken
    question.is_overtaken = 0 < question.id < link.reached_id and not link.is_moving(now)
    lost = take_lost(link, (), now) if was_overtaken and question.is_overtaken else []
    if not (lost or question.id):
        question.is_due = bool(_overdue(link, link.reached_id, now, QUESTION_SECONDS))
    return lost


def take_lost(link: Link, held: Container[int], now: float) -> list[Call]:
    """End the question, and return the calls that are due for a retry if the node holds these request ids."""
    overdue, link.question.id = _overdue(link, link.question.id, now), 0
    lost = [call for call in overdue if call.request_id not in held or _is_stuck(link, call, now)]
    for call in lost:
        call.backoff_factor = min(2 * call.backoff_factor, MAX_BACKOFF_FACTOR)
    return lost


def _is_stuck(link: Link, call: Call, now: float) -> bool:
    return now - max(call.sent_at, link.question.advanced_at) >= MAX_HELD_SECONDS


def _overdue(link: Link, before_id: int, now: float, within_seconds: float = 0.0) -> list[Call]:
    """Return the attempts before a request id that are overdue, or will be within the given time."""
    are_queued = now + within_seconds - link.question.advanced_at < REPEAT_AFTER_SECONDS
    calls = link.watches.values() if are_queued else link.calls()
    # A silence does not count towards the delay, because a large response may be in transit.
    at = min(now, link.heard_at + PING_AFTER_SECONDS) + within_seconds
    return [call for call in calls if call.request_id < before_id and _is_overdue(call, at, link.patience_seconds)]


def _is_overdue(call: Call, now: float, patience_seconds: float) -> bool:
    """Return whether the latest attempt is old enough to be retried if the node does not hold it."""
    if not (call.request.op == Op.RENEW and call.session and call.session.waits_for(call.number)):
        now -= patience_seconds  # except for a renewal that holds up writes, whose loss no deferral reveals
    if call.request.kind.is_watch:
        return now - call.sent_at >= WATCH_SECONDS + REPEAT_AFTER_SECONDS
    # A pinned call is retried when its frontend restarts. That goes unnoticed if the node had never responded.
    may_retry = call.request.repeatable and (not call.pinned or call.sent_frontend_id is None)
    wait = REPEAT_AFTER_SECONDS + call.size_bytes // REPEATED_BYTES_A_SECOND
    return may_retry and now - call.sent_at >= wait * call.backoff_factor
