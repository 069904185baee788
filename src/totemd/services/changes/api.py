"""Types for the service that replicates corosync.conf: its results, and its interface to the rest of the daemon."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Protocol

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
    """The version number of the new cluster configuration, if the change was accepted."""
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


type OutcomeDone = Callable[[Outcome], None]


class Environment(Protocol):
    """The operations that the replicated configuration service needs from its node. No method calls back into the
    service before it returns."""

    def check(self, ident: bytes, text: str) -> None:
        """Start checking in the background whether `text` is a valid corosync.conf for this node.

        The result is reported by a call to the service's `configuration_checked` method. `ident` identifies the check
        in that call.
        """

    def store(self, name: str, data: bytes, ident: bytes) -> None:
        """Start writing `data` to the state file `name`, after all earlier writes.

        When the data is durable or the write has failed, the node calls `change_stored` with the write's id, `ident`.
        """

    def write(self, text: str, key_ring: bytes | None) -> None:
        """Write `text` to corosync.conf. If the encryption keys `key_ring` are given, write them to the key file."""

    def objections(self, configuration: Configuration) -> tuple[str, ...]:
        """Return the reasons why a running daemon cannot switch to `configuration`; empty if the switch is possible."""

    def activate(self, configuration: Configuration) -> str | None:
        """Apply `configuration` to the running daemon.

        Return None on success. If the daemon must restart to apply the configuration, return the reason.
        """

    def configuration(self) -> Configuration:
        """Return the active configuration."""

    def form_ring(self, cause: Cause) -> None:
        """Force a new ring to form."""

    def taken_out(self) -> None:
        """Handle this node's removal from the cluster by giving up quorum at once."""

    def quorate(self) -> bool:
        """Return whether this node's partition has quorum."""

    def obstacle(self) -> str:
        """Return the reason why this partition must not change corosync.conf now, or "" if changes are allowed.

        A change requires quorum without counting the votes of a quorum device.
        """

    def unix_time(self) -> int:
        """Return the wall-clock time in seconds, for display only."""

    def open_box(self, change: Change) -> bytes | None:
        """Decrypt and return the new cluster keys that are attached to a configuration change; None if there are none.

        A change that rotates the keys carries an encrypted copy of them, called a box, for each node. Raise BadPacket
        if this node's copy cannot be decrypted.
        """

    def has_keys(self, key_ring: bytes) -> bool:
        """Return whether this node already encrypts with the active key of the serialized key set `key_ring`.

        Also return True if encryption is off.
        """

    def accept_keys(self, key_ring: bytes) -> None:
        """Prepare for a key rotation: also accept packets that are encrypted with the new key in the key set
        `key_ring`.
        """

    def switch_keys(self, key_ring: bytes) -> None:
        """Start sending with the new encryption key in the key set `key_ring`. Old keys are still accepted for a
        while.
        """
