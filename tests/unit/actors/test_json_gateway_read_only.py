"""A JSON lines port with `json_role: read`."""

import pytest

from tests.unit.actors.json_gateway_harness import JsonGatewayHarness


@pytest.mark.parametrize("fields", [{"op": "set", "value": "v"}, {"op": "delete"}], ids=["set", "delete"])
def test_a_read_only_port_rejects_writes(fields):
    scene = JsonGatewayHarness()
    scene.actor.may_write = False
    scene.line(1, key="k", **fields)
    scene.line(1, op="get", key="k")
    scene.serve()
    rejection, response = scene.responses()
    assert not rejection["ok"] and "json_role" in rejection["error"]
    assert (response["ok"], scene.revision) == (True, 0)
