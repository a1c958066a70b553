"""A program that adds one row and one handler to the source of zraft, and checks everything that follows from them."""

import importlib.util
import logging
import sys
from pathlib import Path

ROW = """    RESIGN = 99, Role.ADMIN, Effect.ADMIN, LimitClass.CONTROL, ("consensus",), "a resignation"\n"""
HANDLER = """
@_handles(RequestKind.RESIGN)
def _resign(node, request):
    return TransferLeadership(request.token, "")
"""


def import_edited(name, edit):
    spec = importlib.util.find_spec(name)
    module = sys.modules[name] = importlib.util.module_from_spec(spec)
    exec(edit(Path(spec.origin).read_text("utf-8")), vars(module))


def main():
    import_edited("zraft.protocol.kinds", lambda source: source.replace("    WRITE = 1,", ROW + "    WRITE = 1,"))
    import_edited("zraft.actors.frontend.handlers", lambda source: source + HANDLER)

    from tests.unit.actors.frontend_harness import FORBIDDEN, OK, UNKNOWN, FrontendHarness
    from zraft.client.core.request_types import Request, failure
    from zraft.errors import OutcomeUnknown
    from zraft.messages import AccessListUpdate, ClientRights, Responses, TransferLeadership
    from zraft.protocol.kinds import LimitClass, RequestKind, Role

    logging.basicConfig(level=logging.INFO, stream=sys.stdout)
    scene, admin, writer = FrontendHarness(auth=True), b"\0conn" + b"a" * 40 + b"::1", b"\0conn" + b"w" * 40 + b"::1"
    clients = {"a" * 40: ClientRights("root", Role.ADMIN), "w" * 40: ClientRights("app", Role.WRITE)}
    scene.say("authenticator", AccessListUpdate(clients))

    assert scene.ask((1, 99, b""), client=writer) == []
    assert scene.answers(writer) == [(1, FORBIDDEN, b"this needs the role admin; app has the role write")]

    (receiver, message), _ = scene.ask((2, 99, b""), (3, 99, b""), client=admin)
    assert (receiver, type(message)) == ("consensus", TransferLeadership)
    assert scene.actor.pending.limits[LimitClass.CONTROL].count == 2

    scene.say("consensus", Responses(((message.token, OK, b"done"),)))
    scene.restarted("applier")
    assert scene.answers(admin) == [(2, OK, b"done")]
    assert list(scene.actor.status()["requests"]) == ["resign"]

    scene.restarted("consensus")
    assert scene.answers(admin) == [(3, UNKNOWN, b"")]
    assert type(failure(Request("resign", RequestKind.RESIGN, str), "timed out", True)) is OutcomeUnknown


if __name__ == "__main__":
    main()
