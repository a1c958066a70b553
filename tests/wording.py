"""Checks the facts in a message without depending on the words between them.

In a template, ` ... ` stands for any text on the same line: "heartbeat_ms: ... integer ... 2.5".

Only contracts may be compared word for word: replicated error texts, texts that clients parse, output lines that
scripts wait for, and the released interface in tests/compatibility/. For any other message, assert the exception type,
its attributes, the exit status, and the names and values that the message must mention. Assert enough that a different
error would fail the test:

    with pytest.raises(WrongNode, match=facts("node 'n1' ... 'n2'")):
"""

import re


def facts(template):
    """Return a regular expression for a template, such as for `pytest.raises(match=...)`."""
    return ".*".join(map(_whole, template.split(" ... ")))


def mentions(message, template):
    """Return whether a message has the facts of a template, in that order."""
    return re.search(facts(template), message) is not None


def _whole(fact):
    """Keep a fact such as 1 from matching a part of 10 or n1."""
    before = r"\b" if fact[0].isalnum() else ""
    after = r"\b" if fact[-1].isdigit() else ""
    return before + re.escape(fact) + after
