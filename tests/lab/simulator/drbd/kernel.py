"""A model of DRBD 8.4 in Linux 6.1, with one volume, protocol C, `resource-and-stonith` and `suspend-io`.

It follows drivers/block/drbd, whose functions the docstrings name, and knows nothing of totemd. It has no clock: the
caller decides when a packet arrives, a handler exits or a broken connection is noticed.

Simplifications: metadata is durable at once, a resync copies everything, a change that needs the peer's consent is
atomic, and a disk is attached only by `up`.
"""

from enum import IntEnum
from typing import Any, NamedTuple

from simulator.drbd.generations import SPLIT_BRAIN, Generations

# The names and their order are the kernel's. States that pass by themselves, such as NetworkFailure, are left out.
Disk = IntEnum("Disk", "Diskless Inconsistent Outdated DUnknown Consistent UpToDate")
Link = IntEnum("Link", "StandAlone WFConnection WFReportParams Connected WFBitMapS WFBitMapT SyncSource SyncTarget")


class State(NamedTuple):
    """One host's view of both sides."""

    link: Link = Link.StandAlone
    disk: Disk = Disk.Diskless
    peer_disk: Disk = Disk.DUnknown
    primary: bool = False
    peer_primary: bool = False

    def __str__(self) -> str:
        roles = "/".join("Primary" if role else "Secondary" for role in (self.primary, self.peer_primary))
        return f"{self.link.name} {roles} {self.disk.name}/{self.peer_disk.name}"

    @property
    def connected(self) -> bool:
        return self.link >= Link.Connected

    @property
    def unfenced(self) -> bool:
        return self.primary and not self.connected and self.peer_disk > Disk.Outdated

    @property
    def has_data(self) -> bool:
        return Disk.UpToDate in (self.disk, self.peer_disk)

    def changed(self, **changes: Any) -> State:
        """Return the state with `changes` and what they imply (sanitize_state)."""
        link, disk, peer_disk, primary, peer_primary = self._replace(**changes)
        if link < Link.Connected:
            return State(link, disk, peer_disk if peer_disk in _BEHIND else Disk.DUnknown, primary)
        if link == Link.Connected or Disk.Diskless in (disk, peer_disk):
            link = Link.Connected
            disk, peer_disk = (Disk.UpToDate if each >= Disk.Outdated else each for each in (disk, peer_disk))
        elif link == Link.WFBitMapS:
            disk, peer_disk = Disk.UpToDate, Disk.Consistent if peer_disk >= Disk.Outdated else peer_disk
        elif link == Link.SyncSource:
            disk, peer_disk = Disk.UpToDate, Disk.Inconsistent
        else:
            disk, peer_disk = min(disk, Disk.Outdated if link == Link.WFBitMapT else Disk.Inconsistent), Disk.UpToDate
        return State(link, disk, peer_disk, primary, peer_primary)


_BEHIND = (Disk.Inconsistent, Disk.Outdated)
_OUT_OF_REACH = (Disk.Diskless, Disk.Outdated, Disk.DUnknown)


class Kernel:
    """One host's driver and disk. A set of writes is an integer with one bit for each write."""

    peer: Kernel

    def __init__(self, number: int) -> None:
        self.number = number
        self.log: list[State | str] = []
        """State changes and handler calls that the caller has not yet taken."""
        self.acknowledged = 0
        self.data = 0
        self.out_of_sync = False
        """Whether the bitmap marks blocks that the peer lacks, or that a verify found to differ."""
        self.is_rotten = False
        """Whether a block has changed by itself. A resync copies that block only after a verify."""
        self.differs = False
        """Whether a verify has marked that block."""
        self.generations = Generations(1 << 16)
        self._last_generation = number << 48
        self._stored = State(disk=Disk.UpToDate)
        """The last state with a disk, which stands for the flags in the metadata."""
        self._crashed_primary = False
        self.power_off()

    def power_off(self) -> None:
        """Forget all that is not on the disk."""
        self.state = State()
        self.messages: list[str] = []
        """The lines of `dmesg` about disconnects, verifies and resyncs."""
        self.has_received = False
        self.stalled = False
        """Whether the worker, which sends requests and state changes, waits for the local-io-error handler."""
        self._freezes: frozenset[str] = frozenset()
        """What frozen IO waits for: "fence" or "data"."""
        self.connections = 0
        self.pending = 0
        """The writes that wait for the peer."""
        self.inbox: list[tuple[Any, ...]] = []
        self._generation_due = False
        self._exposed = 0
        """The generation that a diskless primary has shown to its users."""
        self._peer_generations = self.generations

    def up(self, *, attach: bool = True) -> None:
        """Attach the disk (drbd_adm_attach), and wait for the peer."""
        self.has_received = False
        if attach:
            stored = self._stored
            self._crashed_primary |= stored.primary or (stored.peer_primary and stored.peer_disk == Disk.Diskless)
            ahead = stored.peer_disk in _BEHIND
            disk = stored.disk if stored.disk in _BEHIND else Disk.UpToDate if ahead else Disk.Consistent
            self._set(disk=disk, peer_disk=Disk.Outdated if ahead else Disk.DUnknown)
        self._set(link=Link.WFConnection)

    def detach(self) -> None:
        """Drop the disk. Its metadata stays as it was."""
        if self.state.disk != Disk.Diskless:
            self._exposed = self.generations.current
            self._set(disk=Disk.Diskless)
            if not self.stalled:
                self._report()

    def fail_disk(self) -> None:
        """Detach after an IO error. The handler is modelled only on a primary."""
        if self.state.primary and self.state.disk != Disk.Diskless:
            self.stalled = True
            self.log.append("local-io-error")
        self.detach()

    def local_io_error_exited(self) -> None:
        self.stalled = False
        self._report()

    def connect(self) -> None:
        """Open a connection if both sides wait for one. Each side evaluates the other's report by itself."""
        if self.state.link == self.peer.state.link == Link.WFConnection:
            for side in (self, self.peer):
                side._set(link=Link.WFReportParams)
            for side in (self, self.peer):
                side._report()

    def lose_connection(self, link: Link = Link.WFConnection, **changes: Any) -> None:
        """Close the connection (conn_disconnect)."""
        self.inbox.clear()
        if link == Link.StandAlone != self.state.link:
            self.messages.append(f"drbd r0: conn( {self.state.link.name} -> Disconnecting )")
        self._set(link=link, **changes)
        if self.state.unfenced and self.state.disk >= Disk.Consistent:
            self.log.append("fence-peer")
        elif self.state.unfenced:
            self._freeze(self._freezes - {"fence"})
        if not self.frozen:
            self._complete_locally()

    def fail_to_bind(self) -> None:
        """Give up waiting for the peer, because the host lacks its address (prepare_listen_socket)."""
        self.messages.append("drbd r0: bind before listen failed, err = -99")
        self.lose_connection(Link.StandAlone)

    def verify(self) -> None:
        """Compare the disks. Both sides mark a difference, and change no state or UUID (drbd_ov_out_of_sync_found)."""
        assert self.in_step
        if self.is_rotten != self.peer.is_rotten:
            for side in (self, self.peer):
                side.out_of_sync = side.differs = True
                side.messages.append("block drbd0: Online verify found 1 4k block out of sync!")

    @property
    def in_step(self) -> bool:
        """Whether both sides are connected and have read all packets, so that they can agree on a change."""
        return all(side.state.connected and not side.inbox and not side.stalled for side in (self, self.peer))

    def disconnect(self) -> None:
        """Disconnect gracefully, which outdates a primary's peer without a handler (conn_try_disconnect)."""
        if self.state.link < Link.WFReportParams:
            self.lose_connection(Link.StandAlone)
            return
        assert self.in_step
        fences = any(side.state.primary and side.state.disk == Disk.UpToDate for side in (self, self.peer))
        for side, link in ((self, Link.StandAlone), (self.peer, Link.WFConnection)):
            field = "peer_disk" if side.state.primary else "disk"
            outdates = fences and getattr(side.state, field) > Disk.Outdated
            side.lose_connection(link, **({field: Disk.Outdated} if outdates else {}))

    @property
    def needs_consent(self) -> bool:
        """Whether a promotion calls the fence-peer handler first."""
        state = self.state
        return not state.connected and (state.disk, state.peer_disk) in (
            (Disk.Consistent, Disk.DUnknown),
            (Disk.Consistent, Disk.Outdated),
            (Disk.UpToDate, Disk.DUnknown),
        )

    def promote(self) -> bool:
        """Become primary without force, if the state allows it (drbd_set_role). Any handler has run before."""
        state = self.state
        if state.connected:
            if not self.in_step or state.peer_primary or not state.has_data:
                return False
            if state.disk in _BEHIND and state.link != Link.SyncTarget:
                return False
            self.peer._set(peer_primary=True)
            self._set(primary=True)
        elif state.link != Link.WFReportParams and state.disk >= Disk.Consistent and state.peer_disk in _BEHIND:
            self._set(primary=True, disk=Disk.UpToDate)
        else:
            return False
        if (not state.connected or state.peer_disk == Disk.Diskless) and not self.generations.bitmap:
            self._new_generation()
        return True

    def demote(self) -> None:
        assert not self.pending
        self._set(primary=False)
        self._report()

    def fence_peer_exited(self, status: int, connections: int) -> None:
        """Apply the status of a handler that began at that count of connections (conn_try_outdate_peer)."""
        if self.state.link >= Link.WFReportParams or connections != self.connections:
            return
        if status in (3, 4, 7) or (status == 5 and self.state.disk == Disk.UpToDate):
            self._set(peer_disk=Disk.Inconsistent if status == 3 else Disk.Outdated)
            if "fence" in self._freezes:
                self._resume()
        elif status == 6:
            self.outdate()

    def outdate(self) -> None:
        if not self.state.primary and self.state.disk > Disk.Outdated:
            self._set(disk=Disk.Outdated)

    def _resume(self) -> None:
        """Thaw IO without the peer."""
        if self._generation_due:
            self._new_generation()
        self._freeze(self._freezes - {"fence"})
        self._complete_locally()

    def write(self, write: int) -> None:
        """Submit a write, unless IO is frozen or fails."""
        state = self.state
        if not state.primary or self.frozen or self.stalled or not state.has_data:
            return
        if state.disk != Disk.Diskless:
            self.data |= write
        if state.peer_disk == Disk.UpToDate or state.link == Link.SyncSource:
            self.pending |= write
            self._send("write", write)
        else:
            self.acknowledged |= write
            self.out_of_sync = True

    def finish_resync(self) -> None:
        """End the resync on the target. The source ends it when it hears of that (drbd_resync_finished)."""
        if self.state.link == Link.SyncTarget and self.in_step:
            self.has_received |= self.data != self.peer.data
            self.data = self.peer.data
            if self.differs:
                self.is_rotten = self.peer.is_rotten
            self.differs = self.peer.differs = False
            self.out_of_sync = self.peer.out_of_sync = False
            self.generations = self._peer_generations.with_bitmap(self.generations.current).with_bitmap(0)
            self._set(link=Link.Connected, disk=Disk.UpToDate)
            self._report()
            self.log.append("after-resync-target")

    def receive(self) -> None:
        """Process the next packet from the peer."""
        link = self.state.link
        match self.inbox.pop(0):
            case "report", state, generations, crashed:
                self._receive_report(state, generations, crashed)
            case "generation", generation:
                self._exposed = generation
            case "write", writes if self.state.disk == Disk.Diskless:
                self._send("written", writes, 0)
            case "write", writes:
                self.has_received |= writes != 0
                self.data |= writes
                self._send("written", writes, writes)
            case "written", writes, stored if not self.frozen:
                self.out_of_sync |= writes != stored
                self.acknowledged |= self.pending & writes & (stored | self.data)
                self.pending &= ~writes
            case ("bitmap",) if link == Link.WFBitMapT:
                self._send("bitmap")
            case ("bitmap",) if link == Link.WFBitMapS:
                self._set(link=Link.SyncSource)
                self.generations = self.generations.with_bitmap((self.generations.bitmap or self._unique()) + 1)
                self._send("sync", self.generations.bitmap)
            case "sync", generation if link == Link.WFBitMapT:
                self.generations = self.generations._replace(current=generation, bitmap=0)
                self._set(link=Link.SyncTarget)

    def _receive_report(self, theirs: State, generations: Generations, crashed: bool) -> None:
        """receive_state"""
        if not self.state.connected:
            self._handshake(theirs, generations, crashed)
        elif (self.state.link, theirs.link, theirs.disk) == (Link.SyncSource, Link.Connected, Disk.UpToDate):
            self.generations = self.generations.with_bitmap(0)
            self._set(link=Link.Connected, peer_disk=Disk.UpToDate)
            self.log.append("unfence-peer")
        else:
            self._set(peer_disk=theirs.disk, peer_primary=theirs.primary)

    def _handshake(self, theirs: State, generations: Generations, crashed: bool) -> None:
        state = self.state
        direction = 0 if Disk.Diskless in (state.disk, theirs.disk) else self._direction(theirs, generations, crashed)
        link = {1: Link.WFBitMapS, -1: Link.WFBitMapT}.get(direction, Link.Connected)
        other_data = state.disk == Disk.Diskless != theirs.disk and self._exposed != generations.current
        if direction == SPLIT_BRAIN:
            self.log.append("split-brain")
            self.lose_connection(Link.StandAlone)
        elif (direction > 0 and state.disk == Disk.Inconsistent) or (
            state.primary and (theirs.primary or other_data or (direction < 0 and state.disk >= Disk.Consistent))
        ):
            self.lose_connection(Link.StandAlone)
        elif self._generation_due and theirs.disk == Disk.Consistent and not direction:
            # The peer has rebooted. The frozen writes are acknowledged, although no handler has agreed.
            self._complete_locally()
            self._new_generation()
            self.lose_connection()
        else:
            self.connections += 1
            self._exposed = generations.current
            self._set(link=link, peer_disk=theirs.disk, peer_primary=theirs.primary)
            if direction > 0:
                self._send("bitmap")

    def _direction(self, theirs: State, generations: Generations, crashed: bool) -> int:
        """Return 1 to be the source of a resync, -1 to be its target, 0 or SPLIT_BRAIN (drbd_sync_handshake)."""
        own = self.generations
        self.generations, self._peer_generations = own.corrected(generations), generations.corrected(own)
        direction = own.compare(generations)
        if not direction and (self._crashed_primary or crashed):
            rank = (self.state.primary, self._crashed_primary, self.number)
            direction = 1 if rank > (theirs.primary, crashed, self.peer.number) else -1
        return (theirs.disk == Disk.Inconsistent) - (self.state.disk == Disk.Inconsistent) or direction

    def _set(self, **changes: Any) -> None:
        """Change the state, with the consequences of _drbd_set_state and after_state_ch."""
        old, new = self.state, self.state.changed(**changes)
        if new == old:
            return
        self.state = new
        self.log.append(new)
        if new.link >= Link.SyncSource > old.link:
            self.messages.append(f"block drbd0: Began resync as {new.link.name}")
        if new.disk != Disk.Diskless:
            self._stored = new
            if new.unfenced and not old.unfenced:
                self._freeze(self._freezes | {"fence"})
        if new.primary and old.has_data and not new.has_data:
            self._freeze(self._freezes | {"data"})
        if new.disk == new.peer_disk == Disk.UpToDate:
            self._crashed_primary = False
        if self.frozen and new.connected and not old.connected:
            self._generation_due = False
            self._freeze(frozenset())
            self._send("write", self.pending)
        lost = old.peer_disk not in (new.peer_disk, Disk.Diskless, Disk.Outdated) and new.peer_disk in _OUT_OF_REACH
        lost |= new.peer_disk == Disk.Diskless and new.peer_primary and not old.peer_primary
        if lost and (new.primary or new.peer_primary) and new.disk == Disk.UpToDate and not self.generations.bitmap:
            self._generation_due = True
            if not self.frozen:
                self._new_generation()

    @property
    def frozen(self) -> bool:
        return bool(self._freezes)

    def _freeze(self, reasons: frozenset[str]) -> None:
        if bool(reasons) != self.frozen:
            self.log.append("frozen" if reasons else "thawed")
        self._freezes = reasons

    def _complete_locally(self) -> None:
        self.out_of_sync |= self.pending != 0
        self.acknowledged |= self.pending & self.data
        self.pending = 0

    def _new_generation(self) -> None:
        self._generation_due = False
        if self.state.disk != Disk.Diskless:
            self.generations = self.generations._replace(current=self._unique(), bitmap=self.generations.current)
            self.log.append("new generation")
            self._send("generation", self.generations.current)

    def _unique(self) -> int:
        self._last_generation += 1 << 16
        return self._last_generation

    def _report(self) -> None:
        self._send("report", self.state, self.generations, self._crashed_primary)

    def _send(self, *packet: object) -> None:
        if min(self.state.link, self.peer.state.link) >= Link.WFReportParams:
            self.peer.inbox.append(packet)


def pair() -> tuple[Kernel, Kernel]:
    """Return two connected secondaries with equal disks."""
    first, second = Kernel(1), Kernel(2)
    first.peer, second.peer = second, first
    first.up()
    second.up()
    first.connect()
    for side in (first, second):
        side.receive()
        side.log.clear()
    return first, second
