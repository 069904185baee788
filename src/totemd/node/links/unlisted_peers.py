"""Logging of received datagrams that this node drops, such as those from another cluster.

For each source address, the first drop is logged at once. Later drops are summarized hourly.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import Final

from totemd.errors import BadPacket
from totemd.ids import NodeId
from totemd.node.context import NodeContext
from totemd.node.links.gate import SEALED, UNLISTED_SOURCE
from totemd.node.nodelist.report import RingWarning
from totemd.node.paths.sightings import Anomaly, Sightings
from totemd.wire.nodelists import decode_nodelist
from totemd.wire.packets import Join, MergeDetect, decode_packet

PERIOD_S: Final = 3600.0
HEARD_S: Final = 60.0
"""How long `totemctl status` keeps warning about a source address after the last datagram from it was dropped."""
# Drops for further pairs are only counted.
KNOWN_MAX: Final = 256
"""Maximum number of (source address, reason) pairs for which dropped datagrams are logged per hour."""

OTHER_KEY: Final = "encrypted with a key that this node does not have"
OTHER_PROTECTION: Final = "sent with a key or crypto settings that differ from this node's"
"""Drop reason for datagrams from a listed node that cannot be decrypted or authenticated, usually because its key
differs."""


_SHOWN: Final = {
    UNLISTED_SOURCE: "packets of another ring",
    OTHER_KEY: "packets of another ring",
    OTHER_PROTECTION: "packets that cannot be decrypted",
}
"""How `totemctl status` describes dropped datagrams, by drop reason. Other reasons cause no warning there."""


class _Drops:
    """The number and latest time of dropped datagrams for one source address and drop reason."""

    def __init__(self) -> None:
        self.count = 0
        self.last = 0.0


class UnlistedPeers:
    """Counts and logs the datagrams that this node drops, by source address."""

    def __init__(self, context: NodeContext, is_rejected_by: Callable[[NodeId], bool]) -> None:
        self._context = context
        self._is_rejected_by = is_rejected_by
        self._drops: dict[tuple[str, str], _Drops] = {}
        self._period_ends = 0.0
        self.sightings = Sightings(context)

    def inspect(self, data: bytes, source: str, reason: str) -> None:
        """Examine a dropped datagram for signs that its sender is misconfigured. Used on unencrypted rings.

        Two mistakes are recorded for diagnosis: the sender has encryption turned on, or the sender's address differs
        from its nodelist entry.
        """
        if data.startswith(SEALED):
            self.sightings.note_source(source, Anomaly.ENCRYPTED)
        elif reason == UNLISTED_SOURCE:
            with suppress(BadPacket):
                packet = decode_packet(data)
                if isinstance(packet, Join | MergeDetect) and self._is_meant_for_us(packet.nodelist):
                    self.sightings.note(packet.system_from, Anomaly.OTHER_ADDRESS, source)

    def _is_meant_for_us(self, nodelist: bytes) -> bool:
        # Another cluster on the same multicast group has the same node ids, but does not list this node's address.
        configuration = self._context.configuration
        return configuration.transport.mcast_address is None or any(
            node.address == configuration.local.address for node in decode_nodelist(nodelist).nodes
        )

    def dropped(self, source: str, reason: str, text: str = "") -> None:
        """Count a dropped datagram by source and reason, and log the first of each kind, described by `text`."""
        now = self._context.now
        if now >= self._period_ends:
            self._end_period()
            self._period_ends = now + PERIOD_S
        drops = self._drops.get((source, reason))
        if drops is None:
            if len(self._drops) >= KNOWN_MAX:
                return
            drops = self._drops[source, reason] = _Drops()
            advice = self._advice(reason)
            why = f"{reason}; {advice}" if advice else text or reason
            self._log(f"datagram from {source} dropped: {why}")
        drops.count += 1
        drops.last = now

    def warnings(self) -> list[RingWarning]:
        """Return status warnings about hosts whose datagrams keep being dropped, such as nodes of another cluster."""
        since = self._context.now - HEARD_S
        found = []
        for wanted, what in _SHOWN.items():
            sources = [
                source
                for (source, reason), drops in self._drops.items()
                # A few packets may come from a node that was just removed, or from a member during a key change.
                if reason == wanted and drops.last >= since and drops.count > 2 and not self._is_explained(source)
            ]
            if sources:
                text = f"{what} come from {', '.join(sorted(sources)[:8])}"
                found.append(RingWarning("neighbour", self._listed(sources), text, self._advice(wanted)))
        return found

    def _is_explained(self, source: str) -> bool:
        """Return whether to omit the status warning about dropped datagrams from the address `source`.

        The warning is omitted if the sender is a ring member, or if a refused handshake already explains the drops.
        Refused handshakes are reported separately.
        """
        nodeids = [node.nodeid for node in self._context.configuration.nodes]
        # A node that is alone and was refused by a peer may have an outdated nodelist, so it blames no sender.
        if any(map(self._is_rejected_by, nodeids)) and sum(map(self._context.in_ring, nodeids)) <= 1:
            return True
        # Undecryptable packets from such a node need no warning. A rejection already states its reason.
        return any(self._context.in_ring(nodeid) or self._is_rejected_by(nodeid) for nodeid in self._listed([source]))

    def _listed(self, sources: list[str]) -> tuple[NodeId, ...]:
        """Return the ids of the nodes in the nodelist that have any of the addresses in `sources`."""
        nodes = self._context.configuration.nodes
        return tuple(
            node.nodeid for node in nodes if not {node.address, *dict(node.links).values()}.isdisjoint(sources)
        )

    def _end_period(self) -> None:
        for (source, reason), drops in list(self._drops.items()):
            if drops.count > 1:
                advice = self._advice(reason)
                why = f"{reason}; {advice}" if advice else reason
                self._log(f"dropped {drops.count} datagrams from {source} in the last hour: {why}")
                drops.count = 0
            else:
                del self._drops[source, reason]

    def _log(self, text: str) -> None:
        self._context.log("warning", "TOTEM", text)

    def _advice(self, reason: str) -> str:
        """Return advice for the operator about datagrams that were dropped for `reason`, or "" if there is none."""
        if reason == OTHER_PROTECTION:
            return "give all nodes the same key file, crypto_cipher, crypto_hash and transport"
        if reason not in (UNLISTED_SOURCE, OTHER_KEY):
            return ""
        configuration = self._context.configuration
        name = configuration.cluster_name
        if configuration.transport.mcast_address is None:
            return (
                "the sender is missing from this node's nodelist: either add the sender, or remove this "
                "node from the sender's nodelist"
            )
        if configuration.cluster_id is None:
            return (
                "the sender is missing from the nodelist, or its cluster uses the same multicast address and port. "
                f"Add the sender to the nodelist, or change the mcastport or the name ({name}) of one cluster; "
                "the name determines the default multicast address"
            )
        return (
            f"another cluster uses the name {name}, or the same multicast address and port. To add the sender "
            "to this cluster, run totemctl cluster join --replace on the sender; otherwise rename one of the clusters"
        )
