"""What the clients of one cluster saw in a round. writers.c explains their lines."""

from dataclasses import dataclass, field
from enum import IntEnum

from totemd_lab.parity.schedule import Nodes, Outage, Restart, Round, Stall, Step


class Reason(IntEnum):
    """libcpg's reasons for a change of a group."""

    UNDEFINED = 0
    JOIN = 1
    LEAVE = 2
    NODEDOWN = 3
    NODEUP = 4
    PROCDOWN = 5


@dataclass(frozen=True)
class Event:
    time: float


@dataclass(frozen=True)
class Closed(Event):
    pass


@dataclass(frozen=True)
class Failed(Event):
    call: str
    status: int


@dataclass(frozen=True)
class Quorum(Event):
    quorate: bool
    ring: int
    nodes: Nodes


@dataclass(frozen=True)
class Ring(Event):
    ring: int
    nodes: Nodes


@dataclass(frozen=True)
class Group(Event):
    nodes: Nodes
    joined: dict[int, Reason]
    left: dict[int, Reason]


@dataclass(frozen=True)
class Sent(Event):
    number: int


@dataclass(frozen=True)
class Joining(Event):
    pass


@dataclass(frozen=True)
class Leaving(Event):
    pass


@dataclass(frozen=True)
class Write(Event):
    """A delivered message, with the client's state at that moment."""

    sender: int
    number: int
    writer: int
    quorate: bool | None
    """None if quorum changed at about the same time, so that the daemon's order is unknown."""
    ring: Ring | None
    group: Nodes

    @property
    def name(self) -> tuple[int, int]:
        return self.sender, self.number


class Client:
    """The events of one node's client, which grow as its output is fed in."""

    def __init__(self) -> None:
        self.events: list[Event] = []
        self._partial_line = ""
        self._disconnect()

    def _disconnect(self) -> None:
        self._ring: Ring | None = None
        self._group: Nodes = frozenset()
        self._quorate = False
        self._verdicts = {False}
        """Those that may have been in force when the daemon sent the next event of libcpg."""

    def feed(self, text: str) -> None:
        *lines, self._partial_line = (self._partial_line + text).split("\n")
        for line in lines:
            time, *words = line.split()
            if event := self._read(float(time), words):
                self.events.append(event)

    def senders_since(self, time: float) -> Nodes:
        """Return whose writes have arrived with quorum since `time`, and since the latest event of another kind."""
        senders = set()
        for event in reversed(self.events):
            if event.time < time or not isinstance(event, Write | Sent):
                break
            if isinstance(event, Write) and event.quorate:
                senders.add(event.sender)
        return frozenset(senders)

    def _read(self, time: float, words: list[str]) -> Event | None:
        match words:
            case ["write", sender, number, writer]:
                quorate = self._quorate if len(self._verdicts) == 1 else None
                return Write(time, int(sender), int(number), int(writer), quorate, self._ring, self._group)
            case ["sent", number]:
                return Sent(time, int(number))
            case ["quorum", verdict, ring, nodes]:
                self._quorate = verdict == "1"
                self._verdicts.add(self._quorate)
                return Quorum(time, self._quorate, int(ring), _nodes(nodes))
            case ["drained"]:
                self._verdicts = {self._quorate}
                return None
            case ["ring", ring, nodes]:
                self._ring = Ring(time, int(ring), _nodes(nodes))
                return self._ring
            case ["group", nodes, joined, left]:
                self._group = _nodes(nodes)
                return Group(time, self._group, _reasons(joined), _reasons(left))
            case ["joining"]:
                return Joining(time)
            case ["leaving"]:
                return Leaving(time)
            case ["closed"]:
                self._disconnect()
                return Closed(time)
            case ["failed", call, status]:
                return Failed(time, call, int(status))
        raise ValueError(f"unknown line: {words}")


def _nodes(text: str) -> Nodes:
    return frozenset(int(node) for node in text.split(",") if node != "-")


def _reasons(text: str) -> dict[int, Reason]:
    pairs = (pair.split(":") for pair in text.split(",") if pair != "-")
    return {int(node): Reason(int(reason)) for node, reason in pairs}


@dataclass(frozen=True)
class Played:
    """A step as it happened, on the clients' clock."""

    step: Step
    timeout_s: float
    """The token timeout in the files."""
    begun: float
    repaired: float
    """When the links worked again, the daemon was started or resumed, or the reload was done."""
    ended: float
    """When all nodes could write again, or the wait for that was given up."""
    recovered: bool = True


@dataclass
class Record:
    """One cluster's round."""

    plan: Round
    clients: dict[int, Client]
    played: list[Played] = field(default_factory=list)

    def during(self, played: Played, node: int) -> list[Event]:
        """Return a client's events in a step."""
        return [event for event in self.clients[node].events if played.begun <= event.time <= played.ended]

    def bystanders(self, step: Step) -> Nodes:
        """Return the majority that a step leaves connected, if there is one."""
        if isinstance(step, Outage):
            return frozenset(node for side in step.sides if self.plan.is_majority(side) for node in side)
        if isinstance(step, Restart | Stall):
            return self.plan.nodes - {step.node}
        return self.plan.nodes
