"""Edits to a corosync.conf text for a cluster that is restored from a backup, or recovered by its survivors."""

from collections.abc import Collection, Mapping
from typing import Final

from totemd.config import timing
from totemd.config.directives import MULTICAST_KEYS, SCHEMA
from totemd.config.document import Document
from totemd.config.loader import count_nodes
from totemd.config.schema import Status
from totemd.config.sealing import DEFAULT_SUITE
from totemd.errors import OperatorError
from totemd.ids import NodeId
from totemd.managed.editing.editor import Block, EditedText
from totemd.managed.editing.nodelist import ListedNode, add_node
from totemd.managed.reserved_ids import with_reserved_ids
from totemd.managed.text import with_version

_HOST_KEYS: Final = {
    "totem": ("nodeid", "key", "keyfile", "secauth", "ip_version"),
    "totem.interface": ("bindnetaddr",),
    "system": ("state_dir",),
}
"""The settings that belong to the old hosts or to the old key."""

_EMPTY_SECTIONS: Final = "nodelist {\n}\n\nquorum {\n    provider: corosync_votequorum\n}\n"


def restored_text(
    text: str,
    node: ListedNode,
    reserved: Mapping[NodeId, str],
    *,
    cluster_id: bytes,
    version: int,
    keyfile: str | None,
    files_above: int = 0,
) -> str:
    """Return the managed, encrypted configuration that has the settings of `text` and only `node`.

    The quorum options, the witness and the quorum device are dropped, because they describe the old set of nodes.
    Raise OperatorError if `text` cannot be edited.
    """
    file = EditedText(text)
    totem = file.one("totem")
    if totem is None:
        raise OperatorError("the configuration has no totem section")
    is_knet = totem.value("transport") in (None, "knet")
    is_ipv6 = ":" in node.address
    # Like knet, udpu needs no multicast address.
    needs_unicast = is_knet or any(_has_other_ip_version(block, is_ipv6) for block in file.all("totem.interface"))
    for block in file.blocks:
        keys = set(_HOST_KEYS.get(block.path, ()))
        if is_knet and block.path.startswith("totem"):
            keys |= {one.key for one in SCHEMA.directives if one.section == block.path and one.status is Status.BY_KNET}
            keys.add("netmtu")
        if needs_unicast and block.path == "totem.interface":
            keys |= MULTICAST_KEYS
        for key, _, line in block.settings:
            if key in keys:
                file.drop(line, line)
        is_further_link = block.path == "totem.interface" and block.value("linknumber") not in (None, "0")
        if is_further_link or block.path in ("nodelist", "quorum"):
            file.drop(block.start, block.end)
    file = EditedText(file.checked().rstrip("\n") + "\n\n" + _EMPTY_SECTIONS)
    totem = file.one("totem")
    assert totem is not None
    cipher = totem.value("crypto_cipher")
    settings = {
        "cluster_id": cluster_id.hex(),
        "transport": "udpu" if needs_unicast else None,
        "crypto_cipher": DEFAULT_SUITE if cipher in (None, "none") else None,
        "ip_version": "ipv6" if is_ipv6 else None,
        "keyfile": keyfile,
        **_timeouts_for_one_node(text),
        "files_above": str(files_above) if files_above else None,
    }
    for key, value in settings.items():
        if value is not None:
            file.set(totem, key, value)
    return with_version(with_reserved_ids(add_node(file.checked(), node), reserved), version)


def _timeouts_for_one_node(text: str) -> dict[str, str]:
    """Return settings that keep the old ring's token timeout, if the shorter one of a single node would be invalid."""
    document = Document(text, "corosync.conf")
    totem = document.table("totem")
    written = {key: number for key in totem.values if (number := totem.number(key)) is not None}
    if not any(timing.problems(timing.derive(written, 1), written)):
        return {}
    token_ms = timing.derive(written, count_nodes(document))["token"]
    return {"token": str(token_ms), "token_coefficient": "0"}


def _has_other_ip_version(interface: Block, is_ipv6: bool) -> bool:
    """Return whether the section's multicast or broadcast address does not suit a node of this IP version."""
    if interface.value("broadcast") == "yes":
        return is_ipv6
    address = interface.value("mcastaddr")
    return address is not None and (":" in address) != is_ipv6


def without_log_files(text: str, paths: Collection[str]) -> str:
    """Return `text` without the settings that name one of these log files."""
    file = EditedText(text)
    for block in file.blocks:
        if block.path.startswith("logging") and block.value("logfile") in paths:
            for key, _, line in block.settings:
                if key in ("logfile", "to_logfile"):
                    file.drop(line, line)
    return file.checked()


def without_outside_votes(text: str) -> str:
    """Return `text` without `expected_votes` and the quorum device, so that only the listed nodes' votes count."""
    file = EditedText(text)
    for block in file.all("quorum"):
        for key, _, line in block.settings:
            if key == "expected_votes":
                file.drop(line, line)
    for block in file.all("quorum.device"):
        file.drop(block.start, block.end)
    return file.checked()
