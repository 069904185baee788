"""What corosync promises the programs of its libraries, as rules about a record.

Two runs of one schedule never give the same events, so the rules describe all that corosync could show. They are
applied to corosync's record too: a rule that it breaks is wrong.

The lease may end quorum earlier. That excuses "not quorate" on a node that has lost its majority for about a token
timeout, or that stops, and the earlier change of membership that follows. It excuses no write between the two, no late
return of quorum, and nothing on the majority's side.
"""

from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from itertools import combinations, pairwise, zip_longest

from totemd_lab.parity.records import (
    Closed,
    Event,
    Failed,
    Group,
    Joining,
    Leaving,
    Played,
    Quorum,
    Reason,
    Record,
    Ring,
    Sent,
    Write,
)
from totemd_lab.parity.schedule import Nodes, Outage, Restart, Stall, exclusion_s

RETURN_S = 20.0
"""A node whose links work is back within this time, even from quarantine."""
LONGER_S = 8.0
"""How much longer than with corosync a node may be unable to write, unless it has failed before.

The test of a returning node's links takes about a second, and several on a host that is short of CPU time.
"""
GAP_S = 1.0
"""A node that completes no write for this long is absent."""
BRIEF = 0.85
"""An outage is certainly shorter than the token timeout if it is measured as less than this share of it."""
CONNECTION_LOST = (2, 9)
"""CS_ERR_LIBRARY and CS_ERR_BAD_HANDLE."""
JOINED_BEFORE = ("cpg_join", 14)
"""CS_ERR_EXIST."""

Breach = tuple[int, float, str]
"""A node, a time, and what happened."""


@dataclass(frozen=True)
class Finding:
    """The first breach of a rule in a step."""

    rule: str
    step: int
    """The index of the latest step that had begun, or -1."""
    node: int
    time: float
    text: str


def _listed(nodes: Nodes) -> str:
    return ",".join(map(str, sorted(nodes)))


def _events(record: Record) -> Iterator[tuple[int, Event]]:
    for node, client in record.clients.items():
        for event in client.events:
            yield node, event


def _connections(record: Record) -> Iterator[tuple[int, list[Event]]]:
    """Yield the events of each connection."""
    for node, client in record.clients.items():
        events: list[Event] = []
        for event in client.events:
            events.append(event)
            if isinstance(event, Closed):
                yield node, events
                events = []
        yield node, events


def writes_agree_with_quorum(record: Record) -> Iterator[Breach]:
    """A write arrives with quorum in a ring that has a majority, and without it in any other."""
    for node, event in _events(record):
        if not isinstance(event, Write) or event.ring is None or event.quorate is None:
            continue
        if event.quorate != record.plan.is_majority(event.ring.nodes):
            verdict = "with" if event.quorate else "without"
            yield node, event.time, f"write {event.name} came {verdict} quorum, in ring {_listed(event.ring.nodes)}"


def quorum_agrees_with_rings(record: Record) -> Iterator[Breach]:
    """Both libraries report the same rings, in rising order, and only a majority is quorate."""
    for node, events in _connections(record):
        rings = [event for event in events if isinstance(event, Ring)]
        verdicts = [event for event in events if isinstance(event, Quorum)]
        for stream in (rings, verdicts):
            for before, after in pairwise(stream):
                if after.ring < before.ring:
                    yield node, after.time, f"ring {after.ring} came after ring {before.ring}"
        members = {ring.ring: ring.nodes for ring in rings}
        for verdict in verdicts:
            if members.get(verdict.ring, verdict.nodes) != verdict.nodes:
                yield node, verdict.time, f"the libraries report different members of ring {verdict.ring}"
            if verdict.quorate and not record.plan.is_majority(verdict.nodes):
                yield node, verdict.time, f"{_listed(verdict.nodes)} are quorate"


def groups_follow(record: Record) -> Iterator[Breach]:
    """A client's own join is its first event of the group, and each later change names who joined and left.

    Writes come from members, once their ring is reported.
    """
    for node, events in _connections(record):
        members: Nodes = frozenset()
        awaits_ring = False
        for event in events:
            if isinstance(event, Joining):
                members = frozenset()
            elif isinstance(event, Group):
                if node not in members and node not in event.joined:
                    yield node, event.time, f"a change came from before its join: {event}"
                if node in members and event.nodes != members.difference(event.left).union(event.joined):
                    yield node, event.time, f"group {_listed(members)} became {event}"
                if not {*event.joined.values()} <= {Reason.JOIN, Reason.NODEUP}:
                    yield node, event.time, f"unknown reason for a join: {event}"
                if not {*event.left.values()} <= {Reason.LEAVE, Reason.NODEDOWN, Reason.PROCDOWN}:
                    yield node, event.time, f"unknown reason for a departure: {event}"
                members = event.nodes
                awaits_ring |= Reason.NODEDOWN in event.left.values() or Reason.NODEUP in event.joined.values()
            elif isinstance(event, Ring):
                awaits_ring = False
            elif isinstance(event, Write):
                if not {node, event.sender} <= members:
                    yield node, event.time, f"write {event.name} came in group {_listed(members)}"
                if awaits_ring:
                    yield node, event.time, f"write {event.name} came between a change of nodes and its ring"


def own_writes_return(record: Record) -> Iterator[Breach]:
    """A client gets its own writes back in order, and all of them before its own departure, which it has asked for."""
    for node, events in _connections(record):
        awaited: list[int] = []
        is_leaving = False
        for event in events:
            if isinstance(event, Sent):
                awaited.append(event.number)
            elif isinstance(event, Leaving):
                is_leaving = True
            elif isinstance(event, Write) and event.sender == node:
                if awaited[:1] != [event.number]:
                    yield node, event.time, f"its write {event.number} came while it awaited {awaited}"
                awaited = [number for number in awaited if number > event.number]
            elif isinstance(event, Group) and node in event.left:
                if awaited or not is_leaving:
                    yield node, event.time, f"it departed {'before' if is_leaving else 'unasked, with'} {awaited}"
                is_leaving = False


def one_order(record: Record) -> Iterator[Breach]:
    """Clients get a write once, and those that two clients share in the same order."""
    writes = {node: [e for e in client.events if isinstance(e, Write)] for node, client in record.clients.items()}
    places = {node: {write.name: place for place, write in enumerate(own)} for node, own in writes.items()}
    for node, own in writes.items():
        for place, write in enumerate(own):
            if places[node][write.name] != place:
                yield node, write.time, f"write {write.name} came twice"
    for node, other in combinations(writes, 2):
        shared = [write for write in writes[node] if write.name in places[other]]
        for before, after in pairwise(shared):
            if places[other][after.name] < places[other][before.name]:
                yield node, after.time, f"node {other} got {before.name} and {after.name} in the other order"


def virtual_synchrony(record: Record) -> Iterator[Breach]:
    """Members of the group that go from one ring to the next together get the same writes of each other in between.

    With corosync, one of them may lack the last writes of the nodes that are lost.
    """
    first_seen: dict[tuple[int, int, Nodes], list[tuple[int, int]]] = {}
    for node, events in _connections(record):
        old: Ring | None = None
        is_member = is_complete = False
        lost: set[int] = set()
        writes: list[tuple[int, int]] = []
        for event in events:
            if isinstance(event, Write):
                writes.append(event.name)
            elif isinstance(event, Group):
                is_member = node in event.nodes
                is_complete &= is_member
                lost |= {other for other, reason in event.left.items() if reason is Reason.NODEDOWN}
            elif isinstance(event, Ring) and (old is None or event.ring != old.ring):
                if is_complete:
                    companions = (old.nodes & event.nodes) - lost
                    writes = [(sender, number) for sender, number in writes if sender in companions]
                    if writes != first_seen.setdefault((old.ring, event.ring, companions), writes):
                        yield node, event.time, f"another node got other writes in ring {old.ring}"
                # The client has only a part of the ring in which it joins.
                is_complete = is_member and old is not None
                old = event
                lost = set()
                writes = []


def connections_last(record: Record) -> Iterator[Breach]:
    """A call fails only because its daemon was stopped or killed. A connection that has left may be unable to join."""
    restarts = [played for played in record.played if isinstance(played.step, Restart)]
    for node, event in _events(record):
        if isinstance(event, Failed) and (event.call, event.status) != JOINED_BEFORE:
            is_due = any(one.step.node == node and one.begun <= event.time <= one.ended for one in restarts)
            if not is_due or event.status not in CONNECTION_LOST:
                yield node, event.time, f"{event.call} failed with status {event.status}"


def _losses(record: Record, played: Played, nodes: Nodes) -> Iterator[Breach]:
    """Yield where one of these nodes loses quorum, or another of them."""
    for node in sorted(nodes):
        for event in record.during(played, node):
            if isinstance(event, Quorum) and not event.quorate:
                yield node, event.time, f"it lost quorum after {event.time - played.begun:.1f} s"
            elif isinstance(event, Ring) and not nodes <= event.nodes:
                yield (
                    node,
                    event.time,
                    f"it lost {_listed(nodes - event.nodes)} after {event.time - played.begun:.1f} s",
                )


def majority_stays(record: Record) -> Iterator[Breach]:
    """A connected majority keeps its quorum and its members. A reload leaves all nodes connected.

    That includes the rest before the next step: a reloaded timeout may do its harm only when a lease expires.
    """
    for played, following in zip_longest(record.played, record.played[1:]):
        with_rest = replace(played, ended=following.begun) if following else played
        yield from _losses(record, with_rest, record.bystanders(played.step))


def brief_outage_is_tolerated(record: Record) -> Iterator[Breach]:
    """An outage that is shorter than the token timeout in the files costs no node its quorum or its membership."""
    for played in record.played:
        if isinstance(played.step, Outage) and played.repaired - played.begun < BRIEF * played.timeout_s:
            for node, time, text in _losses(record, played, record.plan.nodes):
                yield node, time, f"{text}, with a token timeout of {played.timeout_s:.1f} s"


def long_outage_is_noticed(record: Record) -> Iterator[Breach]:
    """After the token and consensus timeouts in the files, each side has a ring of its own."""
    for played in record.played:
        limit_s = exclusion_s(played.timeout_s)
        if not isinstance(played.step, Outage) or played.step.seconds < limit_s:
            continue
        for side in played.step.sides:
            for node in side:
                rings = (event for event in record.during(played, node) if isinstance(event, Ring))
                if not any(ring.nodes <= set(side) and ring.time < played.repaired for ring in rings):
                    text = f"it had no ring of its side, with a token timeout of {played.timeout_s:.1f} s"
                    yield node, played.repaired, text


def lone_writes(record: Record, played: Played) -> list[Write]:
    """Return the writes that a side without a majority got back with quorum, although no other side got them."""
    if not isinstance(played.step, Outage):
        return []
    found = []
    for side in played.step.sides:
        if record.plan.is_majority(side):
            continue
        shared = {event.name for node, event in _events(record) if node not in side and isinstance(event, Write)}
        for node in side:
            for event in record.during(played, node):
                if isinstance(event, Write) and event.sender == node and event.name not in shared:
                    is_in_old_ring = event.ring is not None and event.ring.time < played.begun
                    if is_in_old_ring and event.quorate is not False:
                        found.append(event)
    return found


def one_lone_write(record: Record) -> Iterator[Breach]:
    """A minority's writer gets back at most one write that the others lack: the token visits its node once more."""
    for played in record.played:
        counts: Counter[tuple[int, int]] = Counter()
        for write in lone_writes(record, played):
            counts[write.sender, write.writer] += 1
            if counts[write.sender, write.writer] > 1:
                yield write.sender, write.time, f"writer {write.writer} got back a second write that the others lack"


def nodes_return(record: Record) -> Iterator[Breach]:
    """All nodes write again soon after the repair."""
    for played in record.played:
        if played.ended - played.repaired > RETURN_S:
            node = max(record.plan.nodes, key=lambda node: absence_s(record, played, node))
            when = "only" if played.recovered else "not even"
            yield node, played.ended, f"it was back {when} {played.ended - played.repaired:.1f} s after the repair"


RULES: tuple[Callable[[Record], Iterator[Breach]], ...] = (
    writes_agree_with_quorum,
    quorum_agrees_with_rings,
    groups_follow,
    own_writes_return,
    one_order,
    virtual_synchrony,
    connections_last,
    majority_stays,
    brief_outage_is_tolerated,
    long_outage_is_noticed,
    one_lone_write,
    nodes_return,
)


def absence_s(record: Record, played: Played, node: int) -> float:
    """Return for how long in a step the node completed no write with quorum."""
    writes = (event for event in record.during(played, node) if isinstance(event, Write))
    times = [played.begun, *(write.time for write in writes if write.sender == node and write.quorate), played.ended]
    return sum(after - before for before, after in pairwise(times) if after - before > GAP_S)


def absences_are_alike(record: Record, reference: Record) -> Iterator[Breach]:
    """No node is absent much longer than in the reference. One that is cut off repeatedly may be in quarantine."""
    failed_before: set[int] = set()
    for played, model in zip(record.played, reference.played, strict=False):
        failing = record.plan.nodes - record.bystanders(played.step)
        # The faults themselves last longer on a busy host.
        excess_s = max(0.0, (played.repaired - played.begun) - (model.repaired - model.begun))
        for node in sorted(record.plan.nodes - (failing & failed_before)):
            seconds, expected_s = absence_s(record, played, node), absence_s(reference, model, node)
            if seconds > expected_s + excess_s + LONGER_S:
                yield node, played.ended, f"it was absent for {seconds:.1f} s, and with corosync for {expected_s:.1f} s"
        if isinstance(played.step, Outage | Stall):
            failed_before |= failing


def judge(record: Record, reference: Record | None = None) -> list[Finding]:
    """Apply all rules to the steps that were played. `reference` is corosync's record of the same round."""
    if not record.played:
        return []
    breaches = {rule.__name__: rule(record) for rule in RULES}
    if reference is not None:
        breaches[absences_are_alike.__name__] = absences_are_alike(record, reference)
    findings: dict[tuple[int, str], Finding] = {}
    for rule, found in breaches.items():
        for node, time, text in sorted(found, key=lambda breach: breach[1]):
            step = sum(played.begun <= time for played in record.played) - 1
            if time <= record.played[-1].ended:
                findings.setdefault((step, rule), Finding(rule, step, node, time, text))
    return [findings[key] for key in sorted(findings)]
