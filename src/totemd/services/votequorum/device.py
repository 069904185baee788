"""Handles requests from the quorum device, a local client such as corosync-qdevice (votequorum(5)).

The device registers, and then reports periodically whether it votes for this node. Other nodes learn the device's state
from the flags in this node's NODEINFO messages.
"""

from collections.abc import Callable
from typing import Final, Protocol

from totemd.config.model import TieBreaker
from totemd.errors import Code, ServiceError
from totemd.ids import NO_RING, NodeId, RingId
from totemd.services.base import Host
from totemd.services.votequorum.electorate import Electorate
from totemd.wire.votequorum import (
    NODE_QDEVICE_ALIVE,
    NODE_QDEVICE_CAST_VOTE,
    NODE_QDEVICE_MASTER_WINS,
    NODE_QDEVICE_REGISTERED,
    QDEVICE_REGISTER,
    QDEVICE_UNREGISTER,
    QdeviceReconfigure,
    QdeviceReg,
    check_device_name,
    encode_qdevice_reconfigure,
    encode_qdevice_reg,
)

TIMER: Final = "votequorum.device"
_ALL_FLAGS: Final = NODE_QDEVICE_REGISTERED | NODE_QDEVICE_ALIVE | NODE_QDEVICE_CAST_VOTE | NODE_QDEVICE_MASTER_WINS

Answer = Callable[[ServiceError | None], None]
"""Callback for the result of registering a quorum device. Called once: with None on success, or with the error."""


class Owner(Protocol):
    """The operations that the quorum device code needs from the votequorum service."""

    @property
    def electorate(self) -> Electorate: ...

    def change_own_flags(self, *, set_: int = 0, clear: int = 0) -> bool:
        """Set and clear bits in this node's votequorum flags. Return True if the flags changed."""

    def announce(self, *, device: bool = False) -> None:
        """Multicast this node's votes and flags (NODEINFO). With `device`, first multicast the quorum device's votes.
        Retry until the messages are queued."""


class QuorumDevice:
    """Handles the votequorum requests of a quorum device (such as corosync-qdevice), and tracks if it is alive."""

    def __init__(self, host: Host, owner: Owner) -> None:
        self._host = host
        self._owner = owner
        self.name = b""
        """The quorum device's name, shared by all nodes. Empty until some node has registered the device."""
        self.ring = NO_RING
        """The ring id that the device's polls must carry."""
        self.holds_sync = False
        """Whether service synchronization is blocked until the quorum device polls with the new ring's id."""
        self._pending: tuple[bytes, Answer] | None = None

    @property
    def can_operate(self) -> bool:
        """Whether the configuration allows a quorum device to register."""
        # As in corosync, a device that is not configured may register too, with zero votes, unless an incompatible
        # option such as two_node is set.
        settings = self._owner.electorate.settings
        if settings.device_model is not None:
            return True
        return not (
            settings.two_node
            or settings.last_man_standing
            or settings.allow_downscale
            or settings.tie_breaker is not TieBreaker.NONE
        )

    @property
    def registered(self) -> bool:
        """Whether the device is registered on this node."""
        return bool(self._flags & NODE_QDEVICE_REGISTERED)

    @property
    def _flags(self) -> int:
        return self._owner.electorate.own.flags

    def register(self, name: bytes, answer: Answer) -> None:
        """Register the quorum device, announce it to all members, and pass the result to the callback `answer`.

        If the device is already registered on this node, `answer` is called at once.

        Raise ServiceError with one of these codes:

        - ACCESS: the configuration forbids a quorum device.
        - EXIST: a device is registered under another name.
        - TRY_AGAIN: a registration is in progress.
        - INVALID_PARAM: `name` is invalid.
        - NO_RESOURCES: the send queue is full.
        """
        self._require_allowed()
        self._check_name(name)
        if self.registered:
            if name != self.name:
                raise ServiceError(
                    Code.EXIST, "cannot register the quorum device: one with a different name is already registered"
                )
            answer(None)
            return
        if self._pending is not None:
            raise ServiceError(Code.TRY_AGAIN, "a quorum device registration is in progress; try again")
        self._multicast(encode_qdevice_reg(QdeviceReg(QDEVICE_REGISTER, name)))
        self._pending = (name, answer)

    def unregister(self, name: bytes) -> None:
        """Unregister this node's quorum device, and tell all members.

        Raise ServiceError if no device is registered (NOT_EXIST), or if it is not called `name` (INVALID_PARAM).
        """
        self._require_registered()
        self._require_name(name)
        self._host.cancel_timer(TIMER)
        self.holds_sync = False
        self._owner.change_own_flags(clear=_ALL_FLAGS)
        self._owner.announce()
        self._multicast(encode_qdevice_reg(QdeviceReg(QDEVICE_UNREGISTER, name)))

    def update(self, old_name: bytes, new_name: bytes) -> None:
        """Rename the quorum device on all nodes.

        Raise ServiceError with one of these codes:

        - NOT_EXIST: no device is registered.
        - INVALID_PARAM: the registered device is not called `old_name`, or `new_name` is invalid.
        - NO_RESOURCES: the send queue is full.
        """
        self._require_registered()
        self._require_name(old_name)
        self._check_name(new_name)
        self._multicast(encode_qdevice_reconfigure(QdeviceReconfigure(old_name, new_name)))

    def poll(self, name: bytes, cast_vote: bool, ring: RingId) -> None:
        """Record that the quorum device is alive, and whether it votes for this node (`cast_vote`).

        Raise ServiceError with one of these codes:

        - ACCESS: the configuration forbids a quorum device.
        - NOT_EXIST: no device is registered.
        - INVALID_PARAM: the registered device is not called `name`.
        - MESSAGE_ERROR: `ring` is not the id of the latest ring.
        """
        self._require_allowed()
        self._require_registered()
        if ring != self.ring:
            raise ServiceError(
                Code.MESSAGE_ERROR,
                f"the quorum device reported its vote for ring {ring}, but the current ring is {self.ring}",
            )
        self._require_name(name)
        self.holds_sync = False
        changed = self._owner.change_own_flags(
            set_=NODE_QDEVICE_ALIVE | (NODE_QDEVICE_CAST_VOTE if cast_vote else 0), clear=NODE_QDEVICE_CAST_VOTE
        )
        if changed:
            self._owner.announce()
        self._host.set_timer(TIMER, self._owner.electorate.settings.device_timeout_s, self._timed_out)

    def master_wins(self, name: bytes, allow: bool) -> None:
        """Set whether the quorum device's vote alone makes a partition quorate. `allow` turns this on or off.

        Raise ServiceError with one of these codes:

        - ACCESS: the configuration forbids a quorum device.
        - NOT_EXIST: no device is registered.
        - INVALID_PARAM: the registered device is not called `name`.
        """
        self._require_allowed()
        self._require_registered()
        self._require_name(name)
        flag = NODE_QDEVICE_MASTER_WINS
        self._owner.change_own_flags(set_=flag if allow else 0, clear=flag)
        self._owner.announce()

    def registration_delivered(self, sender: NodeId, request: QdeviceReg) -> None:
        """Handle a delivered message that registers or unregisters a node's quorum device (QDEVICE_REG)."""
        if request.operation == QDEVICE_UNREGISTER:
            if not any(voter.flags & NODE_QDEVICE_REGISTERED for voter in self._owner.electorate.present()):
                self.name = b""
        elif request.operation != QDEVICE_REGISTER:
            self._host.log(
                "warning", f"ignoring a message from node {sender}: unknown quorum device operation {request.operation}"
            )
        elif sender != self._host.nodeid:
            self.name = self.name or request.name
        else:
            self._own_registration_delivered(request.name)

    def renamed(self, change: QdeviceReconfigure) -> None:
        """Rename the quorum device when the ring delivers a QDEVICE_RECONFIGURE message."""
        if self.name and self.name == change.old_name:
            self.name = change.new_name

    def enter_configuration(self, ring: RingId) -> None:
        """Record a new ring's id, and make synchronization wait for an active quorum device to vote on that ring.

        The wait is limited by quorum.device.sync_timeout.
        """
        self.ring = ring
        both = NODE_QDEVICE_REGISTERED | NODE_QDEVICE_ALIVE
        self.holds_sync = self._flags & both == both
        if self.holds_sync:
            timeout_s = self._owner.electorate.settings.device_sync_timeout_s
            self._host.log(
                "info", f"waiting up to {timeout_s:g} s for the quorum device to report its vote for ring {ring}"
            )
            self._host.set_timer(TIMER, timeout_s, self._timed_out)

    def _own_registration_delivered(self, name: bytes) -> None:
        # Every synchronization repeats the registration, with no client waiting for it.
        if self.registered or self._pending is None or self._pending[0] != name:
            return
        answer = self._pending[1]
        self._pending = None
        if self.name not in (b"", name):
            answer(
                ServiceError(
                    Code.EXIST,
                    "cannot register the quorum device: another node has registered one with a different name",
                )
            )
            return
        self.name = name
        self._owner.change_own_flags(set_=NODE_QDEVICE_REGISTERED)
        self._owner.announce(device=True)
        answer(None)

    def _timed_out(self) -> None:
        self._host.log("warning", "the quorum device did not poll in time; its vote is withdrawn")
        self.holds_sync = False
        if self._owner.change_own_flags(clear=NODE_QDEVICE_ALIVE | NODE_QDEVICE_CAST_VOTE):
            self._owner.announce()

    def _require_allowed(self) -> None:
        if not self.can_operate:
            raise ServiceError(
                Code.ACCESS,
                "the options in section quorum do not allow a quorum device: it is incompatible with two_node, "
                "last_man_standing, allow_downscale and auto_tie_breaker",
            )

    def _require_registered(self) -> None:
        if not self.registered:
            raise ServiceError(Code.NOT_EXIST, "no quorum device is registered on this node")

    def _require_name(self, name: bytes) -> None:
        if name != self.name:
            raise ServiceError(
                Code.INVALID_PARAM, "the name in the request does not match the registered quorum device"
            )

    @staticmethod
    def _check_name(name: bytes) -> None:
        try:
            check_device_name(name)
        except ValueError as bad:
            raise ServiceError(Code.INVALID_PARAM, str(bad)) from None
        if not name:
            raise ServiceError(Code.INVALID_PARAM, "a quorum device needs a name")

    def _multicast(self, message: bytes) -> None:
        if not self._host.multicast(message):
            raise ServiceError(
                Code.NO_RESOURCES, "cannot send the quorum device request: the send queue is full; try again"
            )
