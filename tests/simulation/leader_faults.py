"""The faults of a leader or a follower, and a simulated run that measures the longest call under one of them."""

from contextlib import nullcontext
from functools import partial
from itertools import combinations
from math import inf
from random import Random

from tests.simulation.checking_balancer import with_monitors
from tests.simulation.slow_scene import SlowScene
from tests.simulation.timed_clients import ROUTES, TimedClient
from tests.unit.actors.simulated import ACTORS, process_of
from zraft.client import requests
from zraft.client.core.leases.renewals import renew
from zraft.client.leases import grant
from zraft.protocol.kinds import RequestKind

FAULT_SECONDS = 25  # longer than every bound
WATCHED_SECONDS = 5  # calls that begin this long after the fault count too, because a stall is noticed only after 4 s
SMALL_WRITE = requests.set_key("k", "v")
LARGE_WRITE = requests.set_key("large", bytes(300_000))
STALE_READ = requests.get_value(b"k")._replace(kind=RequestKind.READ_HERE)
SHORT_TIMEOUT = 0.3  # such a call never waits long enough to look lost


def _end_us(scene):
    return scene.cluster.scheduler.now_us + FAULT_SECONDS * 1_000_000


def kill(actor, scene, leader):
    process_of(leader).ask_kill(actor, 0)


def hang(actors, scene, leader):
    for actor in actors:
        process_of(leader).slots[actor].paused_until_us = _end_us(scene)


def crash(scene, leader):
    leader.crash(power=False)


def freeze(scene, leader):
    process_of(leader).paused_until_us = _end_us(scene)


def freeze_follower(scene, leader):
    freeze(scene, next(machine for machine in scene.machines.values() if machine is not leader))


def hang_disk(scene, leader):
    leader.disk.stalled_until_us = _end_us(scene)


def cut(inward, outward, scene, leader):
    for other in scene.machines.keys() - {leader.name}:
        if inward:
            scene.cluster.network.cut_link(other, leader.name, hold=False)
        if outward:
            scene.cluster.network.cut_link(leader.name, other, hold=False)


_PARTS = sorted((*ACTORS, "supervisor"))
FAULTS = {
    **{f"kill {actor}": partial(kill, actor) for actor in sorted(ACTORS)},
    **{f"hang {'+'.join(each)}": partial(hang, each) for size in (1, 2) for each in combinations(_PARTS, size)},
    "crash": crash,
    "freeze": freeze,
    "freeze follower": freeze_follower,
    "hang disk": hang_disk,
    "cut inward": partial(cut, True, False),
    "cut outward": partial(cut, False, True),
    "cut both ways": partial(cut, True, True),
}


LOADS = {
    "writes": lambda client: client.load(SMALL_WRITE, 20),
    "stale reads": lambda client: client.load(STALE_READ, 5),
    "watch": lambda client: client.watch(b"k"),
    "upload": lambda client: client.load(LARGE_WRITE, 900),
}
"""What a client may be doing beside the calls that are timed."""


def start_clients(scene, route, load, round_trip_ms):
    """Start clients that read, write and renew a lease at once, beside a load or else a quiet watch.

    Other clients make only one kind of call each.
    """
    leader = scene.pick("leader").name
    followers = [name for name in scene.machines if name != leader]
    calls = (requests.get_value(b"k"), 40), (SMALL_WRITE, 110), (renew(scene.call(grant(60, 0)).id), 170)
    routes, clients = ROUTES[route](scene.cluster, leader, followers), []

    def new_clients(timeout=inf):
        """Yield one for each route. They connect in a row, so a shared load balancer puts one on each node."""
        for backends in routes:
            clients.append(TimedClient(scene.cluster, f"t{len(clients)}", backends, timeout, round_trip_ms))
            yield clients[-1]

    for client in new_clients():
        if load:
            LOADS[load](client)
        else:
            client.watch(b"quiet")
        for request, pause_ms in calls:
            client.call_every(request, 200 + pause_ms)
    if load:
        for client in new_clients():  # no other call of this client finds the leader for its write
            LOADS[load](client)
            client.repeat(SMALL_WRITE, 110)
        return clients
    serial = [(request, pause_ms, inf) for request, pause_ms in calls]
    if route != "load balancer":  # there, these two have no bound
        serial += [(LARGE_WRITE, 700, inf), (SMALL_WRITE, 130, SHORT_TIMEOUT + round_trip_ms / 1000)]
    for request, pause_ms, timeout in serial:
        for client in new_clients(timeout=timeout):
            client.repeat(request, pause_ms)
    return clients


def longest_calls(fault, route, load, round_trip_ms, seed, **options):
    """Return how many seconds the longest call of each client takes under this fault."""
    with with_monitors() if route == "health checks" else nullcontext():
        scene = SlowScene(seed, **options)
    clients = start_clients(scene, route, load, round_trip_ms)
    scene.run_for(15 * round_trip_ms)  # to connect, to find the leader and to open a session
    scene.run_for(800 + Random(seed).randrange(500))  # serial readers have changed to term reads by then
    for client in clients:
        client.durations.clear()
    FAULTS[fault](scene, scene.pick("leader"))
    began = clients[0].now
    scene.run_for(1000 * WATCHED_SECONDS)
    while clients[0].now < began + 2 * FAULT_SECONDS:
        if all(at > began + WATCHED_SECONDS for client in clients for at in client.started.values()):
            break
        scene.run_for(100)
    assert not [error for client in clients for error in client.errors]
    return [client.longest for client in clients]
