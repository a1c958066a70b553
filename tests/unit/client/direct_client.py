"""A client without a connection, for tests in which each request must be cheap."""

from tests.unit.client.machine_session import MachineSession
from zraft import Client
from zraft.client.core.request_types import rejection
from zraft.errors import OutcomeUnknown
from zraft.protocol.kinds import RequestKind


class DirectClient(Client):
    """Applies requests to its own state machine. The responses to commands in `lost` never arrive."""

    def __init__(self):
        super().__init__(["tcp://127.0.0.1:1"])
        self.session = MachineSession()
        self.machine = self.session.machine
        self.lost = ()

    def advance(self, seconds):
        self.machine.skip(self.machine.last_applied + 1, self.machine.log_time_ms + seconds * 1000)
        expiry_ms = self.machine.next_lease_expiry_ms
        if expiry_ms is not None and expiry_ms <= self.machine.log_time_ms:
            self.advance(0)  # a leader appends no-ops while leases are overdue

    def _execute(self, step, *_):
        if isinstance(step, list):
            return [self._execute(each) for each in step]
        result = self.session.read(step) if step.kind == RequestKind.READ else self.session.write(step)
        if step.op in self.lost:
            raise OutcomeUnknown(step.name)
        if result[0] not in (0, step.accepted_code):
            raise rejection(step, *result[:2])
        return step.convert(result)
