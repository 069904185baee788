"""What a node knows of who hears whom: from the joins of one GATHER, and what came out of earlier ones (protocol/,
chapter "Partial connectivity"). While all goes well it is written and handed on, and nobody looks at it."""

from collections.abc import Collection, Mapping
from math import inf
from typing import Final

from totemd.errors import BadPacket
from totemd.ids import NodeId
from totemd.limits import PROCESSOR_COUNT_MAX
from totemd.totem.detector.cuts import Cut, hindrance, rings
from totemd.wire.hearing import (
    CAREFUL,
    CHOSEN,
    COUNT_MAX,
    TOLD,
    WAITS,
    Row,
    decode_row,
    decode_table,
    encode_row,
    encode_table,
    row_size,
)
from totemd.wire.packets import Join

DEAF_AFTER: Final = 5
"""Who has said its join in so many join timeouts more, and is still not named by a node that has done so as well, is
not heard by it."""


SHOW_S: Final = 2.0
SHOW_SELDOM_S: Final = 30.0
"""The same when no node of another ring is heard at all: whoever is meant may be gone."""

PRESENT_S: Final = 2.5 * SHOW_S
"""Who is there is heard within this."""

SILENT_AFTER: Final = 3
"""Whoever gathers says its join oftener than once in so many join timeouts."""


class Hearing:
    """One node's view."""

    def __init__(self, me: NodeId) -> None:
        self._me = me
        self.votes = 1
        """This node's own; set by the node around the ring."""
        self.careful = False
        """A token was lost since the last ring: the next one has to be known to work."""
        self.cuts: set[Cut] = set()
        """Who is known not to hear whom, until the contrary is."""
        self.rings: tuple[tuple[NodeId, ...], ...] = ()
        """Those of the last choice."""
        self._verdict: tuple[frozenset[NodeId], bytes] | None = None
        """The nodes and the table of the last choice."""
        self.told_at = -inf
        """When a node that did not know was told of it."""
        self._gone: set[NodeId] = set()
        """Nodes with cuts that have left, and were not heard since."""
        self.show_deadline = inf
        """When this node shows itself again to who is kept apart."""
        self.shown_at = -inf
        self._heard_at: dict[NodeId, float] = {}
        """When each node was heard last, since this ring was installed."""
        self.begin((), 0.0)

    def begin(self, members: Collection[NodeId], now: float) -> None:
        """GATHER begins: links between members may be other than they were. Who is heard just now, and nodes of other
        rings that are about, have brought it about."""
        self.heard = {nodeid for nodeid, at in self._heard_at.items() if at == now}.union(self.outside(members, now))
        self._begun_at = now
        self.said = 0
        self._said_at: dict[int, float] = {}
        """When `said` got each of its values."""
        self._heard_me_at: dict[NodeId, float] = {}
        """When the last join was said that each is known to have heard."""
        self._counted_at = -inf
        self._noted_at: dict[NodeId, int] = {}
        """What `said` was when the last join of each was heard."""
        self._called_back = False
        self._met: dict[NodeId, int] = {}
        """What `said` was when a node showed its ring that has said no join."""
        self._ignoring: set[NodeId] = set()
        """Those who went on to do so."""
        self._tables: dict[NodeId, tuple[frozenset[NodeId], bytes]] = {}
        """The last table of each node that is heard, and which nodes it is of."""
        self._lacking: dict[Cut, tuple[int, int]] = {}
        """How often either had said its join when it was first seen that one does not name the other."""
        self._told: frozenset[NodeId] = frozenset()
        """Whom this node's last join said to hear."""
        self._undecided = False
        """Whether it was open at the last look who of those that say joins hears whom."""
        self._chosen: tuple[frozenset[NodeId], bytes] | None = None
        """The table by which was chosen."""
        self._chosen_of: frozenset[NodeId] = frozenset()
        """The nodes with rows in it."""

    def counts(self, proc: Collection[NodeId]) -> set[tuple[NodeId, int]]:
        """How often each node has said its join, by each who is heard: they may have heard it last at other times."""
        tables = self._tables_of(frozenset(proc)).values()
        return {(nodeid, row[0]) for table in tables for nodeid, row in table.items()}

    def note_ring(self, sender: NodeId) -> None:
        """In GATHER a node shows that it is in another ring: it does not hear our joins, if that goes on."""
        if sender in self._tables or len(self._met) >= PROCESSOR_COUNT_MAX:
            return
        if self.said - self._met.setdefault(sender, self.said) >= DEAF_AFTER:
            self._ignoring.add(sender)

    def count(self, now: float, join_timeout_s: float) -> bool:
        """A join is about to be said; whether it is one more timeout in which that happens."""
        if now - self._counted_at < 0.9 * join_timeout_s:
            return False
        self._counted_at = now
        self.said = self.said % COUNT_MAX + 1
        self._said_at[self.said] = now
        return True

    def note(self, join: Join) -> None:
        """Another node's join was heard in GATHER."""
        sender = join.system_from
        if sender not in self.heard and len(self.heard) >= PROCESSOR_COUNT_MAX:
            return
        if self._chosen is not None and sender not in self._chosen_of:
            # It was silent when was chosen. What our table says of it has to be new.
            self._chosen = None
        self.heard.add(sender)
        self._noted_at[sender] = self.said
        self._met.pop(sender, None)
        self._ignoring.discard(sender)
        self._tables[sender] = frozenset(join.proc_list), join.hearing
        if join.hearing and join.hearing[0] & CAREFUL:
            self.careful = True

    def table(self, proc: Collection[NodeId], *, waits: bool) -> bytes:
        """What this node's join says. What others have said is handed on when it may be needed."""
        nodes = frozenset(proc)
        self._told = frozenset(self.heard)
        flags = WAITS if waits else 0
        if self._chosen is not None and self._chosen[0] == nodes:
            chosen = self._chosen[1]
            return bytes((chosen[0] | flags,)) + chosen[1:]
        rows = self._rows(nodes, at_first_hand=True) if self.said > 1 else {self._me: self._own(nodes)}
        return encode_table(flags | (CAREFUL if self.careful else 0), rows, nodes)

    def _own(self, nodes: Collection[NodeId]) -> bytes:
        return encode_row(Row(max(1, self.said), self.votes, frozenset(self.heard)), sorted(nodes))

    def _tables_of(self, nodes: frozenset[NodeId]) -> dict[NodeId, dict[NodeId, bytes]]:
        """The rows in the last join of each who sees the same nodes."""
        return {sender: _table(nodes, data) for sender, (theirs, data) in self._tables.items() if theirs == nodes}

    def _rows(self, nodes: frozenset[NodeId], *, at_first_hand: bool) -> dict[NodeId, bytes]:
        """The newest row of each node, by those who see the same nodes."""
        tables = self._tables_of(nodes)
        found = {self._me: self._own(nodes)}
        found.update({sender: table[sender] for sender, table in tables.items() if sender in table})
        if not at_first_hand:
            for table in tables.values():
                for nodeid, row in table.items():
                    if nodeid not in self.heard and nodeid != self._me and row[0] > found.get(nodeid, b"\0")[0]:
                        found[nodeid] = row
        return found

    # What follows from it

    def choose(self, proc: Collection[NodeId], candidates: Collection[NodeId]) -> tuple[NodeId, ...]:
        """Look who hears whom by now. The candidates that this node cannot be in a ring with; none as long as that may
        still turn out otherwise, or somebody is silent to all or states no table."""
        if any(nodeid in self._tables and not self._tables[nodeid][1] for nodeid in candidates):
            return ()
        nodes = frozenset(proc)
        raw = {nodeid: row for nodeid, row in self._rows(nodes, at_first_hand=False).items() if nodeid in candidates}
        if not self._compare(raw, nodes):
            return ()
        for nodeid in [each for each in self._ignoring if each in candidates and each not in raw]:
            self.cuts.update([(other, nodeid) for other in raw])
            raw[nodeid] = bytes((1, 1)) + bytes(row_size(len(nodes)) - 2)
        return self._split(raw, nodes) if len(raw) == len(candidates) else ()

    def follow(self, join: Join) -> tuple[NodeId, ...]:
        """Another node has chosen, by this table: the nodes that this one cannot be in a ring with."""
        nodes = frozenset(join.proc_list)
        if self._chosen is not None or not join.hearing or not join.hearing[0] & CHOSEN:
            return ()
        raw = _table(nodes, join.hearing)
        if self._me not in raw:
            return ()
        rows = _decoded(raw, nodes)
        cuts = {(one, other) for one, other in _pairs(rows) if one not in rows[other].heard}
        if join.hearing[0] & TOLD:
            # That is from when the others chose. What is heard now is newer.
            cuts.difference_update([(nodeid, self._me) for nodeid in self.heard])
            if hindrance(rows, cuts) is None:
                return ()
        self.cuts.difference_update(_pairs(rows))
        self.cuts.update(cuts)
        if join.hearing[0] & TOLD:
            theirs = tuple(nodeid for nodeid in sorted(rows) if nodeid != self._me)
            self.rings = theirs, (self._me,)
            return theirs
        return self._split(raw, nodes)

    def reason_for(self, nodeid: NodeId, members: Collection[NodeId]) -> tuple[frozenset[NodeId], bytes] | None:
        """Nodes, and their table with what is known of why that one does not fit into the ring of the members."""
        if self._verdict is None:
            return None
        nodes, table = self._verdict
        rows = {each: row for each, row in decode_table(table, nodes).items() if each == nodeid or each in members}
        return nodes, encode_table(CHOSEN | TOLD, rows, nodes)

    def waits_in_vain(self, candidates: Collection[NodeId]) -> bool:
        """Whether the representative seems to wait for a commit token that got lost on its way here: it was heard, and
        says nothing any more, while another node was never heard; or it is the one that only others hear. That is found
        once."""
        representative = min(candidates)
        said_at = self._noted_at.get(representative)
        if said_at is None and representative != self._me and self._is_heard(representative):
            said_at = 0
        if (
            said_at is None
            or self.said - said_at < SILENT_AFTER
            or self._called_back
            or self.heard.union([self._me]).issuperset(candidates)
        ):
            return False
        self._called_back = self.careful = True
        return True

    def _is_heard(self, nodeid: NodeId) -> bool:
        """Whether another node says that it hears this one."""
        return any(nodeid in (_own_row(other, *table) or ()) for other, table in self._tables.items())

    def forget(self, nodeid: NodeId) -> None:
        """A node has left. Its links are as they were, but nobody needs to be told of them."""
        if any(nodeid in cut for cut in self.cuts):
            self._gone.add(nodeid)

    @property
    def present_cuts(self) -> list[Cut]:
        """Those between nodes that have not left since."""
        return [cut for cut in self.cuts if self._gone.isdisjoint(cut)]

    @property
    def left_out(self) -> frozenset[NodeId]:
        """The nodes that the choice of this GATHER, if there was one, has put into other rings than this node."""
        if self._chosen is None:
            return frozenset()
        return frozenset(nodeid for ring in self.rings if self._me not in ring for nodeid in ring)

    @property
    def needs_time(self) -> bool:
        """Whether it will soon be known with whom a ring is possible: that may take longer than a consensus timeout."""
        ignoring = not self._ignoring.issuperset(self._met)
        return (self._undecided or ignoring) and self.said <= 2 * DEAF_AFTER

    def silent(self, proc: Collection[NodeId], candidates: Collection[NodeId]) -> frozenset[NodeId]:
        """The candidates that nobody hears, if some others do not hear each other: else all who do not answer are
        alike."""
        rows = self._rows(frozenset(proc), at_first_hand=False)
        if not any(one in rows and other in rows for one, other in self.cuts):
            return frozenset()
        self._counted_at = -inf
        return frozenset(candidates).difference(rows)

    def shows_to_work(self, candidates: Collection[NodeId]) -> bool:
        """Whether a ring of the candidates, who have agreed on it, may be proposed. After a lost token, or with cuts
        that were known, each has to have said that it hears the one before it."""
        if not self.careful and hindrance(candidates, self.cuts) is None:
            return True
        ring = sorted(candidates)
        for place, nodeid in enumerate(ring):
            before = ring[place - 1]
            if before == nodeid or not (self.careful or (before, nodeid) in self.cuts):
                continue
            heard = self.heard if nodeid == self._me else _own_row(nodeid, *self._tables.get(nodeid, ((), b"")))
            if heard is not None and before not in heard:
                return False
        return True

    def is_news(self, nodeid: NodeId) -> bool:
        """Whether this node has not said yet that it hears that one."""
        return nodeid in self.heard and nodeid not in self._told

    def is_heard_by(self, nodeid: NodeId) -> bool:
        """Whether a node's last join names this one, or is the first of a new life, which knows nobody yet."""
        nodes, table = self._tables[nodeid]
        return len(nodes) == 1 or self._me in (_own_row(nodeid, nodes, table) or ())

    def reaches(self, nodeid: NodeId) -> bool:
        """Whether a node gathers, too, and does not say that it does not hear this one."""
        return nodeid in self._tables and (not self._tables[nodeid][1] or self.is_heard_by(nodeid))

    def heard_me_at(self, nodeid: NodeId, now: float) -> float:
        """When a node that is reached has heard this one last, at least; `now` if its joins do not tell."""
        nodes, data = self._tables[nodeid]
        if not data or data[0] & CHOSEN:
            return now
        known = self._heard_me_at.get(nodeid, self._begun_at)
        row = _table(nodes, data).get(self._me)
        if row is not None:
            known = self._heard_me_at[nodeid] = max(known, self._said_at.get(row[0], known))
        return known

    def states_table(self, nodeid: NodeId) -> bool:
        """Whether a node was heard, and knows of all this."""
        return nodeid in self._tables and bool(self._tables[nodeid][1])

    def somebody_waits(self, candidates: Collection[NodeId]) -> bool:
        """Whether one of them does, for a member that it has given up."""
        return any(data and data[0] & WAITS and nodeid in candidates for nodeid, (_, data) in self._tables.items())

    def keeps_apart(self, nodes: Collection[NodeId]) -> bool:
        """Whether a ring of these nodes is known not to work."""
        return bool(self.cuts) and hindrance(nodes, self.cuts) is not None

    def installed(self, members: Collection[NodeId], now: float) -> None:
        """A ring is installed. What was heard before says nothing of what comes."""
        self.careful = False
        self._heard_at.clear()
        self.show_deadline = now + SHOW_S if self.show_after_s(members, now) < inf else inf

    def show_after_s(self, members: Collection[NodeId], now: float) -> float:
        """When a node that is kept apart from these members by a cut needs to hear from this one again, if links have
        healed; inf: there is no such node."""
        if not any(nodeid not in members for cut in self.cuts for nodeid in cut):
            return inf
        return SHOW_S if self.outside(members, now) else SHOW_SELDOM_S

    def outside(self, members: Collection[NodeId], now: float) -> list[NodeId]:
        """Nodes of other rings that are heard at present."""
        return [nodeid for nodeid, at in self._heard_at.items() if now - at < PRESENT_S and nodeid not in members]

    def companions(self, nodeid: NodeId) -> tuple[NodeId, ...]:
        """With whom a node of another ring is, as far as is known."""
        return next((ring for ring in self.rings if nodeid in ring), (nodeid,))

    def hears(self, sender: NodeId, now: float, join: Join | None = None) -> None:
        """A packet of another ring came here: that link works; and those by which the sender of a join heard others."""
        if len(self._heard_at) < PROCESSOR_COUNT_MAX or sender in self._heard_at:
            self._heard_at[sender] = now
            self.heard.add(sender)
        if not self.cuts:
            return
        self._gone.discard(sender)
        self.cuts.discard((sender, self._me))
        heard = None if join is None else _own_row(sender, join.proc_list, join.hearing)
        if heard is not None:
            self.cuts.difference_update([(nodeid, sender) for nodeid in heard])

    def _compare(self, raw: Mapping[NodeId, bytes], nodes: Collection[NodeId]) -> bool:
        """Whether it is known of each two whether one hears the other."""
        rows = _decoded(raw, nodes)
        complete = True
        for cut in _pairs(rows):
            one, other = rows[cut[0]], rows[cut[1]]
            if cut[0] in other.heard:
                self.cuts.discard(cut)
                self._lacking.pop(cut, None)
                continue
            since = self._lacking.get(cut)
            if since is None or one.said < since[0] or other.said < since[1]:
                since = self._lacking[cut] = one.said, other.said
            if min(one.said - since[0], other.said - since[1]) >= DEAF_AFTER:
                self.cuts.add(cut)
            else:
                complete = False
        self._undecided = not complete
        return complete

    def _split(self, raw: Mapping[NodeId, bytes], nodes: frozenset[NodeId]) -> tuple[NodeId, ...]:
        votes = {nodeid: row.votes for nodeid, row in _decoded(raw, nodes).items()}
        found = rings(votes, [cut for cut in self.cuts if cut[0] in raw and cut[1] in raw])
        if len(found) <= 1:
            return ()
        self.rings = found
        self._chosen_of = frozenset(raw)
        self._chosen = self._verdict = nodes, encode_table(CHOSEN | CAREFUL, raw, nodes)
        own = self.companions(self._me)
        return tuple(nodeid for nodeid in sorted(raw) if nodeid not in own)


def _table(nodes: Collection[NodeId], data: bytes) -> dict[NodeId, bytes]:
    """Its known rows; none if it is not of these nodes."""
    try:
        return decode_table(data, nodes)
    except BadPacket:
        return {}


def _own_row(sender: NodeId, nodes: Collection[NodeId], table: bytes) -> Collection[NodeId] | None:
    """Whom the sender of a table says to hear; None if it does not tell."""
    row = _table(nodes, table).get(sender)
    return None if row is None else decode_row(row, sorted(nodes)).heard


def _decoded(raw: Mapping[NodeId, bytes], nodes: Collection[NodeId]) -> dict[NodeId, Row]:
    ascending = sorted(nodes)
    return {nodeid: decode_row(row, ascending) for nodeid, row in raw.items()}


def _pairs(nodes: Collection[NodeId]) -> list[Cut]:
    return [(one, other) for one in nodes for other in nodes if one != other]
