"""corosync's own quorum device, unmodified: a qnetd on the ring's network, and a qdevice beside each node."""

import re
import shutil
from collections.abc import Iterable
from contextlib import closing
from pathlib import Path

from totemd_lab.namespaces import NamespaceCluster, NamespaceNode
from totemd_lab.places import LabError, Place, Process, run
from totemd_lab.waiting import wait_until

CLUSTER = "lab"
"""The cluster name in the ring's configuration and in the nodes' certificate."""

PROGRAMS = ("corosync-qnetd", "corosync-qdevice", "corosync-qnetd-certutil", "corosync-qdevice-net-certutil")

ETC = Path("/etc/corosync")
SERVER_DATABASE = ETC / "qnetd/nssdb"
NODE_DATABASE = ETC / "qdevice/net/nssdb"
RUN_DIRECTORIES = ("/run/corosync-qnetd", "/run/corosync-qdevice")


def missing_programs() -> str | None:
    """Return the reason why this host cannot run a quorum device, or None."""
    for program in PROGRAMS:
        if shutil.which(program) is None:
            return f"needs {program} (Debian's corosync-qnetd and corosync-qdevice)"
    return None


def _prepare(place: Place) -> None:
    """Give the namespace a private /etc/corosync and the directories that a service manager would create."""
    run(place, ["mount", "-t", "tmpfs", "lab", str(ETC)])
    run(place, ["mkdir", "-p", *RUN_DIRECTORIES])


def start_qnetd(lab: NamespaceCluster) -> str:
    """Start the arbiter at an address of its own, and return that. Issuing the nodes' certificates is slow."""
    place, address = lab.add_stranger()
    _prepare(place)
    run(place, ["corosync-qnetd-certutil", "-i", "-G"], timeout_s=60)
    _certify(place, lab.nodes, lab.directory)
    lab.hold(closing(Process(place, ["corosync-qnetd", "-f", "-d", "-s", "req"], lab.directory / "qnetd.log")))
    return address


def start_qdevice(lab: NamespaceCluster, node: NamespaceNode) -> Process:
    """Start a node's corosync-qdevice."""
    return lab.hold(closing(Process(node.place, ["corosync-qdevice", "-f", "-d"], node.directory / "qdevice.log")))


def _certify(server: Place, nodes: list[NamespaceNode], directory: Path) -> None:
    authority, request, signed = (directory / name for name in ("ca.crt", "node.crq", "cluster.crt"))
    bundle = directory / "node.p12"
    certutil = "corosync-qdevice-net-certutil"
    run(server, ["cp", str(SERVER_DATABASE / "qnetd-cacert.crt"), str(authority)])
    for node in nodes:
        _prepare(node.place)
        run(node.place, [certutil, "-i", "-c", str(authority)], timeout_s=60)
    first = nodes[0].place
    run(first, [certutil, "-r", "-n", CLUSTER], timeout_s=60)
    run(first, ["cp", str(NODE_DATABASE / "qdevice-net-node.crq"), str(request)])
    run(server, ["corosync-qnetd-certutil", "-s", "-c", str(request), "-n", CLUSTER], timeout_s=60)
    run(server, ["cp", str(SERVER_DATABASE / f"cluster-{CLUSTER}.crt"), str(signed)])
    run(first, [certutil, "-M", "-c", str(signed)], timeout_s=60)
    run(first, ["cp", str(NODE_DATABASE / "qdevice-net-node.p12"), str(bundle)])
    for node in nodes[1:]:
        run(node.place, [certutil, "-m", "-c", str(bundle)], timeout_s=60)


def device_section(host: str, **more: str) -> str:
    """Return the quorum.device section of corosync.conf. Keys in `more` with prefix "net_" go into `net`."""
    net = {"host": host, "algorithm": "ffsplit", "tls": "required"}
    own = {"model": "net", "votes": "1"}
    for key, value in more.items():
        (net if key.startswith("net_") else own)[key.removeprefix("net_")] = value
    lines = [f"        {key}: {value}\n" for key, value in own.items()]
    lines += ["        net {\n", *(f"            {key}: {value}\n" for key, value in net.items()), "        }\n"]
    return f"    device {{\n{''.join(lines)}    }}\n"


def add_device(lab: NamespaceCluster, host: str, **more: str) -> None:
    """Put a quorum device into every node's configuration."""
    for node in lab.nodes:
        text = node.conf.read_text()
        node.conf.write_text(re.sub(r"^quorum \{\n", f"quorum {{\n{device_section(host, **more)}", text, flags=re.M))


def wait_votes(
    lab: NamespaceCluster, nodes: Iterable[NamespaceNode], condition: str, timeout_s: float = 30.0
) -> dict[int, str]:
    """Wait until corosync-quorumtool's output matches on all `nodes`; return the output by node id."""
    chosen = list(nodes)
    printed: dict[int, str] = {}

    def seen() -> bool:
        for node in chosen:
            result = run(node.place, ["corosync-quorumtool", "-s"], check=False)
            printed[node.nodeid] = result.stdout + result.stderr
        return all(re.search(condition, text, re.M | re.S) for text in printed.values())

    if not wait_until(seen, timeout_s, 0.2):
        raise LabError(f"never {condition!r}:\n{printed}\n{lab.describe()}")
    return printed
