"""Which keys a client tries, and when it replaces its connections. The sockets and the clock are fake."""

import errno
from math import inf

import pytest
import zmq

from zraft.auth.files import write_credentials
from zraft.client.credentials import CredentialsFile
from zraft.client.io import rotation
from zraft.client.io.rotation import (
    PATIENCE_SECONDS,
    RELOAD_SECONDS,
    ROTATION_PATIENCE_SECONDS,
    TRIAL_SECONDS,
    URGENT_RELOAD_SECONDS,
)
from zraft.net.curve import new_pair

A, B = "tcp://127.0.0.1:7101", "tcp://127.0.0.1:7102"
PAIRS = {label: new_pair() for label in ("old", "new", "other", "cluster")}


class FakeDealer:
    def __init__(self, scene, endpoint, label):
        self.scene, self.endpoint, self.label = scene, endpoint, label
        self.is_resolved = not scene.resolves_slowly

    def maintain(self):
        self.is_resolved = True

    def is_writable(self):
        is_up = self.is_resolved and self.endpoint not in self.scene.silent
        return is_up and not self.last_error()

    def last_error(self):
        is_rejected = self.endpoint not in self.scene.silent and self.label not in self.scene.accepted[self.endpoint]
        return "rejected the credentials" if is_rejected else ""

    def close(self):
        self.scene.sockets.remove(self)


class Scene:
    """Plays the client's runner and its `Denials`. Keys are known by their labels in `PAIRS`.

    Attributes:
        accepted: The access list of each node.
        denied: The endpoints for which calls are held.
        patience: How long the calls of each endpoint were last allowed to wait.
        busy: The endpoints with a call that cannot be retried.
    """

    def __init__(self, path):
        self.path, self.now, self.due_at = path, 100.0, inf
        self.accepted = {A: {"old"}, B: {"old"}}
        self.denied, self.busy, self.silent, self.patience = set(), set(), set(), {}
        self.dealers, self.sockets, self.tried, self.forwarded_retries = {}, [], [], []
        self.has_descriptors, self.resolves_slowly, self._replaced = True, False, []
        self.write("old")
        self.rotation = rotation.Rotation(CredentialsFile(str(path)), self.dealers, self._connect)
        self.open(A), self.open(B)
        self.tried.clear()

    def write(self, label, name="app"):
        write_credentials(self.path, name, PAIRS[label], PAIRS["cluster"].public)

    def open(self, endpoint):
        self.dealers[endpoint] = self.rotation.open(endpoint, self, self.now)

    def drop(self, endpoint):
        self.dealers.pop(endpoint).close()
        self.rotation.on_closed(endpoint)

    def wait(self, seconds=RELOAD_SECONDS + 0.1):
        """Tick only when that is due, and return the key in use for each endpoint."""
        end = self.now + seconds
        while self.due_at <= end:
            self.now = max(self.now, self.due_at)
            self.rotation.tick(self, self.now)
            assert self.due_at > self.now, "the runner would spin"
            while self._replaced:
                self.drop(endpoint := self._replaced.pop())
                self.open(endpoint)
        self.now = end
        return [self.dealers[endpoint].label for endpoint in sorted(self.dealers)]

    def _connect(self, endpoint, security):
        if not self.has_descriptors:
            raise zmq.ZMQError(errno.EMFILE)
        (label,) = (label for label, pair in PAIRS.items() if pair == security.pair)
        self.tried.append((endpoint, label))
        self.sockets.append(FakeDealer(self, endpoint, label))
        return self.sockets[-1]

    def deny(self, endpoint):
        self.accepted[endpoint].discard(self.dealers[endpoint].label)
        self.denied.add(endpoint)
        self.due_at = self.now

    # --- as `Denials`

    def endpoints(self):
        return sorted(self.denied)

    def reconnect(self, endpoint):
        if endpoint not in self.busy:
            self.denied.discard(endpoint)
            self._replaced.append(endpoint)
        return endpoint not in self.busy

    def retry_forwarded(self, patience_seconds, now):
        self.forwarded_retries.append(now)

    def fail(self, endpoint, patience_seconds, now):
        self.patience[endpoint] = patience_seconds


@pytest.fixture
def scene(tmp_path):
    scene = Scene(tmp_path / "app.key")
    yield scene
    scene.rotation.close()
    assert {*scene.sockets} == {*scene.dealers.values()}, "a trial connection is still open"


def test_an_unchanged_file_opens_no_connection(scene):
    assert (scene.wait(10), scene.tried, scene.forwarded_retries) == (["old", "old"], [], [])


def test_each_connection_moves_to_the_new_key_once_its_node_accepts_it(scene):
    scene.write("new")
    assert scene.wait() == ["old", "old"]
    scene.accepted[A].add("new")
    assert scene.wait() == ["new", "old"]
    scene.accepted[B].add("new")
    scene.tried.clear()
    assert scene.wait(10) == ["new", "new"]
    assert scene.tried == [(B, "new")], "the trial becomes the connection"


def test_new_connections_use_the_new_key_only_after_a_node_has_accepted_it(scene):
    scene.write("new")
    for expected in ("old", "new"):
        scene.wait()
        scene.drop(B), scene.open(B)
        assert scene.dealers[B].label == expected
        scene.accepted[A].add("new")


def test_the_key_of_another_name_replaces_only_a_key_that_is_rejected(scene):
    """The other name does not own the client's session and leases."""
    scene.accepted = {A: {"old", "other"}, B: {"old", "other"}}
    scene.write("other", name="another")
    assert (scene.wait(10), scene.tried) == (["old", "old"], [])
    scene.deny(A)
    assert scene.wait() == ["other", "old"]


def test_a_node_whose_access_list_lags_gets_the_former_key(scene):
    scene.write("new")
    scene.accepted[A].add("new")
    scene.wait()
    scene.drop(B), scene.open(B)
    scene.rotation.on_handshake_failed(B, scene, scene.now)
    assert scene.wait(URGENT_RELOAD_SECONDS + 0.1) == ["new", "old"]


def test_the_file_is_read_more_often_only_while_a_node_rejects_the_key(scene):
    scene.wait(0.1)
    scene.write("new")
    scene.accepted = {A: {"new"}, B: {"old", "new"}}
    scene.rotation.on_handshake_failed(A, scene, scene.now)
    assert scene.wait(URGENT_RELOAD_SECONDS) == ["new", "new"]
    scene.write("other")
    scene.accepted[A].add("other")
    assert scene.wait(RELOAD_SECONDS / 2) == ["new", "new"]
    assert scene.wait(RELOAD_SECONDS / 2) == ["other", "new"]


def test_a_rejection_of_the_previous_connection_does_not_replace_the_next_one(scene):
    scene.accepted[A].add("other")
    scene.write("other", name="another")
    scene.rotation.on_handshake_failed(A, scene, scene.now)
    scene.drop(A), scene.open(A)
    assert scene.wait() == ["old", "old"]


def test_a_connection_is_kept_while_one_of_its_calls_cannot_be_retried(scene):
    scene.write("new")
    scene.accepted[A].add("new")
    scene.busy.add(A)
    assert scene.wait(1) == ["old", "old"]
    scene.busy.clear()
    assert scene.wait(0.1) == ["new", "old"]


@pytest.mark.parametrize(
    ("change", "patience"),
    [
        (lambda scene: None, PATIENCE_SECONDS),
        (lambda scene: scene.path.unlink(), PATIENCE_SECONDS),
        (lambda scene: scene.path.write_text("name app\n"), ROTATION_PATIENCE_SECONDS),
        (lambda scene: scene.write("new"), ROTATION_PATIENCE_SECONDS),
    ],
    ids=["unchanged", "deleted", "half copied", "rotated"],
)
def test_denied_calls_wait_long_only_during_a_rotation(scene, change, patience):
    change(scene)
    scene.deny(A)
    assert (scene.wait(1), scene.patience) == (["old", "old"], {A: patience})


def test_forwarded_calls_are_retried_for_a_while_after_the_first_switch(scene):
    scene.write("new")
    scene.accepted[A].add("new")
    scene.wait(5)
    scene.accepted[B].add("new")
    scene.wait(30)
    duration = scene.forwarded_retries[-1] - scene.forwarded_retries[0]
    assert ROTATION_PATIENCE_SECONDS - RELOAD_SECONDS - 0.1 <= duration <= ROTATION_PATIENCE_SECONDS


def test_a_node_that_is_down_gets_no_trial(scene):
    scene.silent.add(B)
    scene.write("new")
    scene.wait(1)
    assert scene.tried == [(A, "new")]


def test_a_trial_outlasts_two_handshakes_on_a_long_link(scene):
    scene.write("new")
    scene.silent.add(A)
    scene.rotation.on_handshake_failed(A, scene, scene.now)
    scene.wait(0.1)
    (trial,) = (each for each in scene.sockets if each.label == "new")
    scene.wait(4 + 5.4)  # the first is cut short, and the second takes 4.5 round trips of 1.2 s
    assert trial in scene.sockets


@pytest.mark.parametrize("end", ["timeout", "dropped", "reopened", "closed"])
def test_an_unfinished_trial_is_closed(scene, end):
    scene.write("new")
    scene.silent.add(A)
    scene.rotation.on_handshake_failed(A, scene, scene.now)
    scene.wait(0.1)
    (trial,) = (each for each in scene.sockets if each.label == "new")
    if end in ("dropped", "reopened"):
        scene.drop(A)
    if end == "reopened":
        scene.open(A)
    if end == "closed":
        scene.rotation.close()
    scene.wait(TRIAL_SECONDS if end == "timeout" else 0.1)
    assert trial not in scene.sockets


def test_a_trial_connects_once_the_host_name_is_resolved(scene):
    scene.write("new")
    scene.accepted[A].add("new")
    scene.resolves_slowly = True
    assert scene.wait(0.1) == ["new", "old"]


def test_a_shortage_of_descriptors_only_delays_the_rotation(scene):
    scene.write("new")
    scene.accepted[A].add("new")
    scene.has_descriptors = False
    assert scene.wait() == ["old", "old"]
    scene.has_descriptors = True
    assert scene.wait() == ["new", "old"]


@pytest.mark.parametrize("is_forked", [False, True])
def test_the_first_connection_of_a_process_uses_the_current_key(scene, is_forked, monkeypatch):
    file = scene.rotation._file if is_forked else CredentialsFile(str(scene.path))
    scene.drop(A), scene.drop(B)
    scene.write("new")
    monkeypatch.setattr("os.getpid", lambda: -1)
    scene.rotation = rotation.Rotation(file, scene.dealers, scene._connect)
    scene.accepted[A] = {"old", "new"}
    scene.open(A), scene.open(B)
    assert scene.tried == [(A, "new"), (B, "new")]
    scene.rotation.on_handshake_failed(B, scene, scene.now)
    assert scene.wait() == ["new", "old"], "a node whose access list lags is still reached"
