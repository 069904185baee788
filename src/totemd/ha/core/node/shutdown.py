"""Decides when a runner gives up all its services, and how long its node then keeps its vote (OWN-18 to OWN-21)."""

from collections.abc import Callable, Collection, Mapping
from enum import Enum, auto
from typing import Final

from totemd.ha.core.ports import Purpose, Stop
from totemd.ha.core.timer import Stopwatch, Timer
from totemd.ids import NodeId
from totemd.ownership.marks import NO_MARK, Mark
from totemd.ownership.rules import LeaseState

STAY_S: Final = 900.0
"""The longest wait for other nodes' services. systemd forces a poweroff after 30 minutes."""
ANSWER_S: Final = 10.0
"""The longest wait for a mark, or for the return of quorum."""
RELEASE_S: Final = 5.0
"""How long a runner tries to record that its services have stopped."""
TOGETHER_S: Final = 2.0
"""Nodes that begin or abandon a shutdown within this time count as doing so together."""
LINGER_S: Final = 25.0
"""How long a host that powers off waits for others to follow, as on a UPS, before it leaves a disk or guest to them."""
HURRY_S: Final = 1.0
"""After this long without quorum, services stop without waiting for anything: their deadline is running."""

_LOSING_QUORUM: Final = Stop(Purpose.SHUTDOWN, "the nodes that are shutting down take quorum with them")


class Phase(Enum):
    SERVING = auto()
    ANNOUNCING = auto()
    """Nothing starts. Nothing stops yet either, since a node that has not heard would take it over."""
    STOPPING = auto()
    RESUMING = auto()
    """The shutdown is off. Nothing starts yet, or the first node to hear would take all services."""


class _Outlook:
    """What follows from the members' marks in one reply of the daemon. `runners` are the nodes that can answer."""

    def __init__(self, lease: LeaseState, label: Callable[[NodeId], str], runners: Collection[NodeId] = ()) -> None:
        self._marks = dict(zip(lease.members, lease.marks or (), strict=False))
        self.going = self.having(Mark.GOING)
        is_short = lease.loses_quorum and not self.having(Mark.WITNESS_HELD) - self.going
        claimants = self.having(Mark.WITNESS_READY) - self.going if is_short else frozenset()
        self.end = _LOSING_QUORUM if is_short and not claimants else None
        """Why all nodes stop their services."""
        if ordering := self.having(Mark.STOP_ALL):
            self.end = Stop(Purpose.SHUTDOWN, f"`totemctl cluster shutdown` was run on {label(min(ordering))}")
        self.claimants = claimants.intersection(() if self.end else runners)
        """The node that has yet to fetch the witness's vote, in order to go on alone."""
        self.unfinished = frozenset(runners) - self.having(Mark.DONE)
        concerned = self.unfinished if self.end else self.unfinished & self.going
        self.stopping = concerned & self.having(Mark.STOPPING)
        self.silent = concerned - self.stopping

    def having(self, mark: Mark) -> frozenset[NodeId]:
        return frozenset(nodeid for nodeid, marks in self._marks.items() if marks & mark.value)


class Shutdown:
    """One runner's part in shutdowns. Each step calls `begin`, then steps the services, and then calls `finish`."""

    def __init__(self, nodeid: NodeId, label: Callable[[NodeId], str]) -> None:
        self._nodeid, self._label = nodeid, label
        self.phase = Phase.SERVING
        self.may_exit = self.must_power_off = False
        self.is_poweroff = False
        """Whether this host is going off, rather than rebooting. The caller sets this."""
        self.is_ordered = False
        """Whether this runner takes part in a `totemctl cluster shutdown`."""
        self.awaited: frozenset[NodeId] = frozenset()
        """The other nodes for whose services this one keeps its vote."""
        self.keeps_mirroring = False
        """Whether this node stays in case the owner of a disk that it mirrors powers off too."""
        self._exit: Stop | None = None
        self._lease = LeaseState()
        self._latest = self._agreed = _Outlook(self._lease, label)
        """The second is from the last reply in a synchronized, quorate ring."""
        self._is_done = False
        self._stopping_at: dict[NodeId, float] = {}
        """When each node was last seen stopping services, since this one began to go."""
        self._quorate_at: float | None = None
        self.timer = timer = Timer()
        self._in_phase, self._going, self._idle, self._unanswered = (Stopwatch(timer) for _ in range(4))

    def leave(self, stop: Stop) -> None:
        """Prepare for the runner's exit. With the purpose SHUTDOWN, the daemon stops after it."""
        if not self.is_going:
            self._exit = stop

    def polled(self, lease: LeaseState) -> None:
        """Take note of a reply that differs from the previous one."""
        self._lease = lease
        self._latest = seen = _Outlook(lease, self._label, set((lease.present or {}).values()))
        if lease.present is not None:
            self._agreed = seen
        # OWN-21: a host that has booted since the first step of the order stays on.
        ordering, others, itself = map(seen.having, (Mark.STOP_ALL, Mark.OTHERS_OFF, Mark.SELF_OFF))
        self.is_ordered = bool(ordering) and (self.is_ordered or not others | itself)
        self.must_power_off = self.is_ordered and (self._nodeid in itself or bool(others - {self._nodeid}))

    @property
    def is_going(self) -> bool:
        return self._exit is not None and self._exit.purpose is Purpose.SHUTDOWN

    @property
    def going_hosts(self) -> frozenset[NodeId]:
        """The nodes whose daemon stops after their runner, as at a reboot."""
        return self._agreed.going | {self._nodeid} if self.is_going else self._agreed.going

    @property
    def is_ending(self) -> bool:
        """Whether all nodes stop their services."""
        return self._agreed.end is not None

    @property
    def marks(self) -> Mark:
        """What this runner announces."""
        if self.phase in (Phase.SERVING, Phase.RESUMING):
            return NO_MARK
        return (Mark.GOING if self.is_going else NO_MARK) | (Mark.DONE if self._is_done else Mark.STOPPING)

    @property
    def leaving(self) -> Stop | None:
        """Why all services must stop now."""
        if self.phase is not Phase.STOPPING:
            return None
        return self._exit if self.is_going else self._agreed.end or self._exit

    def lingers(self) -> bool:
        """Return whether it is too early to tell if the other hosts stay."""
        all_stop = self._agreed.end and not self._agreed.silent
        return (
            self.is_going
            and self.is_poweroff
            and self._has_had_quorum(HURRY_S)
            and not (all_stop or self._going.reached(LINGER_S))
        )

    def stopping_nodes(self) -> frozenset[NodeId]:
        """Return the nodes whose services stop before those that they start after."""
        if self.phase is not Phase.STOPPING or not self._has_had_quorum(HURRY_S):
            return frozenset()
        is_early = self.is_going and not self._going.reached(TOGETHER_S)
        return (self._agreed.unfinished if is_early else self._agreed.stopping) | {self._nodeid}

    def _is_heard(self) -> bool:
        """Return whether all whom it concerns know of the shutdown.

        Marks are totally ordered. So of two nodes that have each read their own, at least one has seen both.
        """
        announced = (self._latest if self._agreed.end else self._agreed).going
        is_announced = not self.is_going or self._nodeid in announced or self._lease.marks is None
        return is_announced and not self._agreed.silent

    def _enter(self, phase: Phase) -> None:
        self.phase = phase
        self._in_phase.reset()
        self._in_phase.run_if(phase)

    def begin(self, now: float) -> None:
        """Advance the phase."""
        self.timer.begin(now)
        self._going.run_if(self.is_going)
        if self._lease.quorate:
            self._quorate_at = now
        is_due = bool(self._exit or self._agreed.end)
        if is_due != (self.phase in (Phase.ANNOUNCING, Phase.STOPPING)):
            self._enter(Phase.ANNOUNCING if is_due else Phase.RESUMING)
        if self.phase is Phase.RESUMING and self._in_phase.reached(TOGETHER_S):
            self._enter(Phase.SERVING)
        elif self.phase is Phase.ANNOUNCING and (
            self._is_heard() or not self._lease.quorate or self._in_phase.reached(ANSWER_S)
        ):
            self._enter(Phase.STOPPING)

    def finish(self, *, is_busy: bool, owns: bool, mute: Mapping[NodeId, float], mirrors: bool = False) -> None:
        """Decide whether the runner may exit.

        `mute` has the owners that cannot answer, with the time to give them. `mirrors` says that another node's
        service writes to a disk of this one.
        """
        stopping = self._agreed.stopping.union(self._still_expected(mute)) if self.is_going else frozenset()
        is_idle, agreed = self.phase is Phase.STOPPING and not is_busy, self._agreed
        self._idle.run_if(is_idle)
        self._is_done = is_idle and (not owns or self._idle.reached(RELEASE_S))
        votes = self.is_going and self._is_done and self._has_had_quorum() and not self._going.reached(STAY_S)
        self.awaited = stopping - {self._nodeid} if votes else frozenset()
        is_unanswered = votes and (bool(agreed.claimants) or not self._is_heard())
        self._unanswered.run_if(is_unanswered)
        self.keeps_mirroring = mirrors and self.lingers()
        stays = self.awaited or self.keeps_mirroring or (is_unanswered and not self._unanswered.reached(ANSWER_S))
        self.may_exit = self._exit is not None and self._is_done and not stays

    def _still_expected(self, mute: Mapping[NodeId, float]) -> set[NodeId]:
        agreed, seen_at = self._agreed, self._stopping_at
        seen_at.update(dict.fromkeys(agreed.stopping, self.timer.now))
        for nodeid in self._lease.members if agreed.end else agreed.going:
            seen_at.setdefault(nodeid, self.timer.now)
        expected = (mute.keys() & seen_at.keys()) - agreed.having(Mark.DONE)
        return {nodeid for nodeid in expected if not self.timer.elapsed(seen_at[nodeid], mute[nodeid])}

    def _has_had_quorum(self, within_s: float = ANSWER_S) -> bool:
        return self._quorate_at is not None and not self.timer.elapsed(self._quorate_at, within_s)
