"""Reads and validates the section `quorum.witness` of corosync.conf (protocol/, chapter "Witness")."""

import re
from collections.abc import Sequence
from typing import Final

from totemd.config.document import Document
from totemd.config.identity import read_ident
from totemd.config.model import NodeEntry, TotemParameters, WitnessSettings
from totemd.limits import WITNESS_PORT_DEFAULT

SECTION: Final = "quorum.witness"

EXCLUDED_OPTIONS: Final = (
    "two_node",
    "wait_for_all",
    "auto_tie_breaker",
    "last_man_standing",
    "allow_downscale",
    "expected_votes",
    "expected_votes_tracking",
)
"""The keys of the section `quorum` that cannot be combined with a witness."""

_REMOVE: Final = "remove the witness first (totemctl cluster witness remove)"


def read_witness(document: Document, nodes: Sequence[NodeEntry]) -> WitnessSettings | None:
    """Return the witness's settings, or None if there is no witness. Raise ConfigError if they cannot be used."""
    table = document.table(SECTION)
    if not table.values:
        return None
    ident, address, fingerprint = read_ident(table, "id"), table.text("address"), table.text("fingerprint")
    if not (ident and address and fingerprint):
        missing = next(key for key in ("id", "address", "fingerprint") if not table.text(key))
        raise table.error(
            missing, f"the witness's {missing} is missing; add a witness with `totemctl cluster invite --witness`"
        )
    if not re.fullmatch(r"[0-9A-Za-z_.:%-]{1,253}", address):
        raise table.error("address", f'expected a host name or an IP address, but "{address}" was given')
    if not re.fullmatch(r"[0-9a-fA-F]{64}", fingerprint):
        raise table.error("fingerprint", f'expected a fingerprint of 64 hex digits, but "{fingerprint}" was given')
    _check_options(document)
    _check_voters(document, [node for node in nodes if node.quorum_votes])
    port = table.number("port") or WITNESS_PORT_DEFAULT
    return WitnessSettings(bytes.fromhex(ident), address, port, bytes.fromhex(fingerprint))


def _check_options(document: Document) -> None:
    quorum, device = document.table("quorum"), document.table("quorum.device")
    if quorum.text("provider") is None:
        raise quorum.error(
            "provider", "the quorum provider is missing; a witness requires provider: corosync_votequorum"
        )
    for key in EXCLUDED_OPTIONS:
        if quorum.number(key):
            raise quorum.error(
                key, "this option cannot be used together with a witness; remove the option or the witness"
            )
    if device.text("model"):
        raise device.error("model", "a quorum device cannot be used together with a witness; remove one of the two")


def _check_voters(document: Document, voters: Sequence[NodeEntry]) -> None:
    table = document.table(SECTION)
    if len(voters) > 2:
        raise table.error("id", f"a witness serves two voting nodes, but the nodelist has {len(voters)}; {_REMOVE}")
    for node in voters:
        if node.quorum_votes > 1:
            text = f"a witness requires one vote per node, but node {node.nodeid} has {node.quorum_votes}; {_REMOVE}"
            raise table.error("id", text)
        if node.public_key is None:
            raise table.error("id", f"node {node.nodeid} has no public_key, so the witness cannot authenticate it")


def check_witness_ring(document: Document, totem: TotemParameters) -> None:
    """Check that the section `totem` allows a witness, and raise ConfigError if it does not.

    A witness needs a replicated corosync.conf (cluster_id is set) and failure detection by heartbeats (silence is not
    0).
    """
    section = document.table("totem")
    if section.text("cluster_id") is None:
        raise section.error(
            "cluster_id",
            "a witness requires a managed cluster (one with cluster_id); to convert this cluster, run: "
            "totemctl cluster adopt",
        )
    if not totem.silence_s:
        raise section.error(
            "silence",
            f"a witness requires heartbeat failure detection, which is off because totem.silence is 0; {_REMOVE}",
        )
