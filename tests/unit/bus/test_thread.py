"""A host's thread on real inproc sockets: batches, kills, restarts, and which messages reach which incarnation.

The test acts as the supervisor and as another actor, with sockets of its own. The host runs in a thread, as in a node.
"""

import threading
import time

import pytest
import zmq

from tests.unit.bus.host_bench import WAIT_MS, HostBench
from tests.unit.ports.port_bench import client_port
from zraft.bus.actor import Actor, ActorSpec
from zraft.bus.delivery import MAX_BATCH
from zraft.bus.encoding import pack_bus
from zraft.bus.mailbox import mailbox_address
from zraft.bus.slot import monotonic_ms
from zraft.bus.thread import Host
from zraft.errors import NodeMustStop
from zraft.local.cluster import eventually
from zraft.messages import (
    ActorDied,
    ActorRestarted,
    ActorStarted,
    Appended,
    HostBusy,
    HostDied,
    HostStopped,
    KillActor,
    Probe,
    ProbeResponse,
    Propose,
    Recover,
    StallHost,
    StartActor,
    StatusRequest,
    StatusResponse,
    StopHost,
)


class Echo(Actor):
    """Echoes each batch as a Propose with (token, b"") per Appended. Special numbers trigger other behavior."""

    name = "echo"
    RAISE, STOP_NODE, KILL_THREAD, WAKE_ME, WORK, FLOOD_OTHER, LONG_WORK, DIE_NEXT = range(1001, 1009)

    def __init__(self, context):
        super().__init__(context)
        self.batch = []
        self.handlers |= {Appended: self.on_appended, Recover: lambda sender, message: None}

    def on_start(self):
        self.context.send("test", Recover())

    def on_appended(self, sender, message):
        if message.sequence == self.RAISE:
            raise ValueError("asked to")
        if message.sequence == self.STOP_NODE:
            raise NodeMustStop("the disk is gone")
        if message.sequence == self.KILL_THREAD:
            raise SystemExit  # neither an Exception nor a kill, as if the host itself had a bug
        if message.sequence == self.DIE_NEXT:
            self.context.kill(0)
            return  # an echo would be the next kill point
        if message.sequence == self.WAKE_ME:
            self.wakeup_ms = self.context.now_ms() + 5
        if message.sequence == self.WORK:
            time.sleep(0.002)
        if message.sequence == self.FLOOD_OTHER:
            for _ in range(100):
                self.context.send("other", Appended(self.WORK))
        if message.sequence == self.LONG_WORK:
            for _ in range(10):
                time.sleep(0.005)
                self.context.report_progress()
        self.batch.append(message.sequence)

    def on_wakeup(self, now_ms):
        self.context.send("test", Appended(int(self.wakeup_ms is None)))

    def on_neighbour_restarted(self, name):
        self.batch.append(-1)

    def receive_frames(self, port, frames):
        self.batch += frames

    def end_batch(self):
        if self.batch:
            batch, self.batch = self.batch, []
            self.context.send("test", Propose(tuple((number, b"") for number in batch)))
            self.context.send("test", Appended(len(batch)))


class OtherEcho(Echo):
    name = "other"


class PipePort:
    """A port that consists of an inproc PULL socket, into which the test pushes numbers."""

    may_have_frames = True

    def __init__(self, context):
        self.socket = context.socket(zmq.PULL)
        self.socket.bind("inproc://port")

    def watch(self, listen):
        self.stop_listening = listen(self.socket)

    def drain(self, limit):
        frames = []
        while len(frames) < limit and self.socket.poll(0):
            frames.append(int(self.socket.recv()))
        return frames

    def close(self):
        self.socket.close(linger=0)


class Answering(Actor):
    """Responds to each client frame after a delay."""

    name = "answering"

    def receive_frames(self, port, frames):
        time.sleep(0.005)
        for connection, frame in frames:
            self.context.ports[port].send(connection, frame)


class Bench(HostBench):
    """The actors are `echo`, which has a port, and `other`."""

    def __init__(self, context):
        others = [ActorSpec("other", OtherEcho, {})]
        self.pipe = PipePort(context)
        super().__init__(context, [ActorSpec("echo", Echo, {"in": self.pipe}), *others])
        self.port = context.socket(zmq.PUSH)
        self.port.connect("inproc://port")
        self.run()

    def start(self, name="echo", incarnation=1, test_lives=1):
        self.control(StartActor(name, incarnation, {"test": test_lives, "supervisor": 1}))
        assert self.told() == ActorStarted(name, incarnation)
        assert self.heard() == (name, incarnation, test_lives, Recover())

    def start_together(self, *names):
        """Start actors that know each other."""
        for name in names:
            self.control(StartActor(name, 1, dict.fromkeys(("test", "supervisor", *names), 1)))
            self.told()
            self.heard()

    def say(self, number, to="echo", *, mine=1, its=1):
        self.pushes[to].send(pack_bus("test", mine, its, Appended(number)))

    def answer(self):
        """Return the numbers of the next batch."""
        numbers = [token for token, _ in self.heard()[3].proposals]
        assert self.heard()[3] == Appended(len(numbers))
        return numbers


@pytest.fixture
def bench(context):
    bench = Bench(context)
    yield bench
    bench.close()


def test_start_and_stop(bench):
    bench.start()
    bench.control(StopHost())
    assert bench.told() == HostStopped("h")


def test_a_backlog_does_not_starve_other_actors_in_the_thread(bench):
    bench.start_together("echo", "other")
    bench.say(Echo.FLOOD_OTHER)
    assert bench.answer() == [Echo.FLOOD_OTHER]
    bench.say(1)
    worked = 0
    while (numbers := bench.answer()) != [1]:
        worked += len(numbers)
    assert worked < 50, "the host goes to its sockets between them"
    while worked < 100:
        worked += len(bench.answer())


def test_a_repeated_stop_is_ignored(bench):
    bench.start()
    bench.control(KillActor("echo", 0))
    bench.control(StopHost())
    bench.control(StopHost())
    bench.told()
    assert bench.told() == HostStopped("h")
    bench.threads[0].join(WAIT_MS / 1000)
    assert not bench.pulls["supervisor"].poll(0)


def test_messages_that_wait_are_one_batch_of_bounded_size(bench, monkeypatch):
    monkeypatch.setattr("zraft.bus.slot.MAX_BATCH_SECONDS", 60)
    for number in range(MAX_BATCH + 10):
        bench.say(number)
    bench.start()
    assert bench.answer() == list(range(MAX_BATCH))
    assert bench.answer() == list(range(MAX_BATCH, MAX_BATCH + 10))


def test_frames_of_a_port_are_batches_too(bench):
    for number in range(MAX_BATCH + 1):
        bench.port.send(b"%d" % number)
    bench.start()
    assert bench.answer() == list(range(MAX_BATCH))
    assert bench.answer() == [MAX_BATCH]


def test_a_frame_that_arrives_during_a_send_is_not_missed(bench, exit_stack):
    """The send consumes the edge, so the descriptor does not become readable again."""
    port = exit_stack.enter_context(client_port(bench.zmq))
    host = Host(bench.zmq, "node", "thread", [ActorSpec("answering", Answering, {"clients": port})])
    thread = threading.Thread(target=host.run)
    thread.start()
    control, client = bench.zmq.socket(zmq.PUSH), bench.zmq.socket(zmq.DEALER)
    control.connect(mailbox_address("node", "thread"))
    control.send(pack_bus("supervisor", 1, 1, StartActor("answering", 1, {"supervisor": 1})))
    client.connect(port.endpoints[0])
    for number in range(5):
        client.send(b"first")
        time.sleep(0.002)
        client.send(b"second")
        for frame in (b"first", b"second"):
            assert client.poll(WAIT_MS), f"{number}: {frame!r} was missed"
            assert client.recv() == frame
    control.send(pack_bus("supervisor", 1, 1, StopHost()))
    thread.join(WAIT_MS / 1000)
    exit_stack.close()
    host.close()


def test_a_wakeup_fires_once_and_never_early(bench):
    bench.start()
    bench.say(Echo.WAKE_ME)
    assert bench.answer() == [Echo.WAKE_ME]
    assert bench.heard()[3] == Appended(1), "wakeup_ms is None while it is called"
    assert not bench.pulls["test"].poll(50)


def test_an_exception_in_a_handler_crashes_only_its_actor(bench):
    bench.start()
    bench.start("other")
    bench.say(Echo.RAISE)
    assert bench.told() == ActorDied("echo", 1, "ValueError: asked to", killed=False, fatal=False)
    bench.say(5, "other")
    assert bench.heard()[0] == "other"


def test_an_error_that_a_restart_cannot_fix_is_fatal(bench):
    bench.start()
    bench.say(Echo.STOP_NODE)
    assert bench.told() == ActorDied("echo", 1, "the disk is gone", killed=False, fatal=True)


def test_an_exception_in_the_factory_counts_as_a_crash(bench):
    def fail(context):
        raise ValueError("no")

    bench.host.slots["other"].spec = bench.host.slots["other"].spec._replace(factory=fail)
    bench.control(StartActor("other", 1, {}))
    assert bench.told() == ActorDied("other", 1, "ValueError: no", killed=False, fatal=False)


def test_a_kill_between_two_messages(bench):
    bench.start()
    bench.control(KillActor("echo", 0))
    assert bench.told() == ActorDied("echo", 1, "killed on request", killed=True, fatal=False)
    bench.control(KillActor("echo", 0))  # there is no actor to kill
    bench.start(incarnation=2)


def test_an_actor_restarts_after_its_port_has_given_up_a_socket(bench, monkeypatch):
    monkeypatch.setattr(Echo, "receive_frames", lambda echo, *_: bench.pipe.stop_listening() or echo.batch.append(7))
    bench.start()
    bench.port.send(b"1")
    assert bench.answer() == [7]
    bench.control(KillActor("echo", 0))
    assert bench.told() == ActorDied("echo", 1, "killed on request", killed=True, fatal=False)
    bench.start(incarnation=2)


def test_a_kill_in_the_middle_of_a_batch(bench):
    """The kill points are: taking the message, the first send, the second send. A port would add one more."""
    bench.start("other")
    bench.host.slots["other"].context.kill(2)
    bench.say(7, "other")
    assert bench.heard()[3] == Propose(((7, b""),)), "the first send passed"
    assert bench.told() == ActorDied("other", 1, "killed on request", killed=True, fatal=False)
    bench.start("other", incarnation=2)  # its Recover is the next message, so the second send never happened


def test_kill_points_are_counted_from_the_kill_request(bench):
    bench.start("other")
    context = bench.host.slots["other"].context
    assert context is not None
    bench.control(KillActor("other", 1))
    # Otherwise the next message may arrive first.
    eventually("the kill is heard of", lambda: context.kill_points_left == 1)
    bench.say(7, "other")
    assert bench.told() == ActorDied("other", 1, "killed on request", killed=True, fatal=False)


def test_a_kill_at_a_port(bench):
    bench.start()
    context = bench.host.slots["echo"].context
    # Set from this thread, the kill could arrive between the port's kill point and its read.
    bench.say(Echo.DIE_NEXT)
    eventually("the kill is set", lambda: context.kill_points_left is not None)
    bench.port.send(b"5")
    assert bench.told() == ActorDied("echo", 1, "killed on request", killed=True, fatal=False)
    bench.start(incarnation=2)
    assert bench.answer() == [5], "frames in the port's sockets are there for the next life"


def test_a_message_to_an_old_incarnation_is_dropped(bench):
    bench.start()
    bench.control(KillActor("echo", 0))
    bench.told()
    bench.say(1, its=1)
    bench.start(incarnation=2)
    bench.say(2, its=1)
    bench.say(3, its=2)
    assert bench.answer() == [3]


def test_a_message_from_an_old_incarnation_is_dropped(bench):
    bench.start(test_lives=3)
    bench.say(1, mine=2)
    bench.say(2, mine=3)
    assert bench.answer() == [2]


def test_a_neighbor_restart_is_reported_once(bench):
    bench.start()
    bench.say(1, mine=2)  # the first message of the new incarnation
    bench.pushes["echo"].send(pack_bus("supervisor", 1, 1, ActorRestarted("test", 2)))
    bench.say(2, mine=1)
    bench.say(3, mine=2)
    heard = []
    while 3 not in heard:
        sender, incarnation, to_incarnation, message = bench.heard()
        assert to_incarnation == 2, "it is spoken to as what it is now"
        heard += [token for token, _ in message.proposals] if type(message) is Propose else []
    assert heard == [-1, 1, 3]


def test_the_supervisor_can_announce_a_neighbor_restart(bench):
    bench.start()
    bench.pushes["echo"].send(pack_bus("supervisor", 1, 1, ActorRestarted("test", 2)))
    assert bench.answer() == [-1]


def test_an_unknown_sender_is_not_a_restarted_neighbor(bench):
    bench.start()
    bench.pushes["echo"].send(pack_bus("stranger", 4, 1, Appended(1)))
    assert bench.answer() == [1]


def test_a_crashed_thread_is_replaced_on_the_same_mailboxes(bench):
    bench.start()
    bench.start("other")
    bench.say(Echo.KILL_THREAD)
    assert bench.told() == HostDied("h", "SystemExit")
    bench.threads[-1].join(WAIT_MS / 1000)
    bench.say(8, its=2)  # for the next incarnation
    bench.run()
    deaths = {bench.told().actor, bench.told().actor}
    assert deaths == {"echo", "other"}
    bench.start(incarnation=2)
    assert bench.answer() == [8]
    bench.start("other", incarnation=2)
    bench.say(9, "other", its=2)
    assert bench.answer() == [9]


def test_status_is_answered_and_the_queue_is_counted(bench):
    bench.start()
    bench.pushes["echo"].send(pack_bus("test", 1, 1, StatusRequest(6)))
    assert bench.heard()[3] == StatusResponse(6, {})
    bench.control(Probe())
    assert bench.told() == ProbeResponse({"test": 2, "supervisor": 1}, {"echo": 1, "other": 0})


def test_a_long_batch_reports_progress(bench, monkeypatch):
    monkeypatch.setattr("zraft.bus.thread.PROBE_INTERVAL_MS", 10)
    bench.start()
    bench.say(Echo.LONG_WORK)
    assert bench.told() == HostBusy()


def test_a_stalled_actor_is_not_replaced_before_its_stall_ends(bench):
    bench.start()
    bench.control(StallHost(monotonic_ms() + 600_000))
    bench.control(KillActor("echo", 0))
    bench.control(Probe())
    assert not bench.pulls["supervisor"].poll(200)
    bench.control(StallHost(0))
    assert [type(bench.told()), type(bench.told())] == [ActorDied, ProbeResponse]


def test_a_stall_ends_by_itself(bench):
    until_ms = monotonic_ms() + 100
    bench.control(StallHost(until_ms))
    bench.control(Probe())
    assert type(bench.told()) is ProbeResponse
    assert monotonic_ms() >= until_ms


def test_a_busy_actor_reads_the_confirmation_of_its_stall_first(bench, monkeypatch):
    monkeypatch.setattr("zraft.bus.slot.MAX_BATCH_SECONDS", 0)
    for number in (Echo.LONG_WORK, Echo.LONG_WORK, Echo.LONG_WORK, 1):
        bench.say(number)
    bench.start()
    bench.control(StallHost(monotonic_ms() + 600_000))
    try:
        assert [bench.answer() for _ in range(4)][-1] == [1]
    finally:
        bench.control(StallHost(0))
