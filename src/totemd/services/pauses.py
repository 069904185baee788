"""Lets a node announce a planned stall, such as a VM snapshot, so that it keeps its services and locks.

See protocol/, chapter "Failure detection".
"""

from collections.abc import Callable
from struct import Struct
from typing import Final, Protocol

from totemd.errors import BadPacket, Code, ServiceError
from totemd.ids import NodeId
from totemd.services.base import Host, ServiceId
from totemd.wire.service import SERVICE_HEADER_SIZE, encode_service_header

# The limit is needed because a failover, and sometimes the whole ring, waits that long.
PAUSE_MAX_S: Final = 60
"""The longest planned stall of its host that a node may ask the other members to wait for."""

GRANT_POLL_S: Final = 0.02
# Their agreement lets the node keep quorum during the pause. After the last check, the client that announced the pause
# gets its reply even without that agreement.
GRANT_POLLS_MAX: Final = 150
"""How many times the daemon checks whether the members have agreed to a `totemctl node pause` of this node.

After this many checks, the daemon replies to the command anyway.
"""

PAUSE_FUNCTION: Final = 2
_SECONDS: Final = Struct("<H")
_GO_ON: Final = b"\1"
"""Follows the seconds if the ring may go on without the sender."""


class PausableRing(Protocol):
    """The ring operations that keep a node from being declared failed during a planned pause, such as a VM snapshot."""

    @property
    def notices_silence(self) -> bool:
        """Whether the ring detects failed nodes by heartbeats, rather than only by the token timeout.

        Only then can a node ask the others to tolerate a planned stall, such as a VM snapshot.
        """

    def expect_silence(self, nodeid: NodeId, seconds: float, now: float, *, hold: bool = True) -> None:
        """Record that a member may be paused for `seconds`. With `hold`, the ring waits even if it could go on."""

    def pause_is_granted(self) -> bool:
        """Return whether the other members have agreed to wait during this node's planned pause.

        If so, this node keeps quorum while its host is stalled, for example for a VM snapshot.
        """


class Pauses:
    """Sends and receives announcements of planned host stalls."""

    def __init__(
        self,
        host: Host,
        ring: PausableRing,
        announced: Callable[[NodeId, int], None] = lambda nodeid, seconds: None,
        must_hold: Callable[[], bool] = lambda: False,
    ) -> None:
        """Set up pause handling. The callback `announced` gets the id of each node that announces a pause, and the
        pause's length in seconds. `must_hold` says whether the ring has to wait for this node in any case."""
        self._must_hold = must_hold
        self._announced = announced
        self._host = host
        self._ring = ring
        self._callers: list[Callable[[], None]] = []
        self._granting: list[Callable[[], None]] = []

    def announce(self, seconds: int, done: Callable[[], None], *, hold: bool = True) -> None:
        """Announce that this node will stall for up to `seconds`. Without `hold`, the ring may go on without it.

        `done` is called when all members have the announcement. The pause starts at that moment.

        Raise ServiceError with the code NOT_SUPPORTED unless all members support pauses, or with TRY_AGAIN if the
        announcement cannot be sent now.
        """
        if not self._ring.notices_silence:
            raise ServiceError(
                Code.NOT_SUPPORTED,
                "cannot ask the other nodes to tolerate a pause of this node, so the usual timeouts apply: "
                "either this node is alone in the ring, or "
                "not all members of this ring support announced pauses (corosync does not)",
            )
        body = _SECONDS.pack(seconds) + (b"" if hold or self._must_hold() else _GO_ON)
        header = encode_service_header(ServiceId.NODELISTS, PAUSE_FUNCTION, SERVICE_HEADER_SIZE + len(body))
        if self._host.sync_in_progress or not self._host.multicast(header + body, safe=True):
            raise ServiceError(
                Code.TRY_AGAIN,
                "cannot ask the other nodes to tolerate a pause of this node now: "
                "the ring is synchronizing, or the send queue is full; try again",
            )
        self._callers.append(done)

    def receive(self, sender: NodeId, message: bytes) -> None:
        """Handle a member's announcement of a planned stall."""
        if len(message) < SERVICE_HEADER_SIZE + _SECONDS.size:
            raise BadPacket("pause truncated", f"{len(message)} bytes")
        (seconds,) = _SECONDS.unpack_from(message, SERVICE_HEADER_SIZE)
        seconds = min(seconds, PAUSE_MAX_S)
        hold = not message.startswith(_GO_ON, SERVICE_HEADER_SIZE + _SECONDS.size)
        self._host.log(
            "notice",
            f"node {sender} announced a pause (`totemctl node pause`); "
            f"{'the ring' if hold else 'a failover'} will wait up to {seconds} s for the node",
        )
        self._ring.expect_silence(sender, seconds, self._host.now, hold=hold)
        self._announced(sender, seconds)
        if sender == self._host.nodeid and self._callers:
            self._granting.append(self._callers.pop(0))
            self._reply_when_granted(GRANT_POLLS_MAX)

    def _reply_when_granted(self, polls_left: int) -> None:
        if polls_left and not self._ring.pause_is_granted():
            self._host.set_timer("granted", GRANT_POLL_S, lambda: self._reply_when_granted(polls_left - 1))
            return
        callers, self._granting = self._granting, []
        for done in callers:
            done()
