"""The rules for renewing the nodes' own keys (protocol/, chapter "Replicated configuration")."""

from base64 import b64encode
from collections.abc import Collection, Iterable, Mapping
from typing import Final

from totemd.config.model import Configuration
from totemd.errors import OperatorError
from totemd.ids import NodeId
from totemd.managed.change import HistoryEntry
from totemd.managed.editing.editor import EditedText
from totemd.managed.removal import find_listed

RENEWAL_TITLE: Final = "new keys for the cluster and its nodes"
"""Part of the stored history's format: the only sign of a renewal in it. Never reword it."""


def names(configuration: Configuration, nodeids: Collection[NodeId]) -> str:
    """Return the names of listed nodes, as the option --without takes them."""
    return ",".join(node.name or str(node.nodeid) for node in configuration.nodes if node.nodeid in nodeids)


def participants(configuration: Configuration, members: Collection[NodeId], without: Iterable[str]) -> set[NodeId]:
    """Return the nodes that get new keys. Raise OperatorError unless `without` names exactly the others."""
    if configuration.seal is None:
        raise OperatorError("this ring is unencrypted (crypto_cipher: none), so there are no keys to renew")
    listed = {node.nodeid for node in configuration.nodes}
    present = listed.intersection(members)
    absent = listed - present
    given_up = {find_listed(configuration, name).nodeid for name in without}
    if running := given_up & present:
        raise OperatorError(f"--without is only for absent nodes, but these run: {names(configuration, running)}")
    absent_names = names(configuration, absent)
    absent_votes = sum(configuration.votes[nodeid] for nodeid in absent)
    if absent and 2 * absent_votes >= sum(configuration.votes.values()):
        raise OperatorError(
            f"the absent nodes ({absent_names}) have half of the votes or more, and could go on as a second cluster; "
            "start them first"
        )
    if absent != given_up:
        raise OperatorError(
            f"these nodes are absent, and would have to join again: {absent_names}. "
            f"Start them, or shut them out by adding --without {absent_names}"
        )
    return present


def check_former_hosts(configuration: Configuration, history: Iterable[HistoryEntry]) -> None:
    """Raise OperatorError if hosts were removed or replaced since the last renewal.

    Such a host learns of its removal under a retired key. Its votes are not recorded, so even one may have a quorum.
    """
    renewed_in = max((entry.version for entry in history if _is_renewal(entry)), default=0)
    hosts = [node.name or f"node {node.nodeid}" for node in configuration.removed if node.version > renewed_in]
    for node in configuration.nodes:
        if node.replaced_in > renewed_in:
            hosts.append(f"the former host of {node.name or node.nodeid}")
    if hosts:
        raise OperatorError(
            "without the old keys, the members cannot tell these hosts that they were removed, and they could start "
            f"as a second cluster: {', '.join(hosts)}. Wipe their disks, or make sure that they never start totemd "
            "on this network again. Then add --forget-removed"
        )


def _is_renewal(entry: HistoryEntry) -> bool:
    return entry.outcome == "committed" and entry.kind == "rotate-key" and entry.what.startswith(RENEWAL_TITLE)


def check_no_witness(configuration: Configuration) -> None:
    """Raise OperatorError, with the steps to take, if the cluster has a witness."""
    if configuration.quorum.witness is not None:
        raise OperatorError(
            "the witness knows the nodes by their old keys, and would still vote for an old disk. Here, run "
            "`totemctl cluster witness remove`, repeat this command, and run `totemctl cluster invite --witness`. "
            "Then give that ticket to `totemctl witness join` on the witness's host. Meanwhile, quorum needs both nodes"
        )


def with_public_keys(text: str, public_keys: Mapping[NodeId, bytes]) -> str:
    """Return a corosync.conf in which the nodes have these keys."""
    edited = EditedText(text)
    for nodeid, public_key in public_keys.items():
        edited.set(edited.node(nodeid), "public_key", b64encode(public_key).decode())
    return edited.checked()


def with_keys_of(current: str, text: str) -> str:
    """Return `text` with the public key that each of its hosts has in `current`. Raises ConfigError.

    A text from before a renewal would otherwise shut out the nodes, and let their old disks in.
    """
    public_keys = {block.value("uuid"): block.value("public_key") for block in EditedText(current).nodes}
    edited = EditedText(text)
    for block in edited.nodes:
        uuid = block.value("uuid")
        public_key = public_keys.get(uuid)
        if uuid and public_key and public_key != block.value("public_key"):
            edited.set(block, "public_key", public_key)
    return edited.checked()
