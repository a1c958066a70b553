"""The states of three nodes during a restore, and an operator who follows the first remedy of `health` literally.

A case has one letter for each of n1, n2 and n3. An upper-case node runs, and a lower-case one is down.

    R  restored, and not admitted to a cluster
    O  outdated: it has the data of the old cluster. On n3, that lacks a key of the backup
    E  empty
    A  admitted: it took part in the first election of the restored cluster, which then acknowledged a write

Beside an A, an R or E on n2 took part in that election too, and was then restored again or emptied. The table omits
the cases in which no node runs, or no disk has the restored data.
"""

import re
from typing import Protocol

NAMES = ("n1", "n2", "n3")

# The steps that lead to a healthy cluster, or to a recovery. `restore` and `replace` include the node's start.
BEFORE_THE_FIRST_ELECTION = {
    "RRR": "",
    "RRr": "start n3",
    "RRE": "restore n3",
    "RRe": "restore n3",
    "RRo": "restore n3",
    "RRO": "restore n3",
    "Rrr": "start n2, start n3",
    "RrE": "start n2, restore n3",
    "Rre": "start n2, restore n3",
    "Rro": "start n2, restore n3",
    "RrO": "start n2, restore n3",
    "REE": "restore n2, restore n3",
    "REe": "restore n2, restore n3",
    "REo": "restore n2, restore n3",
    "REO": "restore n2, restore n3",
    "Ree": "restore n2, restore n3",
    "Reo": "restore n2, restore n3",
    "ReO": "restore n2, restore n3",
    "Roo": "restore n2, restore n3",
    "RoO": "restore n2, restore n3",
    "ROO": "replace n1",
    "rrE": "start n1, start n2, restore n3",
    "rrO": "start n1 n2, restore n3",
    "rEE": "start n1, restore n2, restore n3",
    "rEe": "start n1, restore n2, restore n3",
    "rEo": "start n1, restore n2, restore n3",
    "rEO": "start n1, restore n2, restore n3",
    "reO": "start n1 n2, restore n2, restore n3",
    "roO": "start n1 n2, replace n1",
    "rOO": "start n1, replace n1",
}
AFTER_THE_FIRST_ELECTION = {
    "AAR": "",
    "AAO": "restore n3",
    "AAE": "restore n3",
    "AAr": "start n3",
    "AAo": "restore n3",
    "AAe": "restore n3",
    "AaR": "start n2",
    "AaO": "start n2, restore n3",
    "AaE": "start n2, restore n3",
    "Aar": "start n2 n3",
    "Aao": "start n2 n3, restore n3",
    "Aae": "start n2 n3, restore n3",
    "aaR": "start n1, start n2",
    "aaO": "start n1 n2, restore n3",
    "aaE": "start n1, start n2, restore n3",
    "ARR": "restore n1",
    "ARO": "restore n1, restore n3",
    "ARE": "restore n1, restore n3",
    "ARr": "restore n1, start n3",
    "ARo": "restore n1, restore n3",
    "ARe": "restore n1, restore n3",
    "aRR": "start n1, restore n1",
    "aRO": "start n1, restore n1, restore n3",
    "aRE": "start n1, restore n1, restore n3",
    "aRr": "start n1, restore n1, start n3",
    "aRo": "start n1, restore n1, restore n3",
    "aRe": "start n1, restore n1, restore n3",
    "AER": "recover n1",
    "AEO": "recover n1",
    "AEE": "recover n1",
    "AEr": "start n3, recover n1",
    "AEo": "start n3, recover n1",
    "AEe": "start n3, recover n1",
    "aER": "start n1, recover n1",
    "aEO": "start n1, recover n1",
    "aEE": "start n1, recover n1",
    "aEr": "start n1, start n3, recover n1",
    "aEo": "start n1, start n3, recover n1",
    "aEe": "start n1, start n3, recover n1",
}
CASES = BEFORE_THE_FIRST_ELECTION | AFTER_THE_FIRST_ELECTION
MAX_STEPS = 4


class Machines(Protocol):
    """Simulated or real nodes. `restore` and `set_aside` stop the node first, and leave it stopped."""

    def health(self) -> tuple[list[dict], str | None]:
        """Return the problems and the best survivor, once the nodes have settled."""

    def is_running(self, name: str) -> bool: ...
    def start(self, *names: str) -> None: ...
    def stop(self, *names: str) -> None: ...
    def restore(self, name: str) -> None: ...
    def set_aside(self, name: str) -> None: ...
    def replace(self, name: str) -> None: ...
    def recover(self, name: str) -> None: ...
    def write(self, key: str) -> None: ...


def arrange(machines: Machines, case: str) -> None:
    """Bring stopped nodes, which have the data of the old cluster, into the states of `case`."""
    if "A" in case.upper():
        for name in NAMES[:2]:
            machines.restore(name)
        machines.start(*NAMES[:2])
        machines.write("after the restore")
        machines.stop(*NAMES[:2])
    for name, state in zip(NAMES, case.upper(), strict=True):
        if state == "R":
            machines.restore(name)
        elif state == "E":
            machines.set_aside(name)
    # Outdated nodes start first, because restored ones ignore a member that is down.
    machines.start(*(name for name, state in zip(NAMES, case, strict=True) if state == "O"))
    machines.start(*(name for name, state in zip(NAMES, case, strict=True) if state in "REA"))


def follow_health(machines: Machines, case: str) -> str:
    """Follow the first remedy until there is no problem, or up to a recovery. Return the steps."""
    restored = {name for name, state in zip(NAMES, case.upper(), strict=True) if state in "RA"}
    steps: list[str] = []
    while len(steps) <= MAX_STEPS and not (steps and steps[-1].startswith("recover")):
        problems, survivor = machines.health()
        if not problems:
            break
        first = next((problem for problem in problems if problem["remedy"]), None)
        assert first, f"no remedy after {steps}: {problems}"
        steps.append(_follow(machines, first["node"], first["remedy"], survivor, restored))
    return ", ".join(steps)


def _follow(machines: Machines, node: str, remedy: str, survivor: str | None, restored: set[str]) -> str:
    if remedy.startswith("start the missing members or, only if they are permanently lost, run `zraft-cli recover`"):
        if missing := [name for name in NAMES if not machines.is_running(name)]:
            machines.start(*missing)
            return f"start {' '.join(missing)}"
        machines.stop(*NAMES)
        machines.recover(survivor)
        machines.start(survivor)
        return f"recover {survivor}"
    is_optional = remedy == "restore the same backup there unless you already have, and start it"
    if remedy.startswith("start it") or (is_optional and node in restored):
        machines.start(node)
        return f"start {node}"
    if is_optional or re.match("(to finish the restore, )?stop it, restore the same backup there with --rep", remedy):
        machines.restore(node)
        restored.add(node)
        machines.start(node)
        return f"restore {node}"
    assert re.match(f"to keep that cluster.* set-aside`.* members replace {node}`|mount .* replace {node}`", remedy)
    machines.set_aside(node)
    machines.start(node)
    machines.replace(node)
    return f"replace {node}"
