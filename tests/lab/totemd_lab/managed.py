"""Turns the nodes of a namespace lab into a managed cluster, with `totemctl cluster create` and `join`."""

from totemd_lab import native
from totemd_lab.nodes import TotemdNode
from totemd_lab.places import SLOWNESS, LabError
from totemd_lab.ring import Lab, wait_until

KEYFILE = "/run/authkey"
"""The same path in the shared configuration, but a file of its own on each node: every namespace has a private /run."""


def start_managed(lab: Lab) -> None:
    """Create the cluster on node 1 and join the others. Of the lab's settings, `token_ms` and `totem` are used."""
    first, *others = [node for node in lab.nodes if isinstance(node, TotemdNode)]
    token = [] if lab.settings.token_ms is None else ["--token-ms", str(lab.settings.token_ms)]
    _enrol(first, "create", "lab", *token)
    totem = "".join(f"    {key}: {value}\n" for key, value in lab.settings.totem.items())
    text = first.conf.read_text().replace("totem {\n", f"totem {{\n{totem}", 1)
    first.conf.write_text(text + "system {\n    sched_rr: no\n}\n")
    _start(lab, first)
    for node in others:
        invitation = native.ask(first.socket, "cluster_invite", 10.0 * SLOWNESS)
        if invitation is None:
            raise LabError(f"node 1 gives no ticket:\n{lab.describe()}")
        _enrol(node, "join", invitation["ticket"], "--no-start")
        _start(lab, node)


def _enrol(node: TotemdNode, *words: str) -> None:
    node.conf.unlink()
    identity = ["--node-name", node.member.name, "--node-id", str(node.nodeid), "--address", node.member.address]
    files = ["--config", str(node.conf), "--state-dir", str(node.state), "--keyfile", KEYFILE]
    status, output = node.control("cluster", *words, *identity, *files, timeout_s=40.0)
    if status != 0:
        raise LabError(f"cluster {words[0]} failed on {node!r}: {output}")


def _start(lab: Lab, node: TotemdNode) -> None:
    """Start the daemon and wait until its vote counts."""

    def counts() -> bool:
        status = native.status(node.socket)
        return status is not None and status["quorate"] and status["votes"]["total"] == node.nodeid

    node.start()
    if not wait_until(counts, 30.0):
        raise LabError(f"{node!r} did not become a voting member:\n{lab.describe()}")
