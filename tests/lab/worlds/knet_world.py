"""Nodes that consist only of the knet layer, and captured knet traffic of corosync nodes."""

from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from random import Random

from totemd.cli.developer.pcap import Datagram, read_datagrams
from totemd.config.model import KnetSettings, LinkMode, LinkSettings
from totemd.ids import NodeId
from totemd.knet import Knet
from totemd.knet.cipher import OPEN, Protection

CAPTURES = Path(__file__).parents[2] / "captures"
PORT = 5405


def address(nodeid: NodeId, link: int) -> str:
    """Return the node's address as used in the captures."""
    return f"10.78.{link}.{nodeid}"


def make_knet(nodeid: NodeId, *, protection: Protection = OPEN, compression: str = "none") -> Knet:
    """Create one of three nodes with two links, newly started at time 0."""
    knet = Knet(nodeid, protection, Random(nodeid).randbytes, lambda _: None)
    configure(knet, 0.0, compression=compression)
    return knet


def configure(
    knet: Knet,
    now: float,
    *,
    nodes: int = 3,
    links: int = 2,
    mode: LinkMode = LinkMode.PASSIVE,
    compression: str = "none",
    mtu_bytes: int = 0,
) -> None:
    settings = KnetSettings(
        tuple(LinkSettings(link, PORT + link, 0.75, 1.5, mtu_bytes=mtu_bytes) for link in range(links)),
        mode=mode,
        compression=compression,
    )
    addresses = {each: {link: address(each, link) for link in range(links)} for each in range(1, nodes + 1)}
    knet.configure(settings, addresses, now, checks_sources=True)


@dataclass(frozen=True)
class Heard:
    """A captured datagram with its receiver, link and time since the first datagram."""

    data: bytes
    source: str
    receiver: NodeId
    link: int
    time_s: float


def heard(capture: str) -> Iterator[Heard]:
    """Yield all datagrams of a knet capture."""
    start_s = None
    for datagram in read_datagrams(str(CAPTURES / f"{capture}.pcap.gz")):
        start_s = datagram.time_s if start_s is None else start_s
        yield _heard(datagram, start_s)


def _heard(datagram: Datagram, start_s: float) -> Heard:
    receiver = int(datagram.destination.rpartition(".")[2])
    link = datagram.destination_port - PORT
    return Heard(datagram.payload, datagram.source, receiver, link, datagram.time_s - start_s)
