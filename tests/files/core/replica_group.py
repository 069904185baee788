"""Step-by-step simulation of replicas with totally ordered messages, disks, stalls, partitions and crashes."""

from collections import deque
from math import inf
from random import Random

from simulator.stores import Disk
from totemd.errors import BadPacket
from totemd.files.core.effects import (
    Answer,
    Committed,
    LogMessage,
    Promise,
    ReadReady,
    SaveConflictCopies,
    Send,
    SendUnicast,
    Store,
)
from totemd.files.core.fragments import split
from totemd.files.core.messages import decode_message, encode_message
from totemd.files.core.operations import Change
from totemd.files.core.replica import Identity, Replica
from totemd.files.core.steps import Put
from totemd.wire.witness import StoreReport

TICK_S = 0.02


class Member:
    """One incarnation of a store."""

    def __init__(self, group, nodeid, life, disk):
        self.group = group
        self.nodeid = nodeid
        self.me = nodeid, life
        self.disk = disk
        self.heard = deque()
        self.outbox = deque()
        self.unwritten = deque()
        self.stands = False
        """Whether the store is stalled: it processes no messages and no timers."""
        self.disk_stands = False
        self.answers = {}
        self.aside = []
        self.events = []
        self.logged = []
        self.ready = {}
        """The error code of each read that has finished waiting, by number."""
        random = Random(f"{nodeid} {life}")
        self.replica = Replica(
            Identity(life.to_bytes(8, "big"), disk.copy, nodeid, f"n{nodeid}"),
            disk.state(),
            store=disk.store,
            promised=disk.promised,
            emit=self.emit,
            randbytes=random.randbytes,
            wall_ns=lambda: round((group.wall_s + group.now) * 1e9),
            now=group.now,
        )
        self.replica.set_listed(group.listed, group.now)
        self.replica.marks.merge(group.saved_marks.get(disk, ()))

    def emit(self, effect):
        if isinstance(effect, Send):
            self.outbox.append(effect)
        elif isinstance(effect, SendUnicast):
            self.group.whisper(self, effect)
        elif isinstance(effect, Store | Promise):
            self.unwritten.append(effect)
        elif isinstance(effect, Answer):
            self.answers[effect.number] = effect.outcome
        elif isinstance(effect, Committed):
            self.events += effect.changes.events
        elif isinstance(effect, ReadReady):
            self.ready[effect.number] = effect.code
        elif isinstance(effect, SaveConflictCopies):
            self.aside += [path for path, _ in effect.files]
        elif isinstance(effect, LogMessage):
            self.logged.append(effect.text)
        elif isinstance(effect, StoreReport):
            self.heard.append(("witness_replied", self.group.answer_report(self.nodeid, effect)))

    def put(self, path, data=b"x", timeout_s=10.0):
        """Submit a client write and return the operation's number."""
        return self.replica.submit(Change((Put(path, data),)), self.group.now, timeout_s)

    def step(self):
        """Process one pending item, if any."""
        now, replica = self.group.now, self.replica
        if self.unwritten and not self.disk_stands:
            effect = self.unwritten.popleft()
            self.disk.write([effect])
            if isinstance(effect, Promise):
                replica.promised(effect.epoch, now)
            else:
                replica.stored(effect.changes.version, now)
        elif self.stands:
            return False
        elif self.outbox:
            effect = self.outbox.popleft()
            if replica.counts(effect):
                self.group.multicast(self, effect.data)
        elif self.heard:
            name, *arguments = self.heard.popleft()
            try:
                getattr(replica, name)(*arguments, now)
            except BadPacket:
                self.group.refused += 1
        elif replica.next_deadline() <= now:
            replica.handle_timer(now)
        else:
            return False
        return True


class Group:
    """Nodes 1 to `count`, all of which the configuration lists."""

    def __init__(self, count=3):
        self.now = 0.0
        self.wall_s = 0
        """The time of day at which `now` is 0."""
        self.listed = range(1, count + 1)
        self.members = {}
        self.order = []
        """The sender and content of each unfragmented multicast, in order."""
        self.saved_marks = {}
        """By disk: the high-water marks of stores that have ended."""
        self.refused = 0
        self.whispers = 0
        self._lives = 0
        self._parts = [set(self.listed)]
        self._disks = {nodeid: Disk(nodeid.to_bytes(16, "big")) for nodeid in self.listed}
        self.start(*self.listed)

    def __getitem__(self, nodeid):
        return self.members[nodeid]

    def start(self, *nodeids, new_disks=False, disk=None):
        """Start stores on these nodes, using their existing disks, new disks, or `disk`."""
        for nodeid in nodeids:
            self._lives += 1
            if new_disks:
                self._disks[nodeid] = Disk((1000 + self._lives).to_bytes(16, "big"))
            self._disks[nodeid] = disk or self._disks[nodeid]
            self.members[nodeid] = Member(self, nodeid, self._lives, self._disks[nodeid])
        self._tell_views()

    def end(self, *nodeids):
        """Crash the stores on these nodes. Unwritten data is lost."""
        for nodeid in nodeids:
            member = self.members.pop(nodeid)
            self.saved_marks[member.disk] = member.replica.marks.items()
        self._tell_views()

    def part(self, *parts):
        """Split or merge the ring into these partitions. A partition with a majority has quorum."""
        before, self._parts = self._parts, [set(part) for part in parts]
        for nodeid, member in self.members.items():
            left = next(part for part in before if nodeid in part) - self._part_of(nodeid)
            if left:
                member.heard.append(("handle_transitional", frozenset(left)))
        self._tell_views()

    def cut(self, *parts):
        """Partition the network like `part`, without notifying the members."""
        self._parts = [set(part) for part in parts]

    def _part_of(self, nodeid):
        return next(part for part in self._parts if nodeid in part)

    def _tell_views(self):
        for nodeid, member in self.members.items():
            part = self._part_of(nodeid)
            there = [other.me for other in self.members.values() if other.nodeid in part]
            member.heard.append(("view", member.me, there))
            member.heard.append(("set_quorate", self._is_quorate(part)))

    def _is_quorate(self, part):
        return 2 * len(part) > len(self.listed)

    def multicast(self, sender, data):
        """Deliver to all members in the sender's partition."""
        if data.startswith(b"\0\0\0\0\0\0\0\1"):
            self.order.append((sender.me, decode_message(data[8:])))
        for nodeid in self._part_of(sender.nodeid) & self.members.keys():
            self.members[nodeid].heard.append(("received", sender.me, data))

    def whisper(self, sender, whisper):
        """Send an unordered unicast within the sender's partition. Every fifth one is dropped."""
        self.whispers += 1
        other = self.members.get(whisper.member[0])
        if self.whispers % 5 and other is not None and other.nodeid in self._part_of(sender.nodeid):
            other.heard.append(("whispered", sender.me, whisper.data))

    def say(self, nodeid, message):
        """Multicast a message from this node's store."""
        for part in split(encode_message(message)):
            self.multicast(self[nodeid], part)

    def said(self, kind):
        """All messages of that kind so far."""
        return [message for _, message in self.order if isinstance(message, kind)]

    def step(self):
        """Step every member once, and return whether any made progress."""
        did = [member.step() for member in list(self.members.values())]
        return any(did)

    def settle(self, seconds=0.0):
        """Advance the clock by `seconds`, running all members until they are idle."""
        until = self.now + seconds
        while True:
            while self.step():
                pass
            if self.now >= until:
                return
            deadlines = (one.replica.next_deadline() for one in self.members.values() if not one.stands)
            self.now = min(until, max(self.now + TICK_S, min(deadlines, default=inf)))

    @property
    def writable(self):
        """The nodes that accept writes."""
        return {nodeid for nodeid, one in self.members.items() if not (one.replica.reason or one.replica.behind)}

    def check_alike(self, *nodeids):
        """Assert that these nodes have identical files and accept writes."""
        assert self.writable >= set(nodeids)
        assert len({self[nodeid].replica.state.digest() for nodeid in nodeids}) == 1
