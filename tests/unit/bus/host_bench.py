"""A test harness that runs a host in a thread and owns the mailboxes `supervisor` and `test`."""

import threading

import zmq

from zraft.bus.encoding import pack_bus, unpack_bus
from zraft.bus.mailbox import mailbox_address
from zraft.bus.thread import Host
from zraft.messages import Credit, HostDied, StopHost

WAIT_MS = 10_000


class HostBench:
    """Host "h" with these actors, which the test has to start."""

    def __init__(self, context, specs):
        self.zmq = context
        self.host = Host(context, "node", "h", specs)
        self.pulls = {name: self._socket(zmq.PULL, name) for name in ("supervisor", "test")}
        self.pushes = {name: self._socket(zmq.PUSH, name) for name in ("h", *(spec.name for spec in specs))}
        self.threads = []

    def _socket(self, kind, name):
        socket = self.zmq.socket(kind)
        socket.linger = 0
        (socket.bind if kind == zmq.PULL else socket.connect)(mailbox_address("node", name))
        return socket

    def run(self):
        self.threads.append(threading.Thread(target=self._run))
        self.threads[-1].start()

    def _run(self):
        try:
            self.host.run()
        except BaseException as error:
            self.host.tell_supervisor(HostDied("h", type(error).__name__))

    def control(self, message):
        self.pushes["h"].send(pack_bus("supervisor", 1, 1, message))

    def told(self):
        """Return the next message to the supervisor."""
        assert self.pulls["supervisor"].poll(WAIT_MS), "the supervisor is told nothing"
        return unpack_bus(self.pulls["supervisor"].recv()).message

    def heard(self):
        """Return the next envelope addressed to the test, which acts as another actor."""
        assert self.pulls["test"].poll(WAIT_MS), "the test is sent nothing"
        envelope = unpack_bus(self.pulls["test"].recv())
        return self.heard() if type(envelope[3]) is Credit else envelope

    def close(self):
        self.control(StopHost())
        for thread in self.threads:
            thread.join(WAIT_MS / 1000)
            assert not thread.is_alive()
        self.host.close()
