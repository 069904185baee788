"""The stats.knet keys of cmap: traffic and quality statistics for each knet link (cmap_keys(7)).

Keys and types match corosync's. Encryption and compression are not timed, because this code never reads a clock.
"""

from collections.abc import Callable, Iterable, Iterator
from math import isinf
from typing import Final

from totemd.config.model import CmapEntry, CmapType
from totemd.knet import Knet
from totemd.knet.link import KINDS, MTU_MAX, Link, LinkCounts
from totemd.measures import Latencies
from totemd.node.links.knet_network import LOOPBACK
from totemd.services.cmap import Statistics

PREFIX: Final = "stats.knet."
_HANDLE: Final = f"{PREFIX}handle."

_U32_MAX: Final = (1 << 32) - 1
_U64_MAX: Final = (1 << 64) - 1


class KnetSource:
    """Supplies the stats.knet.* keys of the cmap statistics map."""

    def __init__(self, knet: Knet, statistics: Statistics) -> None:
        self._knet = knet
        self._statistics = statistics
        self._links: dict[str, Link] = {}
        """The knet links, keyed and sorted by their statistics prefix, such as stats.knet.node2.link0."""
        self._cleared = False
        statistics.add_source(PREFIX, self, cleared_by="knet")
        self.links_changed()

    def links_changed(self) -> None:
        """Update the stats.knet keys after links were added or removed, and notify the cmap clients that track them."""
        found = {}
        for peer in self._knet.peers.values():
            for number, link in peer.links.items():
                if peer.nodeid == self._knet.nodeid:
                    number = LOOPBACK
                    link.counts.ups = 1
                found[f"{PREFIX}node{peer.nodeid}.link{number}"] = link
        before = self._links
        self._statistics.goes(_keys(before.keys() - found.keys()))
        self._links = dict(sorted(found.items()))
        self._statistics.came(_keys(found.keys() - before.keys()))

    def names(self) -> Iterable[str]:
        yield from (_HANDLE + field for field in sorted(_OF_ALL))
        yield from _keys(self._links)

    def find(self, key: str) -> CmapEntry | None:
        block, _, field = key.rpartition(".")
        if key.startswith(_HANDLE):
            of_all = _OF_ALL.get(key.removeprefix(_HANDLE))
            return None if of_all is None else self._entry(CmapType.U64, of_all(self._knet))
        link, reader = self._links.get(block), _OF_LINK.get(field)
        if link is None or reader is None:
            return None
        kind, read = reader
        return self._entry(kind, read(self._knet, link))

    def _entry(self, kind: CmapType, value: int) -> CmapEntry:
        """Build the cmap entry for a knet statistics value."""
        # A minimum such as latency_min holds the largest integer until its first sample. Once the statistics have been
        # cleared, corosync shows that placeholder as 0.
        return CmapEntry(kind, 0 if self._cleared and value in (_U32_MAX, _U64_MAX) else value)

    def clear(self) -> None:
        self._cleared = True
        for link in self._links.values():
            link.counts, link.latencies = LinkCounts(), Latencies()
        self._knet.clear_counts()


def _keys(blocks: Iterable[str]) -> Iterator[str]:
    """Return the names of all statistics keys of some links, given their prefixes such as stats.knet.node2.link0."""
    return (f"{block}.{field}" for block in blocks for field in _FIELDS)


def _is_own(knet: Knet, link: Link) -> bool:
    return link.nodeid == knet.nodeid


def _microseconds(latency_s: float) -> int:
    return _U32_MAX if isinf(latency_s) else int(latency_s * 1e6)


_Read = Callable[[Knet, Link], int]


def _packet_type_fields(kind: str) -> dict[str, tuple[CmapType, _Read]]:
    """Return the per-link statistics fields for one knet packet type, such as ping, as {name: (cmap type, getter)}."""
    return {
        f"rx_{kind}_packets": (CmapType.U64, lambda knet, link: link.counts.received[kind]),
        f"rx_{kind}_bytes": (CmapType.U64, lambda knet, link: link.counts.received_bytes[kind]),
        f"tx_{kind}_packets": (CmapType.U64, lambda knet, link: link.counts.sent[kind]),
        f"tx_{kind}_bytes": (CmapType.U64, lambda knet, link: link.counts.sent_bytes[kind]),
        # Send errors are counted only in tx_total_errors.
        f"tx_{kind}_errors": (CmapType.U32, lambda knet, link: 0),
        f"tx_{kind}_retries": (CmapType.U32, lambda knet, link: link.counts.missed if kind == "ping" else 0),
    }


_OF_LINK: Final[dict[str, tuple[CmapType, _Read]]] = {
    "enabled": (CmapType.U8, lambda knet, link: 1),
    "connected": (CmapType.U8, lambda knet, link: int(link.up or _is_own(knet, link))),
    "mtu": (CmapType.U32, lambda knet, link: MTU_MAX if _is_own(knet, link) else knet.payload_bytes(link)),
    "up_count": (CmapType.U32, lambda knet, link: link.counts.ups),
    "down_count": (CmapType.U32, lambda knet, link: link.counts.downs),
    "latency_ave": (CmapType.U32, lambda knet, link: _microseconds(link.latencies.average_s)),
    "latency_max": (CmapType.U32, lambda knet, link: _microseconds(link.latencies.largest_s)),
    "latency_min": (CmapType.U32, lambda knet, link: _microseconds(link.latencies.smallest_s)),
    "latency_samples": (CmapType.U32, lambda knet, link: link.latencies.count),
    "rx_total_packets": (CmapType.U64, lambda knet, link: sum(link.counts.received.values())),
    "rx_total_bytes": (CmapType.U64, lambda knet, link: sum(link.counts.received_bytes.values())),
    "rx_total_retries": (CmapType.U64, lambda knet, link: link.counts.missed),
    "tx_total_packets": (CmapType.U64, lambda knet, link: sum(link.counts.sent.values())),
    "tx_total_bytes": (CmapType.U64, lambda knet, link: sum(link.counts.sent_bytes.values())),
    "tx_total_errors": (CmapType.U64, lambda knet, link: link.counts.errors),
    **{key: reader for kind in KINDS for key, reader in _packet_type_fields(kind).items()},
}
_FIELDS: Final = sorted(_OF_LINK)


def _sent(link: Link) -> dict[str, int]:
    return link.counts.sent


def _received(link: Link) -> dict[str, int]:
    return link.counts.received


def _count_protected(knet: Knet, counts: Callable[[Link], dict[str, int]]) -> int:
    """Return the number of encrypted or authenticated knet datagrams on all links; 0 if knet uses no key.

    The function `counts` selects the direction: it returns either a link's send counters or its receive counters.
    """
    if not knet.is_protected:
        return 0
    return sum(sum(counts(link).values()) for peer in knet.others() for link in peer.links.values())


_OF_ALL: Final[dict[str, Callable[[Knet], int]]] = {
    "tx_uncompressed_packets": lambda knet: knet.uncompressed,
    "tx_compressed_packets": lambda knet: knet.compressed.count,
    "tx_compressed_original_bytes": lambda knet: knet.compressed.original_bytes,
    "tx_compressed_size_bytes": lambda knet: knet.compressed.size_bytes,
    "rx_compressed_packets": lambda knet: knet.expanded.count,
    "rx_compressed_original_bytes": lambda knet: knet.expanded.original_bytes,
    "rx_compressed_size_bytes": lambda knet: knet.expanded.size_bytes,
    "tx_crypt_packets": lambda knet: _count_protected(knet, _sent),
    "rx_crypt_packets": lambda knet: _count_protected(knet, _received),
    "tx_crypt_byte_overhead": lambda knet: 0,
    **{
        f"{way}_{work}_time_{word}": lambda knet, none=none: none
        for way in ("tx", "rx")
        for work in ("compress", "crypt")
        for word, none in (("min", _U64_MAX), ("ave", 0), ("max", 0))
    },
}
