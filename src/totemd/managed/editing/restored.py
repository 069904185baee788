"""Edits to a corosync.conf text for a cluster that is restored from a backup, or recovered by its survivors."""

from collections.abc import Mapping
from typing import Final

from totemd.config.directives import SCHEMA
from totemd.config.schema import Status
from totemd.config.sealing import DEFAULT_SUITE
from totemd.errors import OperatorError
from totemd.ids import NodeId
from totemd.managed.editing.editor import EditedText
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
    for block in file.blocks:
        keys = set(_HOST_KEYS.get(block.path, ()))
        if is_knet and block.path.startswith("totem"):
            keys |= {one.key for one in SCHEMA.directives if one.section == block.path and one.status is Status.BY_KNET}
            keys.add("netmtu")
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
        # Like knet, udpu needs no multicast.
        "transport": "udpu" if is_knet else None,
        "crypto_cipher": DEFAULT_SUITE if cipher in (None, "none") else None,
        "ip_version": "ipv6" if ":" in node.address else None,
        "keyfile": keyfile,
        "files_above": str(files_above) if files_above else None,
    }
    for key, value in settings.items():
        if value is not None:
            file.set(totem, key, value)
    return with_version(with_reserved_ids(add_node(file.checked(), node), reserved), version)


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
