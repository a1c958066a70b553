"""A client without a connection, for tests in which each request must be cheap."""

from zraft import Client
from zraft.client.core.requests import rejection
from zraft.errors import OutcomeUnknown
from zraft.protocol.codec import Op, decode_result, encode_command
from zraft.protocol.kinds import RequestKind
from zraft.statemachine.machine import StateMachine


class DirectClient(Client):
    """Applies requests to its own state machine. The responses to commands in `lost` never arrive.
    `after_grant`: functions that run once each, in order, when a lease has been granted."""

    def __init__(self, level):
        super().__init__(["tcp://127.0.0.1:1"])
        self.machine, self.lost, self.after_grant = StateMachine(), (), []
        self.machine.skip(1, 0, level)
        self.session = decode_result(self.machine.apply(2, 0, encode_command(0, 0, 0, Op.OPEN_SESSION)))[1]

    def advance(self, seconds):
        self.machine.skip(self.machine.last_applied + 1, self.machine.log_time_ms + seconds * 1000)
        expiry_ms = self.machine.next_lease_expiry_ms
        if expiry_ms is not None and expiry_ms <= self.machine.log_time_ms:
            self.advance(0)  # a leader appends no-ops while leases are overdue

    def _execute(self, step, *_):
        if isinstance(step, list):
            return [self._execute(each) for each in step]
        if step.kind == RequestKind.READ:
            result = decode_result(self.machine.query(step.body))
        else:
            index = self.machine.last_applied + 1
            command = encode_command(self.session, index, index - 1, step.op, *step.arguments)
            result = decode_result(self.machine.apply(index, 0, command))
        if step.op in self.lost:
            raise OutcomeUnknown(step.name)
        if result[0] not in (0, step.accepted_code):
            raise rejection(step, *result[:2])
        if step.op == Op.GRANT and self.after_grant:
            self.after_grant.pop(0)()
        return step.convert(result)
