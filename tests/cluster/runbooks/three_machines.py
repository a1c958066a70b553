"""The cluster of "Deploy on three machines", installed as the manual describes."""

import re

from tests.cluster.runbooks import manual
from tests.cluster.runbooks.host import new_subnet, wait_for
from tests.cluster.runbooks.machine import Machine
from tests.cluster.runbooks.writer import Writer

EXPORTS = re.compile(r"^export (\w+)=(.*)", re.MULTILINE)


class Site:
    """`own` is the operator's machine. All machines share one home directory, so files need no copying."""

    def __init__(self, root, operator, cleanup):
        self.root, self.operator, self.cleanup = root, operator, cleanup
        self.subnet, self.home = new_subnet(), root / "home"
        self.home.mkdir()
        self._install, self._check = operator.steps("Deploy on three machines")
        self.own = self.machine(100)
        self.writer = None
        operator.once(self.own, "zraft-cli auth init auth")

    def machine(self, number, code=manual.ROOT):
        """Return a new machine on which zraft is installed, in place of 10.0.0.NUMBER."""
        machine = Machine(self.root / f"machine{number}", f"{self.subnet}.{number}", self.home)
        self.cleanup.callback(machine.close)
        self.operator.observers.append(machine.state)
        machine.variables = dict(EXPORTS.findall(machine.localize(self._check)))
        self.operator.once(machine, self._install, NEW="first", PATH_OF_THE_CHECKOUT=machine.check_out(code))
        return machine

    def start(self, code=manual.ROOT):
        """Start the three nodes and the writer, and return the nodes' machines."""
        machines = [self.machine(number, code) for number in (1, 2, 3)]
        for number, machine in enumerate(machines, 1):
            machine.configure(manual.configuration("Deploy on three machines"), f"n{number}")
            self.operator.once(machine, "systemctl enable --now zraft")
        variables = self.own.variables
        self.writer = Writer(variables["ZRAFT_ENDPOINTS"], self.home / variables["ZRAFT_CREDENTIALS"])
        self.cleanup.callback(self.writer.close)
        self.writer.progress()
        self.writer.errors.clear()
        self.operator.observers.append(self.writer.membership_index)
        self.operator.once(self.own, self._check)
        return machines

    def new_node(self, name, number):
        """Return a machine that is configured as in "Add a node"."""
        machine = self.machine(number)
        text = manual.configuration("Add a node").replace("n4", name).replace("10.0.0.4", f"10.0.0.{number}")
        machine.configure(text, name)
        return machine

    def expect_voters(self, **machines):
        """Check the members and their addresses, and that the cluster becomes healthy."""
        expected = {name: ("voter", f"tcp://{machine.address}:7201") for name, machine in machines.items()}
        wait_for(lambda: self.writer.members() == expected, expected)
        endpoints = ",".join(f"{machine.address}:7101" for machine in machines.values())
        health = f"ZRAFT_ENDPOINTS={endpoints} zraft-cli health"
        wait_for(lambda: self.operator.run(self.own, health).status == 0, "a healthy cluster")
