"""The result type of the replicated configuration service, and the interface that it needs from its node."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Protocol, TypeAlias

from totemd.config.model import Configuration
from totemd.ids import NodeId
from totemd.managed.change import Change
from totemd.totem.causes import Cause


@dataclass(frozen=True, slots=True)
class Outcome:
    """The result of a request to change or check the replicated configuration.

    `reasons` maps node ids to errors: why a node rejected the change, or why it could not yet store an accepted change.
    `why` describes a failure that is not specific to one node, such as a timeout.
    """

    accepted: bool
    version: int = 0
    """The committed version, if the change was accepted."""
    reasons: Mapping[NodeId, str] = field(default_factory=dict)
    why: str = ""
    undecided: bool = False
    """Whether it is still unknown if the requested configuration change will be committed.

    The configuration history will show the result.
    """
    quorate: bool = True
    """False if the request was rejected for lack of quorum."""
    again: bool = False
    """Whether the failure is transient, so that the caller should retry shortly."""


OutcomeDone: TypeAlias = Callable[[Outcome], None]


class Environment(Protocol):
    """The operations that the replicated configuration service needs from its node. No method calls back into the
    service before it returns."""

    def check(self, ident: bytes, text: str) -> None:
        """Start parsing `text` as this node's corosync.conf, asynchronously.

        The node reports the result by calling `configuration_checked` with the request id `ident`.
        """

    def store(self, name: str, data: bytes, ident: bytes) -> None:
        """Start writing `data` to the state file `name`, after all earlier writes.

        The node reports completion by calling `change_stored` with the write's id, `ident`.
        """

    def write(self, text: str, key_ring: bytes | None) -> None:
        """Write `text` to corosync.conf, and the cluster keys in `key_ring`, if given, to the key file."""

    def objections(self, configuration: Configuration) -> tuple[str, ...]:
        """Return the reasons why a running node could not switch to this configuration."""

    def activate(self, configuration: Configuration) -> str | None:
        """Apply `configuration` to the running daemon. Return None on success, or the reason why it needs a restart."""

    def configuration(self) -> Configuration:
        """Return the active configuration."""

    def form_ring(self, cause: Cause) -> None:
        """Force a new ring to form."""

    def taken_out(self) -> None:
        """Give up quorum at once, because this node has been removed from the cluster."""

    def quorate(self) -> bool:
        """Return whether this node's partition has quorum."""

    def obstacle(self) -> str:
        """Return why this partition must not commit configuration changes now, or "" if it may.

        Committing requires quorum without counting the votes of a quorum device.
        """

    def unix_time(self) -> int:
        """Return the wall-clock time in seconds, for display only."""

    def open_box(self, change: Change) -> bytes | None:
        """Decrypt the new cluster keys that a configuration change carries for this node.

        Return None if it carries none. Raise BadPacket if decryption fails.
        """

    def has_keys(self, key_ring: bytes) -> bool:
        """Return True if this node already encrypts with the active key of `key_ring`, or if encryption is off."""

    def accept_keys(self, key_ring: bytes) -> None:
        """Accept packets encrypted with the new key in `key_ring`, in addition to those encrypted with the current
        keys."""

    def switch_keys(self, key_ring: bytes) -> None:
        """Start encrypting with the new cluster key in `key_ring`. Packets under old keys stay valid for a while."""
