"""The connectivity test for a link that is about to be added (protocol/, chapter "Joining", section "Networks").

Each member sends datagrams of the ring's maximum size to every other member, by unicast and multicast, and reports
which members it has heard. That shows what arrives for each pair and direction.
"""

from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Final

from totemd.config.addresses import without_zone
from totemd.ids import NodeId
from totemd.managed.join.probe import ASK_MULTICAST, ASK_UNICAST, IGMP_ADVICE, Probe, parse_probe, probe_key
from totemd.record import record

PERIOD_S: Final = 0.1
TRIAL_TIMEOUT_S: Final = 3.0
"""How long a member waits for the other members' test datagrams on a new link before it reports its result."""


@record
class Trial:
    """A connectivity test of a new link.

    `ident` is a random 16-byte id, and `number` is the link number. `addresses` has each member's address on the link.
    """

    ident: bytes
    number: int
    addresses: Mapping[NodeId, str]


@record
class TrialResult:
    """One member's result in the connectivity test of a new link.

    - `alone`: the nodes whose unicasts arrived.
    - `to_all`: the nodes whose multicasts arrived.
    - `problem`: an error message if the member could not listen on the link.
    """

    alone: frozenset[NodeId] = frozenset()
    to_all: frozenset[NodeId] = frozenset()
    problem: str = ""


@record
class TriedLink:
    """The settings for testing a new link. `group` is its multicast address, or None if it uses only unicast."""

    port: int
    group: str | None
    size_bytes: int


class Participant:
    """One member's state in the test of a new link: the datagrams to send, and the members heard so far."""

    def __init__(
        self,
        me: NodeId,
        trial: Trial,
        network: TriedLink,
        cluster_id: bytes,
        secrets: Callable[[], Iterable[bytes]],
    ) -> None:
        """Prepare node `me` to exchange test datagrams with the other members on a link that is about to be added.

        `trial` has their addresses on the link, and `network` has its settings. The callback `secrets` returns the
        valid cluster keys; the first one authenticates outgoing test datagrams.
        """
        self._me = me
        self._trial = trial
        self._network = network
        self._cluster_id = cluster_id
        self._secrets = secrets
        self._heard: dict[int, set[NodeId]] = {ASK_UNICAST: set(), ASK_MULTICAST: set()}
        self._others = set(trial.addresses) - {me}

    @property
    def complete(self) -> bool:
        """Whether test datagrams have arrived from all other members, by unicast and, if the link uses it,
        multicast.
        """
        kinds = (ASK_UNICAST,) if self._network.group is None else (ASK_UNICAST, ASK_MULTICAST)
        return all(self._others <= self._heard[way] for way in kinds)

    @property
    def heard(self) -> TrialResult:
        """The members from which test datagrams have arrived so far, by unicast and by multicast."""
        return TrialResult(frozenset(self._heard[ASK_UNICAST]), frozenset(self._heard[ASK_MULTICAST]))

    def due(self) -> list[tuple[str | None, bytes]]:
        """Return the test datagrams to send on the new link, as (address, datagram) pairs.

        An address of None means the multicast group.
        """
        sends: list[tuple[str | None, bytes]] = [
            (without_zone(self._trial.addresses[nodeid]), self._datagram(ASK_UNICAST))
            for nodeid in sorted(self._others)
        ]
        return sends if self._network.group is None else [*sends, (None, self._datagram(ASK_MULTICAST))]

    def receive(self, data: bytes) -> None:
        """Record the sender of a datagram received on the link under test, if it is a valid test datagram."""
        found = parse_probe(data, self._keys)
        if found is not None and found[0].nodeid in self._others and found[0].kind in self._heard:
            self._heard[found[0].kind].add(found[0].nodeid)

    def _keys(self, ident: bytes) -> Iterable[bytes]:
        if ident != self._trial.ident:
            return ()
        return [probe_key(secret, self._cluster_id, ident) for secret in self._secrets()]

    def _datagram(self, kind: int) -> bytes:
        trial = self._trial
        probe = Probe(kind, 0, trial.ident, self._me, trial.addresses[self._me], trial.number)
        return probe.to_bytes(next(iter(self._keys(trial.ident))), self._network.size_bytes)


def trial_problems(
    trial: Trial, heard: Mapping[NodeId, TrialResult], network: TriedLink, names: Callable[[NodeId], str]
) -> list[str]:
    """Describe what failed in the test of a new link, in sentences that name the nodes and say what to check."""
    problems = [
        f"{names(nodeid)}: {heard[nodeid].problem}" if nodeid in heard else f"{names(nodeid)} has not answered"
        for nodeid in sorted(trial.addresses)
        if nodeid not in heard or heard[nodeid].problem
    ]
    reporting = [nodeid for nodeid in sorted(trial.addresses) if nodeid in heard and not heard[nodeid].problem]
    where = {nodeid: f"{names(nodeid)} ({trial.addresses[nodeid]})" for nodeid in reporting}
    for position, one in enumerate(reporting):
        for other in reporting[position + 1 :]:
            problems += _pair_problems(where[one], where[other], _lost_kinds(one, other, heard), network)
    return problems


def _lost_kinds(
    one: NodeId, other: NodeId, heard: Mapping[NodeId, TrialResult]
) -> tuple[Collection[int], Collection[int]]:
    """Return which kinds of traffic (unicast, multicast) failed between two nodes in the test of a new link.

    The result is (kinds lost from `one` to `other`, kinds lost the other way). `heard` holds each node's report of
    whose test datagrams it received.
    """

    def kinds(sender: NodeId, receiver: NodeId) -> set[int]:
        found = heard[receiver]
        return {way for way, who in ((ASK_UNICAST, found.alone), (ASK_MULTICAST, found.to_all)) if sender not in who}

    return kinds(one, other), kinds(other, one)


def _pair_problems(
    one: str, other: str, lost: tuple[Collection[int], Collection[int]], network: TriedLink
) -> Iterable[str]:
    port = network.port
    ports = f"UDP ports {port - 1} and {port}" if network.group is not None else f"UDP port {port}"
    there, back = lost
    if ASK_UNICAST in there and ASK_UNICAST in back:
        yield (
            f"{one} and {other} cannot reach each other: check that both are connected, allow {ports} on both, and "
            f"check that datagrams of {network.size_bytes} bytes pass"
        )
        return
    for sender, receiver, kinds in ((one, other, there), (other, one, back)):
        if ASK_UNICAST in kinds:
            yield (
                f"{sender} cannot reach {receiver}, but the reverse works: allow {ports} on the receiver, and "
                f"check that datagrams of {network.size_bytes} bytes pass"
            )
        elif ASK_MULTICAST in kinds and network.group is not None:
            yield f"multicasts from {sender} to {network.group} port {port} do not reach {receiver}: {IGMP_ADVICE}"
