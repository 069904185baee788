"""Three booted hosts with the names that the manual uses, and the faults that they can suffer."""

import json
from bisect import bisect
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from totemd_lab.booted import MachineRoom
from totemd_lab.places import LabError, run
from totemd_lab.waiting import wait_until

NAMES = ("hake", "ling", "tope")

_SHUTDOWN = """\
[Unit]
DefaultDependencies=no
Requires=shutdown.target
After=shutdown.target
"""


def read_reports(file: Path, since: float) -> list[list[Any]]:
    """Return the entries after the time `since` from a chronological log of JSON arrays that start with a time."""
    lines = file.read_text().split("\n")[:-1] if file.exists() else []
    first = bisect(lines, since, key=lambda line: json.loads(line)[0])
    return list(json.loads(f"[{','.join(lines[first:])}]"))


class NamedHosts:
    """The hosts hake, ling and tope (or `names`) on one switch, each with the further unit files `units`."""

    def __init__(self, room: MachineRoom, units: dict[str, str], names: Sequence[str] = NAMES) -> None:
        self.bridge, self.switch = room.bridge, room.bridge.place
        self.units = {"stop-all.target": _SHUTDOWN, **units}
        self.hosts = {name: room.power_on(number, 0, self.units, ()) for number, name in enumerate(names, 1)}
        for name in names:
            self.shell(name, f"hostname {name}; echo {name} >/etc/hostname")

    def create_cluster(self, nodes: Sequence[str], failure_timeout_s: float) -> None:
        """Create a managed cluster whose nodes start totemd at boot."""
        first, *others = nodes
        address = MachineRoom.SETTINGS.network.format(list(self.hosts).index(first) + 1)
        self.shell(first, f"totemctl cluster create sea --address {address}")
        silence = f"/^totem {{/a silence: {failure_timeout_s * 1000:.0f}"
        self.shell(first, f"sed -i '{silence}' /etc/corosync/corosync.conf && systemctl enable --now totemd")
        join = "totemctl cluster join && systemctl enable totemd && totemctl files wait --no-mount"
        for node in others:
            self.shell(node, join, self.shell(first, "totemctl cluster invite"))

    def shell(self, name: str, command: str, text_in: str = "", *, check: bool = True) -> str:
        """Run a command on a host and return its output. With `check`, raise LabError if it fails."""
        host = self.hosts[name]
        (host.out / "input").write_text(text_in)
        status, output = host.run("sh", "-c", f"exec </lab/out/input; {command}", timeout_s=60)
        if check and status:
            raise LabError(f"{name}# {command}: status {status}: {output}\n{host.journal()[-6000:]}")
        return output

    def wait(self, what: str, condition: Callable[[], object], timeout_s: float = 40.0) -> None:
        """Wait for a condition. Raise LabError with the ends of the journals if it does not come true."""
        if not wait_until(lambda: bool(condition()), timeout_s, 0.25):
            journals = "\n".join(host.journal()[-6000:] for host in self.hosts.values())
            raise LabError(f"timed out waiting until {what}\n{journals}")

    def wait_for_witness(self, node: str) -> None:
        """Wait until the witness would let `node` continue alone."""

        def is_ready() -> bool:
            witness = json.loads(self.shell(node, "totemctl status --json 2>/dev/null", check=False)).get("witness")
            return bool(witness and witness["state"] == "ready" and witness["covers_files"])

        self.wait(f"the witness is ready for {node}", is_ready)

    def readmit(self, node: str, peer: str) -> int:
        """End a node's quarantine, which repeated faults would extend to minutes. Return the size of `peer`'s ring."""
        status = json.loads(self.shell(peer, "totemctl status --json 2>/dev/null", check=False))
        if status.get("quarantined"):
            self.shell(peer, f"totemctl cluster readmit {node}", check=False)
        return len(status.get("members", ()))

    def save_journals(self, directory: Path) -> None:
        """Save each host's journal since its last boot."""
        directory.mkdir(parents=True, exist_ok=True)
        for name, host in self.hosts.items():
            (directory / f"{name}.log").write_text(host.journal())

    @contextmanager
    def shut_down(self, name: str) -> Iterator[None]:
        """Stop a host's units in the order of a clean shutdown, then cut its power."""
        self.shell(name, "systemctl start --job-mode=replace-irreversibly stop-all.target")
        with self.powered_off(name):
            yield

    @contextmanager
    def paused(self, name: str) -> Iterator[None]:
        """Freeze all processes of a host. Its clock and its network stack keep running."""
        freeze = self.hosts[name].cgroup / "cgroup.freeze"
        freeze.write_text("1")
        try:
            yield
        finally:
            freeze.write_text("0")

    @contextmanager
    def powered_off(self, name: str) -> Iterator[None]:
        """Cut a host's power."""
        self.power_off(name)
        yield
        self.hosts[name].power_on()

    def power_off(self, name: str) -> None:
        """Power a host off. Its cable goes first, so that dying processes cannot send a crash notice or TCP reset."""
        run(self.switch, ["ip", "link", "set", self.hosts[name].port, "nomaster"])
        self.hosts[name].power_off()

    @contextmanager
    def cut_off(self, name: str) -> Iterator[None]:
        """Drop all traffic of a host at the switch."""
        command = ["ip", "link", "set", self.hosts[name].port]
        run(self.switch, [*command, "nomaster"])
        yield
        run(self.switch, [*command, "master", "br0"])

    @contextmanager
    def link_cut(self, one: str, another: str) -> Iterator[None]:
        """Drop the traffic between two hosts at the switch."""
        commands = [["bridge", "link", "set", "dev", self.hosts[name].port, "isolated"] for name in (one, another)]
        for command in commands:
            run(self.switch, [*command, "on"])
        yield
        for command in commands:
            run(self.switch, [*command, "off"])
