"""A network for six machines on one: each process has a network of its own, joined by a switch, and any link between
two of them can be cut, one way or both ways.

The test itself lives at the switch. Packets that arrive over a cut link are lost without a word, as with a broken
cable: connections hang, nobody is told. Nothing is left behind, for all of it ends with this process.
"""

import contextlib
import os

from support.networks import Namespace

from cluster import Place

PREFIX = "10.79.0"


class Machine(Namespace):
    """One end of a cable; the other is at the switch."""

    def __init__(self, hub, number):
        super().__init__()
        self.address = f"{PREFIX}.{number + 10}"
        hub.run(
            "ip", "link", "add", f"port{number}", "type", "veth",
            "peer", "name", "cable", "netns", f"/proc/{os.getpid()}/fd/{self.descriptor}")
        hub.run("ip", "link", "set", f"port{number}", "master", "switch", "up")
        self.run("ip", "address", "add", f"{self.address}/24", "dev", "cable")
        self.run("ip", "link", "set", "cable", "up")
        self.run("nft", "-f", "-", text=(
            "add table inet cuts\n"
            "add set inet cuts from { type ipv4_addr; }\n"
            "add chain inet cuts arriving { type filter hook input priority 0; }\n"
            "add rule inet cuts arriving ip saddr @from counter drop\n"))

    def deafen(self, others):
        """Hears nothing from them any more."""
        if others:
            self.run("nft", "add element inet cuts from { " + ", ".join(one.address for one in others) + " }")


class Wires:
    """The switch, and a machine for each name."""

    def __init__(self, names):
        self.hub = Namespace()
        self.hub.run("ip", "link", "add", "switch", "type", "bridge")
        self.hub.run("ip", "address", "add", f"{PREFIX}.1/24", "dev", "switch")
        self.hub.run("ip", "link", "set", "switch", "up")
        self.machines = {name: Machine(self.hub, number) for number, name in enumerate(names)}

    def places(self):
        return {name: Place(machine.address, machine.entered) for name, machine in self.machines.items()}

    def cut(self, some, others, one_way=False):
        """Cuts every link between `some` and `others`, which are names. One way: the others still hear some."""
        some, others = ([self.machines[name] for name in names] for names in (some, others))
        for machine in some:
            machine.deafen(others)
        if not one_way:
            for machine in others:
                machine.deafen(some)

    def heal(self):
        for machine in self.machines.values():
            machine.run("nft", "flush", "set", "inet", "cuts", "from")

    def close(self):
        for machine in self.machines.values():
            machine.close()
        self.hub.close()

    @contextlib.contextmanager
    def entered(self):
        """This thread, and all that it starts, live at the switch."""
        with self.hub.entered():
            yield
