"""Test datagrams (probes) that check connectivity between a joining node and every member, in both directions.

Probes use the ring's own sockets, and are as large as the ring's largest datagram. There are three kinds of request:

    ASK_UNICAST    sent by unicast, answered by unicast
    ASK_MULTICAST  sent by multicast, answered by unicast
    ASK_ECHO       sent by unicast, answered by multicast

Each probe has a MAC, whose key is derived from the cluster key and the probe id. Members can therefore authenticate a
probe without knowing about the join. They ignore probes with an invalid MAC.

Each reply also contains a proof, an HMAC that only members can compute. The joining node must show these proofs to the
member that admits it (protocol/, chapter "Joining").

A probe has this layout. In a reply, `asked` is the kind of the request.

    "TPRB" | kind | asked | link | probe id (16) | node id (4) | joiner's address (16) | MAC (16) | proof (16) | zeros
"""

import hmac
import struct
from collections.abc import Callable, Iterable, Iterator, Sequence
from ipaddress import IPv6Address, ip_address
from typing import Final

from totemd.ids import NodeId
from totemd.record import record

MAGIC: Final = b"TPRB"
ASK_UNICAST: Final = 1
ASK_MULTICAST: Final = 2
ASK_ECHO: Final = 3
ANSWER: Final = 4

PROBE_ID_SIZE: Final = 16
MAC_SIZE: Final = 16
ANSWER_PROOF_SIZE: Final = 16
_HEAD: Final = struct.Struct(">4sBBH16sI16s")
PROBE_SIZE_MIN: Final = _HEAD.size + MAC_SIZE
PROBE_SIZE_MAX: Final = 65507

# Forged probes count too, because each costs CPU time for two HMACs.
ANSWERS_PER_S: Final = 500
"""Maximum number of connectivity probes from joining nodes that a member verifies per second."""

PERIOD_S: Final = 0.1
PROBE_TIMEOUT_S: Final = 3.0
"""How long a joining node keeps sending connectivity probes before it reports the unanswered ones as failed."""

MEMBERS_MAX: Final = 384

type ProbePath = tuple[NodeId, int]
"""What one connectivity probe tests, as (member's node id, probe kind).

The kind says which direction uses multicast: neither, the joining node's request, or the member's reply.
"""

type Proofs = tuple[tuple[NodeId, int, bytes], ...]
"""The HMACs copied from the members' probe replies, as (node id, probe kind, HMAC).

A joining node presents them to prove that the replies reached it.
"""


@record
class Probe:
    """A request or reply datagram that tests connectivity between a joining node and a member.

    `address` is always the IP address of the joining node. In a request, `nodeid` is the member that should reply, or 0
    for all members. In a reply, `nodeid` is the sender.
    """

    kind: int
    asked: int
    probe_id: bytes
    nodeid: NodeId
    address: str
    link: int = 0
    """The number of the link on which the probe and its reply are sent."""

    def to_bytes(self, key: bytes, size: int, proof: bytes = b"") -> bytes:
        """Serialize the connectivity probe, authenticated with `key` and padded to `size` bytes.

        Only replies have a `proof`. It is an HMAC that the joining node later presents as evidence of receipt.
        """
        # The proof is truncated if it does not fit into `size` bytes.
        packed = _packed(self.address)
        head = _HEAD.pack(MAGIC, self.kind, self.asked, self.link, self.probe_id, self.nodeid, packed)
        return (head + _mac(key, head) + proof[: max(0, size - PROBE_SIZE_MIN)]).ljust(size, b"\0")


@record
class Target:
    """The id, name and address of a member to which a joining node tests its connectivity."""

    nodeid: NodeId
    name: str
    address: str


@record
class ProbeOrder:
    """The parameters with which a joining node must test its connectivity to the members on one link.

    They come from the member that handles the join. `mcast_address` is None if the transport has no multicast.
    """

    probe_id: bytes
    key: bytes
    port: int
    mcast_address: str | None
    ttl: int
    size_bytes: int
    members: tuple[Target, ...]
    link: int = 0
    further: tuple[ProbeOrder, ...] = ()
    """The instructions for a joining node to test its connectivity on links 1 and up, one `ProbeOrder` per link.

    The object that holds them describes the test on link 0.
    """

    @property
    def kinds(self) -> tuple[int, ...]:
        """The kinds of connectivity probe to send to each member: unicast, plus multicast tests if the ring uses
        multicast.
        """
        return (ASK_UNICAST,) if self.mcast_address is None else (ASK_UNICAST, ASK_MULTICAST, ASK_ECHO)


def probe_key(secret: bytes, cluster_id: bytes, probe_id: bytes) -> bytes:
    """Derive the HMAC key for the datagrams (probes) with which a joining node tests whether it reaches the members.

    `secret` is the cluster key, and `probe_id` identifies the test.
    """
    return hmac.digest(secret, b"totemd probe 1" + cluster_id + probe_id, "sha256")


def answer_proof(secret: bytes, cluster_id: bytes, probe_id: bytes, way: ProbePath, address: str) -> bytes:
    """Compute the HMAC that a member includes in its reply to a joining node's test datagram.

    The joining node lacks the cluster key (`secret`), so by reporting this HMAC it proves that the reply arrived.

    `probe_id` identifies the test, and `address` is the joining node's IP address. `way` is (the member's node id, the
    kind of test datagram).
    """
    nodeid, asked = way
    about = cluster_id + probe_id + nodeid.to_bytes(4, "big") + bytes((asked,)) + _packed(address)
    return hmac.digest(secret, b"totemd probe answer 1" + about, "sha256")[:ANSWER_PROOF_SIZE]


def parse_probe(data: bytes, key_of: Callable[[bytes], Iterable[bytes]]) -> tuple[Probe, bytes] | None:
    """Decode and authenticate a connectivity probe, trying each key that `key_of(probe_id)` returns.

    Return the probe and the key that matched, or None if the datagram is not a valid probe.
    """
    if not PROBE_SIZE_MIN <= len(data) <= PROBE_SIZE_MAX or data[:4] != MAGIC:
        return None
    _, kind, asked, link, probe_id, nodeid, packed = _HEAD.unpack_from(data)
    if not ASK_UNICAST <= kind <= ANSWER or (kind == ANSWER) != (ASK_UNICAST <= asked <= ASK_ECHO):
        return None
    head, mac = data[: _HEAD.size], data[_HEAD.size : PROBE_SIZE_MIN]
    for key in key_of(probe_id):
        if hmac.compare_digest(mac, _mac(key, head)):
            return Probe(kind, asked, probe_id, nodeid, _unpacked(packed), link), key
    return None


class Responder:
    """The part of a member that answers the connectivity probes of joining nodes."""

    def __init__(self, nodeid: NodeId, cluster_id: bytes, secrets: Callable[[], Iterable[bytes]]) -> None:
        """Create the responder with which member `nodeid` answers the connectivity probes of joining nodes.

        The callback `secrets` returns the currently valid cluster keys, which are needed to authenticate the probes.
        """
        self._nodeid = nodeid
        self._cluster_id = cluster_id
        self._secrets = secrets
        self._allowed = float(ANSWERS_PER_S)
        self._refilled_at = 0.0

    def answer(self, data: bytes, now: float) -> tuple[str | None, bytes, int] | None:
        """Return the reply to a joining node's connectivity test datagram, or None if there is none to send.

        The reply is (address, datagram, link number). An address of None means the multicast group.
        """
        self._allowed = min(float(ANSWERS_PER_S), self._allowed + (now - self._refilled_at) * ANSWERS_PER_S)
        self._refilled_at = now
        if self._allowed < 1:
            return None
        self._allowed -= 1
        secrets: dict[bytes, bytes] = {}

        def keys(probe_id: bytes) -> Iterator[bytes]:
            for secret in self._secrets():
                key = probe_key(secret, self._cluster_id, probe_id)
                secrets[key] = secret
                yield key

        found = parse_probe(data, keys)
        if found is None:
            return None
        probe, key = found
        if probe.kind == ANSWER or probe.nodeid not in (0, self._nodeid):
            return None
        way = (self._nodeid, probe.kind)
        proof = answer_proof(secrets[key], self._cluster_id, probe.probe_id, way, probe.address)
        answer = Probe(ANSWER, probe.kind, probe.probe_id, self._nodeid, probe.address, probe.link)
        return (None if probe.kind == ASK_ECHO else probe.address), answer.to_bytes(key, len(data), proof), probe.link


class Prober:
    """A joining node's test of its connectivity to all members on one link.

    Send the datagrams from `due` repeatedly until `complete` is true or time is up, then call `problems` for the
    result.
    """

    def __init__(self, order: ProbeOrder, own_address: str) -> None:
        self._order = order
        self._own = own_address
        self._missing = {(target.nodeid, kind) for target in order.members for kind in order.kinds}
        self._proofs: dict[ProbePath, bytes] = {}

    @property
    def complete(self) -> bool:
        """Whether every member has answered all of the joining node's test datagrams."""
        return not self._missing

    @property
    def has_unicast(self) -> bool:
        """Whether every member has answered by unicast, which is all that the ring needs."""
        return all(kind != ASK_UNICAST for _, kind in self._missing)

    def due(self) -> list[tuple[str | None, bytes]]:
        """Return the connectivity probes that are still unanswered, as (address, datagram) pairs to send.

        An address of None means the multicast group.
        """
        sends: list[tuple[str | None, bytes]] = []
        for target in self._order.members:
            for kind in (ASK_UNICAST, ASK_ECHO):
                if (target.nodeid, kind) in self._missing:
                    sends.append((target.address, self._ask(kind, target.nodeid)))
        if any(kind == ASK_MULTICAST for _, kind in self._missing):
            sends.append((None, self._ask(ASK_MULTICAST, 0)))
        return sends

    def receive(self, data: bytes) -> None:
        """Record a member's probe reply, received on one of the ring's sockets. Ignore any other datagram."""
        found = parse_probe(data, lambda probe_id: [self._order.key] if probe_id == self._order.probe_id else [])
        if found is None or found[0].kind != ANSWER or found[0].address != self._own:
            return
        way = (found[0].nodeid, found[0].asked)
        if way in self._missing:
            self._missing.discard(way)
            # Members running early versions send zeros instead of a proof.
            proof = data[PROBE_SIZE_MIN : PROBE_SIZE_MIN + ANSWER_PROOF_SIZE]
            self._proofs[way] = proof.ljust(ANSWER_PROOF_SIZE, b"\0")

    def proofs(self) -> Proofs:
        """Return the evidence that the members' replies to this joining node's test datagrams have arrived.

        Each reply has an HMAC that only members can compute. The result lists (node id, kind of test datagram, HMAC).
        """
        return tuple((nodeid, asked, proof) for (nodeid, asked), proof in sorted(self._proofs.items()))

    def problems(self) -> list[str]:
        """Return one sentence for each member that did not answer all probes, with a hint on what to check."""
        return [text for target in self._order.members if (text := self._problem(target))]

    def _problem(self, target: Target) -> str:
        port, group = self._order.port, self._order.mcast_address
        lacks = {kind for nodeid, kind in self._missing if nodeid == target.nodeid}
        where = f"{target.name} ({target.address})"
        if not lacks:
            return ""
        if ASK_UNICAST in lacks and (lacks == {ASK_UNICAST} or len(lacks) == 3):
            return (
                f"{where} and {self._own} cannot reach each other by UDP: allow ports {port - 1} and {port} on both, "
                f"and check that datagrams of {self._order.size_bytes} bytes pass"
            )
        if lacks == {ASK_MULTICAST}:
            return f"multicasts from {self._own} to {group} port {port} do not reach {where}: {IGMP_ADVICE}"
        if lacks == {ASK_ECHO}:
            return f"multicasts from {where} to {group} port {port} do not reach {self._own}: {IGMP_ADVICE}"
        if ASK_UNICAST not in lacks:
            return f"multicasts to {group} port {port} pass neither way between {where} and {self._own}: {IGMP_ADVICE}"
        return f"datagrams between {where} and {self._own} are being lost: check the network between them"

    def _ask(self, kind: int, nodeid: NodeId) -> bytes:
        order = self._order
        return Probe(kind, 0, order.probe_id, nodeid, self._own, order.link).to_bytes(order.key, order.size_bytes)


IGMP_ADVICE: Final = "enable an IGMP querier on the switch, turn IGMP snooping off, or use transport udpu"


def targets(nodes: Sequence[tuple[NodeId, str | None, str]]) -> tuple[Target, ...]:
    """Convert (node id, name, address) tuples to the `Target` records of the members to probe."""
    return tuple(Target(nodeid, name or str(nodeid), address) for nodeid, name, address in nodes)


def _mac(key: bytes, head: bytes) -> bytes:
    return hmac.digest(key, head, "sha256")[:MAC_SIZE]


def _packed(address: str) -> bytes:
    parsed = ip_address(address)
    return parsed.packed if parsed.version == 6 else b"\0" * 10 + b"\xff\xff" + parsed.packed


def _unpacked(packed: bytes) -> str:
    address = IPv6Address(packed)
    return str(address.ipv4_mapped or address)
