"""Two ways to make a managed cluster of nodes in namespaces: by its commands, or by writing its files."""

import os
from collections.abc import Sequence
from pathlib import Path

from totemd.daemon.managed.node_files import SECRET, store_identity
from totemd.managed.editing.nodelist import ListedNode, add_node, new_cluster
from totemd.managed.identity import new_identity
from totemd.seal.keys import KeyRing, new_key
from totemd_lab import native
from totemd_lab.configuration import RingSettings
from totemd_lab.namespaces.nodes import NamespaceNode, TotemdNode
from totemd_lab.places import SLOWNESS, LabError, Namespace
from totemd_lab.waiting import wait_until

KEYFILE = "/run/authkey"
"""The same path in the shared configuration, but a file of its own on each node: every namespace has a private /run."""


def enrol(nodes: Sequence[TotemdNode], settings: RingSettings) -> None:
    """Create the cluster on the first node, and join the others. Of the settings, `token_ms` and `totem` are used."""
    first, *others = nodes
    token = [] if settings.token_ms is None else ["--token-ms", str(settings.token_ms)]
    _enrol(first, "create", "lab", *token)
    first.conf.write_text(_with_settings(first.conf.read_text(), settings.totem, {"sched_rr": "no"}))
    _start(first)
    for node in others:
        invitation = native.ask(first.socket, "cluster_invite", 10.0 * SLOWNESS)
        if invitation is None:
            raise LabError(f"node 1 gives no ticket:\n{first.log_tail()}")
        _enrol(node, "join", invitation["ticket"], "--no-start")
        _start(node)


def write_managed(nodes: Sequence[NamespaceNode], settings: RingSettings, transport: str = "udp") -> None:
    """Write the configuration, key and identities of a complete managed cluster. Nothing is started.

    This uses the functions behind `create` and `join`, but saves the seconds that each join takes. The configuration
    history therefore starts with all nodes. Of the settings, the token timeout, `totem` and `system` are used.
    """
    keys = KeyRing(new_key(os.urandom)).to_bytes()
    listed = []
    for node in nodes:
        assert isinstance(node.place, Namespace)
        identity, member = new_identity(os.urandom), node.member
        store_identity(node.state, identity)
        key = Path(f"/proc/{node.place.pid}/root{KEYFILE}")
        key.touch(SECRET)
        key.write_bytes(keys)
        links = tuple(enumerate(member.further, 1))
        listed.append(
            ListedNode(node.nodeid, member.name, member.address, identity.uuid, identity.public_key, 1, links=links)
        )
    text = new_cluster(
        name="lab",
        cluster_id=os.urandom(16),
        node=listed[0],
        transport=transport,
        token_ms=settings.token_ms,
        keyfile=KEYFILE,
    )
    for other in listed[1:]:
        text = add_node(text, other)
    totem = dict(settings.totem)
    if settings.token_coefficient_ms is not None:
        totem["token_coefficient"] = str(settings.token_coefficient_ms)
    for node in nodes:
        node.conf.write_text(_with_settings(text, totem, {"sched_rr": "no"} | settings.system))


def _with_settings(text: str, totem: dict[str, str], system: dict[str, str]) -> str:
    def lines(values: dict[str, str]) -> str:
        return "".join(f"    {key}: {value}\n" for key, value in values.items())

    return text.replace("totem {\n", f"totem {{\n{lines(totem)}", 1) + f"system {{\n{lines(system)}}}\n"


def _enrol(node: TotemdNode, *words: str) -> None:
    node.conf.unlink()
    identity = ["--node-name", node.name, "--node-id", str(node.nodeid), "--address", node.address]
    files = ["--config", str(node.conf), "--state-dir", str(node.state), "--keyfile", KEYFILE]
    node.ctl("cluster", *words, *identity, *files, timeout_s=40.0)


def _start(node: TotemdNode) -> None:
    """Start the daemon and wait until its vote counts."""

    def counts() -> bool:
        status = native.status(node.socket)
        return status is not None and status["quorate"] and status["votes"]["total"] == node.nodeid

    node.start()
    if not wait_until(counts, 30.0):
        raise LabError(f"{node!r} did not become a voting member:\n{node.log_tail()}")
