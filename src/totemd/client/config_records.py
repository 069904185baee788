"""The client library's data classes for the daemon's replies about the replicated corosync.conf."""

from totemd.client._decoding import decode, decode_list
from totemd.ids import NodeId
from totemd.record import record


@record
class NodeReason:
    """One node's reason for rejecting a configuration change."""

    nodeid: NodeId
    name: str
    reason: str


@record
class ChangeProgress:
    """A pending configuration change. `withdrawn` is true while the change is being aborted."""

    version: int
    kind: str
    who: str
    what: str
    withdrawn: bool
    prepared: tuple[NodeId, ...]
    waiting: tuple[NodeId, ...]
    refused: tuple[NodeReason, ...]
    unable: tuple[NodeReason, ...] = ()
    """The nodes that failed to write this configuration change to disk, each with its reason.

    Such a node cannot vote on configuration changes until the write succeeds.
    """


@record
class ConfigurationVersion:
    """One version of the configuration. `when` is Unix time, by the clock of the node that proposed it."""

    version: int
    kind: str
    who: str
    when: int
    what: str
    text: str | None
    """The configuration text, or None if it is no longer kept."""
    digest: str
    """The digest of the configuration text, as 32 hex digits. Equivalent texts have the same digest."""
    committed_version: int
    """The config_version of the latest corosync.conf that the cluster has agreed on.

    This node may be running an older version: a node that loses quorum after a configuration change can revert to the
    previous version on its own.
    """
    confirmed: bool
    """Whether the cluster has had quorum with its latest configuration, which shows that this configuration works."""
    file: str
    """The path of this node's corosync.conf."""
    edited: bool
    """Whether this node's corosync.conf was edited by hand and differs from the active configuration."""
    problem: str
    pending: ChangeProgress | None


@record
class ChangeOutcome:
    """The result of a proposed configuration change.

    If the change was not `accepted`, `why` has the general reason and `reasons` has the objections of individual nodes.
    """

    accepted: bool
    version: int
    reasons: tuple[NodeReason, ...]
    why: str
    undecided: bool
    """True if the outcome of the configuration change is not known yet. Look it up later with `config_history`."""
    quorate: bool
    """False if the change was rejected because the cluster had no quorum. True does not mean that it was accepted."""
    after_restart: tuple[str, ...] = ()
    """Keys whose new values take effect only when the daemons are restarted."""

    def explained(self) -> str:
        """Return one line that says why the proposed corosync.conf change was rejected."""
        words = [f"{reason.name or f'node {reason.nodeid}'}: {reason.reason}" for reason in self.reasons]
        return "; ".join([self.why, *words] if self.why else words) or "it was refused"


@record
class HistoryEntry:
    """One proposed change of corosync.conf, as listed by `config_history`.

    `outcome` is committed, rejected, aborted, rolled-back, superseded or reverted.
    """

    version: int
    base_version: int
    kind: str
    who: str
    when: int
    what: str
    outcome: str
    reasons: tuple[NodeReason, ...]
    has_text: bool
    why: str = ""
    """The reason why the configuration change failed, if no node gave one. The nodes' objections are in `reasons`."""


def decode_version(value: object) -> ConfigurationVersion:
    return decode(ConfigurationVersion, value)


def decode_outcome(value: object) -> ChangeOutcome:
    return decode(ChangeOutcome, value)


def decode_history(value: object) -> tuple[HistoryEntry, ...]:
    return decode_list(HistoryEntry, value, "entries")
