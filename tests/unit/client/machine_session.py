"""A state machine with one open session, for the fake clients that bypass the network."""

from zraft.protocol.codec import Op, decode_result, encode_command
from zraft.protocol.levels import HIGHEST_LEVEL
from zraft.statemachine.machine import StateMachine


class MachineSession:
    """Executes requests at the log time that `now_ms()` returns."""

    def __init__(self, now_ms=lambda: 0):
        self.machine = StateMachine()
        self.machine.skip(1, 0, HIGHEST_LEVEL)
        self._now_ms = now_ms
        self._number = 0
        self._id = decode_result(self.apply(encode_command(0, 0, 0, Op.OPEN_SESSION)))[1]

    def apply(self, command):
        return self.machine.apply(self.machine.last_applied + 1, self._now_ms(), command)

    def write(self, request):
        self._number += 1
        command = encode_command(self._id, self._number, self._number - 1, request.op, *request.arguments)
        return decode_result(self.apply(command))

    def read(self, request):
        return decode_result(self.machine.query(request.body, self._now_ms()))
