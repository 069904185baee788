"""Decides which disk of a DRBD resource has all acknowledged writes (protocol/32-drbd.md). No IO, and no clock.

Every change takes three steps, in this order: read the `Record`, take a `Look` at DRBD, and write the result of
`claim`, `fence`, `refresh` or `accept_loss` by compare-and-set. After a conflict it starts again.
"""

from collections.abc import Iterable
from enum import StrEnum
from typing import Final

from totemd.errors import OperatorError
from totemd.ha.core.model.templates import instance_of
from totemd.record import record

HANDSHAKE_S: Final = 30.0
"""How long DRBD may take to notice a dead connection. With its defaults, it takes 10.5 s."""


class Role(StrEnum):
    PRIMARY = "Primary"
    """The device can be written to."""
    SECONDARY = "Secondary"
    UNKNOWN = "Unknown"
    """The role of a peer that is not connected."""


class Disk(StrEnum):
    """The states of a disk that the rules name. Any other, such as Failed or Attaching, counts as DISKLESS."""

    UP_TO_DATE = "UpToDate"
    """DRBD knows of no newer data. A Secondary that is cut off stays like this."""
    CONSISTENT = "Consistent"
    """The data is usable, but DRBD has yet to learn whether the peer's is newer."""
    OUTDATED = "Outdated"
    """The data is usable, but the peer's may be newer."""
    INCONSISTENT = "Inconsistent"
    """The disk is blank, or partly resynchronized."""
    DISKLESS = "Diskless"
    UNKNOWN = "DUnknown"
    """The disk of a peer that is not connected, and that is not known to be behind."""


class Connection(StrEnum):
    """The states of a connection that the rules name. In the others, DRBD connects, resynchronizes or verifies."""

    STANDALONE = "StandAlone"
    """DRBD does not try to connect."""
    DISCONNECTING = "Disconnecting"
    """It is about to be STANDALONE."""
    CONNECTED = "Connected"
    """The link works, and no resync is under way."""


_PROMOTABLE: Final = (Disk.UP_TO_DATE, Disk.CONSISTENT)
_PROMOTABLE_BY_FORCE: Final = (*_PROMOTABLE, Disk.OUTDATED)
ATTACHED: Final = (*_PROMOTABLE_BY_FORCE, Disk.INCONSISTENT)


class NotCurrent(OperatorError):
    """This host must not write to the resource."""


@record
class Generation:
    """A volume's UUIDs in the order of `drbdadm get-gi`, without the role's bit. Zero is the empty string."""

    current: str = ""
    """Names the data that the disk has now."""
    bitmap: str = ""
    """Set while the disk is ahead: from when DRBD goes on without the peer's disk, until the resync has ended."""
    history: str = ""
    """The UUID that was retired last."""
    older: str = ""
    """The one before that."""

    @property
    def is_ahead(self) -> bool:
        return bool(self.bitmap)

    @property
    def base(self) -> tuple[str, str]:
        """What both disks had when they were last equal. Every resync changes it, and nothing else does."""
        return self.bitmap or self.current, self.history

    def descends_from(self, earlier: Generation) -> bool:
        return earlier.current in (self.current, self.bitmap, self.history, self.older)


@record
class Volume:
    """One device, in the words of /proc/drbd. The states are strings, since the kernel has more than the enums."""

    connection: str
    """See `Connection`."""
    role: str
    """See `Role`."""
    peer_role: str
    disk: str
    """See `Disk`."""
    peer_disk: str
    frozen: bool = False
    """Whether DRBD has suspended IO, because it awaits the consent of `fence-peer`, or reaches no data."""
    generation: Generation = Generation()
    """Empty without a disk, and outside a `Look`."""
    has_received: bool = False
    """Whether the peer has sent data since the disk was attached."""
    out_of_sync: bool = False
    """Whether the bitmap has blocks to resync."""

    @property
    def is_primary(self) -> bool:
        return self.role == Role.PRIMARY

    @property
    def peer_is_primary(self) -> bool:
        return self.peer_role == Role.PRIMARY

    @property
    def is_connected(self) -> bool:
        return self.peer_role != Role.UNKNOWN

    @property
    def has_disk(self) -> bool:
        return self.disk in ATTACHED

    @property
    def are_both_up_to_date(self) -> bool:
        return self.disk == Disk.UP_TO_DATE and self.peer_disk == Disk.UP_TO_DATE

    @property
    def is_in_sync(self) -> bool:
        return self.are_both_up_to_date and not self.out_of_sync

    @property
    def differs(self) -> bool:
        """Whether DRBD leaves marked blocks alone: after a verify, or if two breaks have made it skip a resync."""
        return self.out_of_sync and self.are_both_up_to_date


@record
class Look:
    """A resource as one host sees it. What it says about the peer may be out of date."""

    host: str
    """That host's name, as DRBD knows it."""
    volumes: tuple[Volume, ...]
    """At least one, in the same order on both hosts."""
    unbroken: bool = False
    """The result of `is_unbroken` for this look."""
    is_safe: bool = True
    """Whether DRBD's settings are those that the rules rely on."""
    time: float = 0.0
    """The Unix time. Only for messages."""
    mirrored: bool = False
    """The result of `is_mirrored` for this look."""

    @property
    def is_primary(self) -> bool:
        return any(volume.is_primary for volume in self.volumes)

    @property
    def peer_is_primary(self) -> bool:
        return any(volume.peer_is_primary for volume in self.volumes)

    @property
    def is_connected(self) -> bool:
        return all(volume.is_connected for volume in self.volumes)

    @property
    def is_in_sync(self) -> bool:
        return all(volume.is_in_sync for volume in self.volumes)

    @property
    def differs(self) -> bool:
        return any(volume.differs for volume in self.volumes)

    @property
    def is_frozen(self) -> bool:
        return any(volume.frozen for volume in self.volumes)


@record
class Record:
    """What the host that was promoted last has recorded in the shared files."""

    host: str
    """That host's name."""
    alone: bool
    """Whether only that host's disk is current."""
    generations: tuple[Generation, ...]
    """The UUIDs that each of its volumes had then."""
    since: float = 0.0
    """When `host` or `alone` last changed."""


RESTORED: Final = Record("an unknown host", alone=True, generations=())
"""What the restore of a cluster records. It bars both disks (DRBD-12)."""


def resources_of(units: Iterable[str]) -> list[str]:
    """Return the DRBD resources that these units promote."""
    instances = map(instance_of, units)
    return sorted({instance.name for instance in instances if instance and instance.kind == "drbd"})


# Which disk is current (DRBD-2)


def is_unbroken(was_unbroken: bool, volumes: tuple[Volume, ...], in_sync_s: float = 0.0) -> bool:
    """Return whether the disks have been UpToDate ever since they were seen to get all writes. A boot resets this.

    UpToDate alone says less: an outdated disk becomes UpToDate by connecting to a peer that has no disk.
    `in_sync_s` is for how long every look has found both UpToDate.
    """
    assert volumes
    if any(volume.disk != Disk.UP_TO_DATE for volume in volumes):
        return False
    if was_unbroken:
        return True
    # A frozen Primary aborts the handshake with a rebooted peer, which believes in it until its next ping.
    is_mutual = in_sync_s >= HANDSHAKE_S or any(volume.has_received for volume in volumes)
    return all(volume.is_primary or (volume.is_in_sync and is_mutual) for volume in volumes)


def obstacle(stored: Record | None, look: Look) -> str:
    """Return why this host's disk may lack acknowledged writes, now or if the Primary were lost; or "" (DRBD-2)."""
    assert look.volumes
    if stored == RESTORED:
        return obstacle(None, look) or "the cluster was restored, and no record says that this disk is current"
    if stored and stored.alone and stored.host != look.host:
        return f"only the disk of {stored.host} is current"
    for volume in look.volumes:
        if volume.disk not in _PROMOTABLE:
            return f"the disk is {volume.disk}"
    # Only the record could tell whether the peer was promoted while this host was frozen.
    may_be_superseded = look.is_frozen and stored is None
    if look.is_primary and not may_be_superseded:
        return ""
    if all(_is_current(stored, look, index) for index in range(len(look.volumes))):
        return ""
    if look.peer_is_primary:
        return "the disk has yet to be confirmed as current"
    if is_recorded_alone(stored, look) and look.is_in_sync:
        return "the only current disk was replaced or overwritten"
    return "the disk may be outdated, and waits to be compared with its peer"


def is_recorded_alone(stored: Record | None, look: Look) -> bool:
    """Return whether the record says that only this host's disk is current."""
    return stored is not None and stored.alone and stored.host == look.host


def _has_only_marks(volume: Volume, recorded: Generation) -> bool:
    """Return whether blocks are marked, although DRBD has neither gone on alone nor resynchronized since the record.

    A verify does that. So does a write that the standby's disk rejects, if the Primary stops before it learns why.
    """
    return volume.out_of_sync and not volume.generation.is_ahead and volume.generation.base == recorded.base


def _is_current(stored: Record | None, look: Look, index: int) -> bool:
    """Return whether a volume is known to be current, other than by being Primary."""
    volume = look.volumes[index]
    is_compared = volume.is_connected and volume.peer_disk in ATTACHED and not look.peer_is_primary
    if stored is None or index >= len(stored.generations):
        return is_compared
    is_own_record = stored.host == look.host
    recorded = stored.generations[index]
    # DRBD also fills a blank disk from an outdated one.
    is_refilled = recorded.is_ahead and not volume.generation.descends_from(recorded)
    if _has_only_marks(volume, recorded) and not is_own_record:
        # A comparison of equal UUIDs copies nothing, not even a write that this disk has rejected.
        return look.unbroken
    if is_compared and not is_refilled:
        return True
    is_recorded = volume.generation.base == recorded.base
    if volume.generation.is_ahead:
        # That alone says too little: an outdated disk becomes ahead by meeting a Primary that has no disk.
        return stored.alone or (is_recorded and is_own_record) or look.unbroken
    return is_recorded and look.unbroken


def lagging_host(stored: Record | None, look: Look, peer: str) -> str:
    """Return the host whose disk was left behind, or "" if there is no sign of that. Only for messages."""
    if all(volume.are_both_up_to_date for volume in look.volumes):
        return ""
    if stored and stored.alone:
        return peer if stored.host == look.host else look.host
    if any(volume.disk not in _PROMOTABLE for volume in look.volumes):
        return look.host
    # A Primary that stops just after its peer has left may not have recorded that.
    if any(volume.generation.is_ahead for volume in look.volumes):
        return peer
    return ""


# What to record (DRBD-3 to DRBD-8)


def have_same_writes(stored: Record | None, look: Look) -> bool:
    """Return whether both disks have received every write, although blocks may have decayed since (DRBD-10)."""
    if look.is_in_sync:
        return True
    if stored is None or stored.alone or len(stored.generations) != len(look.volumes):
        return False
    # DRBD changes its UUIDs when it goes on alone, and at each resync. A disk that rejects a write ends `mirrored`.
    return look.mirrored and all(
        volume.are_both_up_to_date and not volume.generation.is_ahead and volume.generation.base == recorded.base
        for volume, recorded in zip(look.volumes, stored.generations, strict=True)
    )


def _new_record(stored: Record | None, look: Look, *, alone: bool) -> Record:
    assert not look.peer_is_primary
    assert alone or have_same_writes(stored, look), "only a disk that is in sync vouches for its peer"
    since = look.time
    if stored and stored.host == look.host and stored.alone == alone:
        since = stored.since
    generations = tuple(volume.generation for volume in look.volumes)
    return Record(look.host, alone, generations, since)


def claim(stored: Record | None, look: Look) -> Record:
    """Return what the service's owner must write before it promotes, or raise NotCurrent (DRBD-3)."""
    if look.peer_is_primary:
        raise NotCurrent("the peer is still Primary")
    if reason := obstacle(stored, look):
        raise NotCurrent(reason)
    # With unsafe settings, the peer could miss a write before any handler records that (DRBD-1).
    writes_unsafely = look.is_primary and not look.is_safe
    return _new_record(stored, look, alone=writes_unsafely or not have_same_writes(stored, look))


def may_promote(volumes: Iterable[Volume]) -> bool:
    """Return whether the disks are still usable, which they may have ceased to be while the claim was written.

    DRBD would promote a host without a disk, and the peer would then call its own data the newest.
    """
    return all(volume.disk in _PROMOTABLE for volume in volumes)


def fence(stored: Record | None, look: Look) -> Record:
    """Return what `fence-peer` must write before it consents, even if unchanged; or raise NotCurrent (DRBD-4)."""
    if look.is_connected:
        raise NotCurrent("the peer has returned")
    new = claim(stored, look)
    # The owner has written `alone` before it promotes. `claim` has refused that record if it is the peer's.
    has_claimed = stored is not None and stored.alone
    is_promoted_by_hand = not look.is_primary and not has_claimed
    if is_promoted_by_hand:
        raise NotCurrent("only the cluster may promote a disk that is cut off from its peer")
    assert new.alone
    return new


def refresh(stored: Record | None, look: Look) -> Record | None:
    """Return what `unfence-peer` or the runner should write, if anything (DRBD-5)."""
    new = renew(stored, look)
    if new == stored:
        return None
    return new


def renew(stored: Record | None, look: Look) -> Record | None:
    """Like `refresh`, but also return an unchanged record (DRBD-8)."""
    if not _maintains_record(stored, look) or obstacle(stored, look):
        return None
    return claim(stored, look)


def _maintains_record(stored: Record | None, look: Look) -> bool:
    """Return whether it is for this host to bring the record up to date."""
    if look.peer_is_primary:
        return False
    if look.is_primary:
        return True
    if stored and stored.host != look.host:
        return False
    if stored and any(map(_has_only_marks, look.volumes, stored.generations, strict=False)):
        return True
    # A Secondary writes no data, so losing its peer does not make it the only current one.
    return have_same_writes(stored, look) or is_recorded_alone(stored, look)


def accept_loss(stored: Record | None, look: Look) -> Record:
    """Return the record that gives up the peer's disk, or raise NotCurrent. A forced promotion follows (DRBD-7)."""
    assert look.volumes
    if look.peer_is_primary:
        raise NotCurrent("the peer is connected and Primary")
    for volume in look.volumes:
        if volume.disk not in _PROMOTABLE_BY_FORCE:
            raise NotCurrent(f"the disk is {volume.disk}, so it has no usable copy of the data")
    return _new_record(stored, look, alone=True)


# A Primary that loses its disk (DRBD-9)


def is_mirrored(was_mirrored: bool, volumes: Iterable[Volume]) -> bool:
    """Return whether the peer has every write."""
    return all(_is_mirrored(was_mirrored, volume) for volume in volumes)


def _is_mirrored(was_mirrored: bool, volume: Volume) -> bool:
    if volume.has_disk:
        return volume.is_in_sync or (was_mirrored and volume.differs)
    # After a local disk failure, DRBD calls an outdated peer UpToDate too.
    return was_mirrored and volume.peer_disk == Disk.UP_TO_DATE


def must_stay_apart(volumes: Iterable[Volume], *, mirrored: bool) -> bool:
    """Return whether to disconnect, because a Primary without a disk would use its peer's old data (DRBD-9)."""
    is_diskless_primary = any(volume.is_primary and not volume.has_disk for volume in volumes)
    return is_diskless_primary and not mirrored
