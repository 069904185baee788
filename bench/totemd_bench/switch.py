"""Delay and loss between the ports of a bridge.

switch.c takes over from the kernel's bridge while the network has delay or loss, so it costs nothing at other times.
Changing between the two may duplicate the frames of a few milliseconds, but loses none.
"""

import select
import subprocess
from collections.abc import Sequence
from typing import Final

from totemd_bench.figures import Figures
from totemd_bench.plan import IDEAL, Network
from totemd_lab.namespaces import NamespaceCluster
from totemd_lab.places import LabError, run

PRIORITY: Final = 99
REPLY_S: Final = 10.0


def mac_address(port: int) -> str:
    """Return the address that switch.c expects behind a port."""
    return f"02:00:00:00:00:{port:02x}"


def set_static_arp(lab: NamespaceCluster) -> None:
    """Give each node its own and all other MAC addresses: one lost ARP frame would cut a path for a second."""
    entries = "".join(
        f"neighbour replace {node.address} lladdr {mac_address(node.nodeid)} dev eth0 nud permanent\n"
        for node in lab.nodes
    )
    for node in lab.nodes:
        run(node.place, ["ip", "-batch", "-"], text_in=f"link set eth0 address {mac_address(node.nodeid)}\n{entries}")


class Switch:
    """Controls the first network of a cluster. `command` runs switch.c; without one, the network is always ideal."""

    def __init__(self, lab: NamespaceCluster, command: Sequence[str]) -> None:
        if command:
            set_static_arp(lab)
        self._place = lab.bridge.place
        self._argv = self._place.command([*command, str(len(lab.nodes))])
        self._process: subprocess.Popen[bytes] | None = None

    def set_network(self, network: Network) -> Figures:
        """Apply `network`, and return the switch's figures since the previous call, if it ran. Raises LabError."""
        if self._process is None:
            if network != IDEAL:
                self._process = subprocess.Popen(self._argv, bufsize=0, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
                self._exchange(network)
                self._set_bridge("down")
            return {}
        if network != IDEAL:
            return self._exchange(network)
        self._set_bridge("up")
        try:
            return self._exchange(network)
        finally:
            self.close()

    def _exchange(self, network: Network) -> Figures:
        assert self._process is not None
        requests, replies = self._process.stdin, self._process.stdout
        assert requests is not None
        assert replies is not None
        if self._process.poll() is None:
            requests.write(f"{round(network.delay_ms * 1e6)} {network.loss_percent / 100}\n".encode())
        if not select.select([replies], [], [], REPLY_S)[0] or not (line := replies.readline().decode()):
            self.close()
            self._set_bridge("up")
            raise LabError("the switch has exited or does not reply")
        return {f"switch_{name}": float(value) for name, value in (word.split("=") for word in line.split())}

    def _set_bridge(self, state: str) -> None:
        run(self._place, ["ip", "link", "set", "br0", state])

    def close(self) -> None:
        """End the switch's process. Idempotent."""
        if self._process is not None:
            self._process.kill()
            self._process.communicate()
            self._process = None
