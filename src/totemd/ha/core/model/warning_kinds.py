"""The kinds of condition that more than one module knows. Any other kind is defined beside its source."""

from typing import Final

UNFENCED: Final = "unfenced"
"""The kind of warning about a unit that prevents an automatic takeover, for lack of proof that it has stopped."""
# The kinds of warning about an active unit that does not run, what a unit needs to start, and an address in use.
FROZEN_UNIT: Final = "frozen"
MISSING: Final = "missing"
ADDRESS_CONFLICT: Final = "address-conflict"
# The kinds of warning about the way from clients to a service.
UNREACHABLE: Final = "unreachable"
NO_ANSWER: Final = "no-answer"
CUT_OFF: Final = "cut-off"
PACKET_SIZE: Final = "packet-size"
NO_GATEWAY: Final = "no-gateway"
PORT_TAKEN: Final = "port-taken"
NO_UPLINK: Final = "no-uplink"
NOT_LISTENING: Final = "not-listening"
UNVERIFIED: Final = "unverified"
# The kinds of warning about a running service that does not do all of its work.
JOB_FAILED: Final = "job-failed"
DEAD_FILES: Final = "dead-files"
LOW_SPACE: Final = "low-space"
ONE_RUN: Final = "/"
"""In the subject of a warning about an interrupted run, this stands between the job and the time."""
# The kinds of warning about a guest: it fails its trial, does not execute, writes to a live snapshot, or cannot leave.
UNSTARTABLE: Final = "unstartable"
PAUSED_GUEST: Final = "paused"
DIVERTED: Final = "diverted"
MOVE_REFUSED: Final = "move-refused"
UNLOADABLE_STATE: Final = "unloadable-state"
"""The kind of warning about a node that has failed to load the memory of a guest that is still down."""
EMULATED: Final = "emulated"
"""The kind of warning about a guest that asks for KVM, and runs or would run without it."""
REPLACED_IMAGE: Final = "replaced-image"
"""A path no longer leads to the file that a guest has open."""
OTHER_IMAGE: Final = "other-image"
"""Another node has a file of its own in place of an image of a guest without a StateDirectory."""
# The kinds of warning about what a guest has in common with another one.
SHARED_DISK: Final = "shared-disk"
DUPLICATE_MAC: Final = "duplicate-mac"
# The kinds of warning about a guest's next move: it would not be live, or would be worse than what was acknowledged.
NOT_LIVE: Final = "not-live"
COLD_MOVE: Final = "cold-move"
# The kinds of warning about a replicated disk: it is not redundant, must not be used, or its writes wait.
REPLICATION: Final = "replication"
OUTDATED_DISK: Final = "outdated-disk"
FROZEN_DISK: Final = "frozen-disk"
DIFFERING_DISKS: Final = "differences"
OVERWRITTEN_DISK: Final = "overwritten"
MISJUDGED_DISK: Final = "misjudged-disk"
DRBD_SETTINGS: Final = "drbd-settings"
# The kinds of warning about IO that stands still: the service's own, or that of a DRBD standby.
STALLED_DISK: Final = "stalled-disk"
STALLED_STANDBY: Final = "stalled-standby"
# The kinds of warning about a copy that was stopped, and about a node that cannot tell whether it has one.
STRAY_COPY: Final = "stray"
UNOBSERVED: Final = "unobserved"
LATE_STOP: Final = "late-stop"
"""The warning that an old owner has missed its deadline."""
# The kinds of warning about a unit that the host needs, and an address that is not free, in an unchecked definition.
VITAL: Final = "vital"
ADDRESS_TAKEN: Final = "address-taken"
NO_GUARD: Final = "no-guard"
"""A node may start a new unit or payload at its boot. A node that cannot write a guard reports this as a bar."""
INTERNAL_ERROR: Final = "internal-error"
"""The warning that the runner has met an unexpected exception about the service."""
UNWATCHED: Final = "unwatched"
"""A source's result has expired."""
# The kinds that concern a service as a whole, and so are no warnings.
UNFIT: Final = "unfit"
"""A part objects to a start, or a report does not say what does."""
LEAVING: Final = "leaving"
NOT_EXAMINED: Final = "not-examined"
KEPT_UNIT: Final = "kept-unit"
"""A unit of the service has yet to stop here as a part of another one."""
OBJECTION: Final = "objection"
"""A node objects to an unchecked definition, or has yet to look at it."""
PENDING_EDIT: Final = "pending-edit"
"""A guest runs with another definition than its next boot would use."""
FOLLOWED_CHECK: Final = "followed-check"
NO_CARRIER: Final = "no-carrier"
"""The interface of one of the owner's addresses has lost its carrier."""


def kind_of(warning: str) -> str:
    """Return the kind in a warning's id. Only acknowledgements and each `Caveat` have a bare id."""
    return warning.partition(":")[0]


def is_about_run(warning: str) -> bool:
    """Return whether a warning names an interrupted run of a job."""
    return kind_of(warning) == JOB_FAILED and ONE_RUN in warning


def is_momentary(warning: str) -> bool:
    """Return whether a warning concerns one incident, so that its acknowledgement is a command and not a setting."""
    kinds = UNOBSERVED, STRAY_COPY, LATE_STOP, DIFFERING_DISKS, OVERWRITTEN_DISK, ADDRESS_TAKEN, NO_GUARD
    return kind_of(warning) in kinds or is_about_run(warning)
