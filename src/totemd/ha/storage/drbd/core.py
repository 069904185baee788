"""Decides which disk of a DRBD resource has all acknowledged writes (protocol/32-drbd.md). No IO, and no clock.

Every change takes three steps, in this order: read the `Record`, take a `Look` at DRBD, and write the result of
`claim`, `fence`, `refresh` or `accept_loss` by compare-and-set. After a conflict it starts again.
"""

from collections.abc import Iterable
from typing import Final

from totemd.errors import OperatorError
from totemd.ha.core.templates import instance_of
from totemd.record import record

PRIMARY: Final = "Primary"
UP_TO_DATE: Final = "UpToDate"
OUTDATED: Final = "Outdated"
UNKNOWN: Final = "Unknown"
HANDSHAKE_S: Final = 30.0
"""How long DRBD may take to notice a dead connection. With its defaults, it takes 10.5 s."""
_USABLE: Final = (UP_TO_DATE, "Consistent")
ATTACHED: Final = (*_USABLE, OUTDATED, "Inconsistent")


class NotCurrent(OperatorError):
    """This host must not write to the resource."""


@record
class Generation:
    """A volume's UUIDs in the order of `drbdadm get-gi`, without the role's bit. Zero is the empty string."""

    current: str = ""
    bitmap: str = ""
    """Set while the disk is ahead: from when DRBD goes on without the peer's disk, until the resync has ended."""
    history: str = ""
    older: str = ""

    @property
    def base(self) -> tuple[str, str]:
        """What both disks had when they were last equal. Every resync changes it, and nothing else does."""
        return self.bitmap or self.current, self.history


@record
class Volume:
    """One device, in the words of /proc/drbd."""

    connection: str
    role: str
    peer_role: str
    disk: str
    peer_disk: str
    frozen: bool = False
    generation: Generation = Generation()
    has_received: bool = False
    """Whether the peer has sent data since the disk was attached."""
    out_of_sync: bool = False
    """Whether the bitmap has blocks to resync. Two breaks at the end of a resync can make DRBD skip them."""

    @property
    def is_connected(self) -> bool:
        return self.peer_role != UNKNOWN

    @property
    def is_in_sync(self) -> bool:
        return self.disk == self.peer_disk == UP_TO_DATE and not self.out_of_sync

    @property
    def has_skipped_resync(self) -> bool:
        return self.connection == "Connected" and self.disk == self.peer_disk == UP_TO_DATE and self.out_of_sync


@record
class Look:
    """A resource as one host sees it. What it says about the peer may be out of date."""

    host: str
    volumes: tuple[Volume, ...]
    unbroken: bool = False
    """The result of `is_unbroken` for this look."""
    is_safe: bool = True
    """Whether DRBD's settings are those that the rules rely on."""
    time: float = 0.0
    """Only for messages."""

    @property
    def is_primary(self) -> bool:
        return any(one.role == PRIMARY for one in self.volumes)

    @property
    def peer_is_primary(self) -> bool:
        return any(one.peer_role == PRIMARY for one in self.volumes)

    @property
    def is_connected(self) -> bool:
        return all(one.is_connected for one in self.volumes)

    @property
    def is_in_sync(self) -> bool:
        return all(one.is_in_sync for one in self.volumes)

    @property
    def is_frozen(self) -> bool:
        return any(one.frozen for one in self.volumes)


@record
class Record:
    """What the host that was promoted last has recorded in the shared files."""

    host: str
    alone: bool
    """Whether only that host's disk is current."""
    generations: tuple[Generation, ...]
    since: float = 0.0
    """When `host` or `alone` last changed."""


def resources_of(units: Iterable[str]) -> list[str]:
    """Return the DRBD resources that these units promote."""
    return sorted({one.name for one in map(instance_of, units) if one and one.kind == "drbd"})


def is_unbroken(was_unbroken: bool, volumes: tuple[Volume, ...], in_sync_s: float = 0.0) -> bool:
    """Return whether the disks have been UpToDate ever since they were seen to get all writes. A boot resets this.

    UpToDate alone says less: an outdated disk becomes UpToDate by connecting to a peer that has no disk.
    `in_sync_s` is for how long every look has found them in sync.
    """
    # A frozen Primary aborts the handshake with a rebooted peer, which believes in it until its next ping.
    is_mutual = in_sync_s >= HANDSHAKE_S or any(one.has_received for one in volumes)
    return all(
        one.disk == UP_TO_DATE and (was_unbroken or one.role == PRIMARY or (one.is_in_sync and is_mutual))
        for one in volumes
    )


def obstacle(found: Record | None, look: Look) -> str:
    """Return why this host's disk may lack acknowledged writes, now or if the Primary were lost; or "" (DRBD-2)."""
    assert look.volumes
    if found and found.alone and found.host != look.host:
        return f"only the disk of {found.host} is current"
    for one in look.volumes:
        if one.disk not in _USABLE:
            return f"the disk is {one.disk}"
    if look.is_primary and (found or not look.is_frozen):
        return ""
    recorded = dict(enumerate(found.generations if found else ()))
    alone, is_own = bool(found and found.alone), bool(found and found.host == look.host)
    if all(_is_current(one, recorded.get(n), look, alone=alone, is_own=is_own) for n, one in enumerate(look.volumes)):
        return ""
    if look.peer_is_primary:
        return "the disk has yet to be confirmed as current"
    if alone and look.is_in_sync:
        return "the only current disk was replaced or overwritten"
    return "the disk may be outdated, and waits to be compared with its peer"


def _is_current(volume: Volume, recorded: Generation | None, look: Look, *, alone: bool, is_own: bool) -> bool:
    own = volume.generation
    is_compared = volume.is_connected and volume.peer_disk in ATTACHED and not look.peer_is_primary
    if recorded is None:
        return is_compared
    # DRBD also fills a blank disk from an outdated one.
    is_refilled = recorded.bitmap and recorded.current not in (own.current, own.bitmap, own.history, own.older)
    if is_compared and not is_refilled:
        return True
    is_recorded = own.base == recorded.base
    if own.bitmap:
        # An outdated disk becomes ahead by meeting a Primary that has no disk.
        return alone or (is_recorded and is_own) or look.unbroken
    return is_recorded and look.unbroken


def _recorded(found: Record | None, look: Look, *, alone: bool) -> Record:
    since = found.since if found and (found.host, found.alone) == (look.host, alone) else look.time
    return Record(look.host, alone, tuple(one.generation for one in look.volumes), since)


def claim(found: Record | None, look: Look) -> Record:
    """Return what the service's owner must write before it promotes, or raise NotCurrent (DRBD-3)."""
    if reason := "the peer is still Primary" if look.peer_is_primary else obstacle(found, look):
        raise NotCurrent(reason)
    return _recorded(found, look, alone=not look.is_in_sync or (look.is_primary and not look.is_safe))


def fence(found: Record | None, look: Look) -> Record:
    """Return what `fence-peer` must write before it consents, even if unchanged; or raise NotCurrent (DRBD-4)."""
    if look.is_connected:
        raise NotCurrent("the peer has returned")
    new = claim(found, look)
    if not (look.is_primary or (found and found.alone)):
        raise NotCurrent("only the cluster may promote a disk that is cut off from its peer")
    assert new.alone
    return new


def refresh(found: Record | None, look: Look) -> Record | None:
    """Return what `unfence-peer` or the runner should write, if anything (DRBD-5)."""
    new = renew(found, look)
    return None if new == found else new


def renew(found: Record | None, look: Look) -> Record | None:
    """Like `refresh`, but also return an unchanged record (DRBD-8)."""
    is_own = found is None or found.host == look.host
    may_write = look.is_primary or (is_own and (look.is_in_sync or bool(found and found.alone)))
    if look.peer_is_primary or not may_write or obstacle(found, look):
        return None
    return claim(found, look)


def is_mirrored(was_mirrored: bool, volumes: Iterable[Volume]) -> bool:
    """Return whether the peer has every write. After a local disk failure, DRBD says so of an outdated one too."""
    return all(
        one.is_in_sync if one.disk in ATTACHED else was_mirrored and one.peer_disk == UP_TO_DATE for one in volumes
    )


def must_stay_apart(volumes: Iterable[Volume], *, mirrored: bool) -> bool:
    """Return whether to disconnect, because a Primary without a disk would use its peer's old data (DRBD-9)."""
    return not mirrored and any(one.role == PRIMARY and one.disk not in ATTACHED for one in volumes)


def accept_loss(found: Record | None, look: Look) -> Record:
    """Return the record that gives up the peer's disk, or raise NotCurrent. A forced promotion follows (DRBD-7)."""
    if look.peer_is_primary:
        raise NotCurrent("the peer is connected and Primary")
    for one in look.volumes:
        if one.disk not in (*_USABLE, OUTDATED):
            raise NotCurrent(f"the disk is {one.disk}, so it has no usable copy of the data")
    return _recorded(found, look, alone=True)
