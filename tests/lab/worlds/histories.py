"""The history services of several nodes on an in-memory total order. Tests decide when writes complete."""

from totemd.ids import RingId
from totemd.services.history.service import History
from totemd.totem.api import MembershipKind, RingMembership
from totemd.totem.causes import Cause, CauseKind


class Disk:
    """One node's files and pending writes."""

    def __init__(self):
        self.files = {}
        self.writing = {}

    def write(self, error=None):
        writing, self.writing = self.writing, {}
        for name, (data, told) in writing.items():
            if error is None:
                self.files[name] = data
            for stored in told:
                stored(error)


class Host:
    """A fake node for the history service."""

    def __init__(self, cluster, nodeid):
        self.cluster = cluster
        self.nodeid = nodeid
        self.sync_in_progress = True
        self.timers = {}
        self.logs = []

    @property
    def now(self):
        return self.cluster.now

    def multicast(self, message, *, safe=False, needs_confirmation=True):
        if len(self.cluster.queues[self.nodeid]) >= self.cluster.room:
            return False
        self.cluster.queues[self.nodeid].append(message)
        return True

    def set_timer(self, name, delay_s, action):
        self.timers[name] = action

    def cancel_timer(self, name):
        self.timers.pop(name, None)

    def log(self, level, text):
        self.logs.append(text)

    def load(self, name):
        return self.cluster.disks[self.nodeid].files.get(name)

    def persist(self, name, data, stored=None):
        writing = self.cluster.disks[self.nodeid].writing
        told = [*writing.get(name, (b"", []))[1], *([stored] if stored else [])]
        writing[name] = data, told


class Histories:
    """A cluster of history services. Nodes in `old` do not support the service."""

    def __init__(self, nodes, old=()):
        self.now = 0.0
        self.room = 1000
        self.old = set(old)
        self.disks = {nodeid: Disk() for nodeid in nodes}
        self.queues = {nodeid: [] for nodeid in nodes}
        self.rings = 0
        self.components = []
        self.nodes = {}
        for nodeid in nodes:
            self.start(nodeid)

    def unix_time(self, nodeid):
        return self.now

    def start(self, nodeid):
        """Start a new incarnation, losing everything not yet written to disk."""
        self.disks[nodeid].writing = {}
        self.queues[nodeid] = []
        self.components = [[other for other in members if other != nodeid] for members in self.components]
        host = Host(self, nodeid)
        self.nodes[nodeid] = History(host, lambda: self.unix_time(nodeid), lambda other: other not in self.old)
        self.nodes[nodeid].host = host

    def form(self, *components):
        """Form one ring per component. Messages that are still queued are sent in the new ring."""
        before = {nodeid: members for members in self.components for nodeid in members}
        self.components = [sorted(members) for members in components]
        for members in self.components:
            self.rings += 1
            ring, cause = RingId(members[0], self.rings), Cause(CauseKind.STARTED)
            for nodeid in members:
                history = self.nodes[nodeid]
                history.host.sync_in_progress = True
                together = tuple(other for other in members if other in before.get(nodeid, ()))
                for kind, who in ((MembershipKind.TRANSITIONAL, together), (MembershipKind.REGULAR, tuple(members))):
                    history.membership_changed(RingMembership(kind, ring, who, (), (), "test", cause))
            for nodeid in members:
                self.nodes[nodeid].host.sync_in_progress = False
                self.nodes[nodeid].synchronized()

    def deliver(self, members, count=1_000_000):
        """Deliver up to `count` messages in a component, round-robin by sender. Return whether more may remain."""
        while any(self.queues[nodeid] for nodeid in members):
            for sender in members:
                if not count:
                    return True
                if self.queues[sender]:
                    count -= 1
                    message = self.queues[sender].pop(0)
                    for nodeid in members:
                        if nodeid not in self.old:
                            self.nodes[nodeid].receive(message[0], sender, message)
            for nodeid in members:
                self.nodes[nodeid].retry_pending()
        return False

    def settle(self):
        """Complete disk writes and deliver messages until nothing is pending."""
        for _ in range(100):
            for disk in self.disks.values():
                disk.write()
            for members in self.components:
                self.deliver(members)
            if not any(disk.writing for disk in self.disks.values()) and not any(self.queues.values()):
                return
        raise AssertionError("they never have enough")

    def texts(self, nodeid):
        """Return the texts of the events that the node knows."""
        return [event.text for event in self.nodes[nodeid].find(limit=1000)]

    def known(self, nodeid):
        """Return all logs that the node holds, in their on-disk format."""
        return {node: log.to_bytes() for node, log in self.nodes[nodeid].logs.items() if log.last}


class Releases:
    """Stands for the cluster version: whether this release is committed, and whether all daemons have it."""

    def __init__(self, committed, daemons):
        self.committed = committed
        self.daemons = daemons

    def is_committed(self, release):
        return self.committed

    def all_daemons_have(self, release):
        return self.daemons
