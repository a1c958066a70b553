"""The monitor that keeps a node's injected faults as the run wants them."""

from zraft.chaos.watch import NodeMonitor
from zraft.errors import OutcomeUnknown


async def test_a_fault_whose_response_was_lost_is_healed_too():
    monitor, received = NodeMonitor("n1", "tcp://127.0.0.1:1", lambda: 0.0), []

    async def inject(fault):
        received.append(fault)
        if fault.get("rules"):
            raise OutcomeUnknown("the response was lost")

    monitor._inject, monitor.report = inject, {"pid": 1}
    for rules in ({}, {"n2": {"cut": True}}, {}):
        monitor.rules = rules
        await monitor._enforce()
    await monitor._client.close()
    assert [fault["rules"] for fault in received if fault["op"] == "links"] == [{"n2": {"cut": True}}, {}]
