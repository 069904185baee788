"""Simulated nodes that record an event history, and a client's interpretation of it."""

import msgpack

from totemd.client.records import decode_events, decode_nodes, decode_status
from totemd.diagnosis.explanation import explain
from totemd.diagnosis.finding import found
from totemd.ipc.native.events import history_map
from totemd.services.history.event import EventKind
from worlds.node_world import World


class HistoryWorld(World):
    """Three nodes with a history, in one ring."""

    def __init__(self, started=(1, 2, 3), totem=(), **given):
        super().__init__(3, history=True, totem=(("token", "1000"), *totem), **given)
        for nodeid in started:
            self.start(nodeid)
        if len(started) == 3:
            self.settle()

    def settle(self):
        assert self.run(20.0, self.whole)
        self.run(1.0)

    def reporter(self, nodeid):
        return self.lives[nodeid].node.reporter

    def events(self, nodeid, *kinds):
        return self.reporter(nodeid).history.find(kinds=kinds, limit=1000)

    def last(self, nodeid, kind=EventKind.MEMBERSHIP):
        return self.events(nodeid, kind)[-1]

    def seen(self, nodeid):
        """Return the node's status and node list as a client sees them."""
        node = self.lives[nodeid].node
        return decode_status(as_sent(node.status())), decode_nodes(as_sent({"nodes": node.nodes()}))

    def explained(self, nodeid):
        """Return the explanation that `totemctl why` gives on this node."""
        events = [history_map(event) for event in self.events(nodeid)]
        return explain(*self.seen(nodeid), decode_events(as_sent({"events": events})), self.lives[nodeid].node.now)


def with_outcome(outcome, text):
    """Return a finding with any outcome."""
    return found({"failed": "symptom", "unknown": "unknown.check"}.get(outcome, outcome), text=text)


def as_sent(value):
    return msgpack.unpackb(msgpack.packb(value), strict_map_key=False)
