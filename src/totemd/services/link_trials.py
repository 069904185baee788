"""Tests whether the members can reach each other on a new network, before it is added to corosync.conf.

Such a test is called a trial (service id 34; protocol/, chapter "Joining", section "Networks"). Its messages are:

    BEGIN -> every member sends and listens on that network
    HEARD -> each member reports which nodes it has received from
    END   -> every member closes its sockets on that network, before any later message is delivered

Only one trial runs at a time. A membership change ends the running trial.
"""

from collections.abc import Callable
from enum import IntEnum
from typing import Any, ClassVar, Final

import msgpack

from totemd.config.addresses import numeric
from totemd.errors import BadPacket
from totemd.ids import NodeId
from totemd.limits import LINKS_MAX, PROCESSOR_COUNT_MAX
from totemd.managed.link_trial import Trial, TrialResult
from totemd.services.base import Host, ServiceId
from totemd.totem.api import RingMembership
from totemd.wire.service import SERVICE_HEADER_SIZE, encode_service_header

IDENT_SIZE: Final = 16
PROBLEM_MAX: Final = 500
"""Maximum length, in characters, of the error text from a member that cannot take part in the test of a new link."""


class Function(IntEnum):
    BEGIN = 0
    HEARD = 1
    END = 2


class LinkTrials:
    """The service that tests connectivity between all members on a new link, before the link is configured.

    The attribute `trial` is the test in progress, or None. `heard` holds each member's result, by node id.
    """

    service_id: ClassVar[int] = ServiceId.TRIALS
    name: ClassVar[str] = "trials"
    message_kinds: ClassVar[int] = len(Function)

    def __init__(self, host: Host) -> None:
        self._host = host
        self._outbox: list[bytes] = []
        self.trial: Trial | None = None
        self.heard: dict[NodeId, TrialResult] = {}
        self.on_change: Callable[[Trial | None], None] = _ignore
        """Callback that gets the parameters of a new link's connectivity test when it starts, and None when it ends."""

    def begin(self, trial: Trial) -> None:
        """Start a test of a new network on all members, unless another test is running."""
        self._send(Function.BEGIN, [trial.ident, trial.number, dict(trial.addresses)])

    def tell(self, trial: Trial, heard: TrialResult) -> None:
        """Multicast this member's result of the network test: the nodes from which it has received packets."""
        self._send(
            Function.HEARD, [trial.ident, sorted(heard.alone), sorted(heard.to_all), heard.problem[:PROBLEM_MAX]]
        )

    def end(self, trial: Trial) -> None:
        """End the network test on all members."""
        self._send(Function.END, [trial.ident])

    def membership_changed(self, change: RingMembership) -> None:
        self._outbox = []
        self._end()

    def receive(self, function: int, sender: NodeId, message: bytes) -> None:
        """Handle a message that starts, reports on or ends the test of a new link. Raise BadPacket if it is invalid."""
        try:
            fields = msgpack.unpackb(message[SERVICE_HEADER_SIZE:], strict_map_key=False)
            self._handle_message(Function(function), sender, fields)
        except BadPacket:
            raise
        except Exception as error:
            # msgpack raises many exception types, and missing or mistyped fields raise the usual built-in ones.
            raise BadPacket(
                "bad message about a trial",
                text=f"cannot decode a link test message: {type(error).__name__}: {error}"[:200],
            ) from None

    def _handle_message(self, function: Function, sender: NodeId, fields: Any) -> None:
        ident = fields[0]
        if type(ident) is not bytes or len(ident) != IDENT_SIZE:
            raise BadPacket(
                "bad message about a trial",
                text=f"a link test message has an invalid test id: expected {IDENT_SIZE} bytes",
            )
        if function is Function.BEGIN:
            trial = Trial(ident, _number(fields[1], LINKS_MAX - 1, least=0), _addresses(fields[2]))
            if self.trial is None:
                self.trial = trial
                self.on_change(trial)
        elif self.trial is None or self.trial.ident != ident:
            return
        elif function is Function.HEARD:
            self.heard[sender] = TrialResult(_nodes(fields[1]), _nodes(fields[2]), str(fields[3])[:PROBLEM_MAX])
        else:
            self._end()

    def _end(self) -> None:
        if self.trial is not None:
            self.trial, self.heard = None, {}
            self.on_change(None)

    def retry_pending(self) -> bool:
        """Retry multicasting the unsent link test messages. Return True if none remains."""
        while self._outbox and not self._host.sync_in_progress and self._host.multicast(self._outbox[0]):
            del self._outbox[0]
        return not self._outbox

    def _send(self, function: Function, fields: list[object]) -> None:
        body: bytes = msgpack.packb(fields)
        header = encode_service_header(self.service_id, function, SERVICE_HEADER_SIZE + len(body))
        self._outbox.append(header + body)
        self.retry_pending()


def _ignore(trial: Trial | None) -> None:
    """Do nothing. This is the default for the callback `LinkTrials.on_change`."""


def _number(value: object, most: int, least: int = 1) -> int:
    if type(value) is not int or not least <= value <= most:
        raise BadPacket(
            "bad message about a trial",
            text=f"a link test message has an invalid link number or node id: expected {least} to {most}",
        )
    return value


def _nodes(value: object) -> frozenset[NodeId]:
    if type(value) is not list or len(value) > PROCESSOR_COUNT_MAX:
        raise BadPacket(
            "bad message about a trial",
            text=f"invalid result of a link test: expected a list of up to {PROCESSOR_COUNT_MAX} node ids",
        )
    return frozenset(_number(nodeid, 0xFFFFFFFF) for nodeid in value)


def _addresses(value: object) -> dict[NodeId, str]:
    if type(value) is not dict or len(value) > PROCESSOR_COUNT_MAX:
        raise BadPacket(
            "bad message about a trial",
            text=f"invalid request to test a link: expected a map of up to {PROCESSOR_COUNT_MAX} node ids to addresses",
        )
    found = {
        _number(nodeid, 0xFFFFFFFF): numeric(address) if type(address) is str else None
        for nodeid, address in value.items()
    }
    if None in found.values():
        raise BadPacket(
            "bad message about a trial", text="a node's address on the link under test is not a numeric IP address"
        )
    return {nodeid: str(address) for nodeid, address in found.items()}
