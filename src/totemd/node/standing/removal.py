"""Keeps the notice of this node's removal, and watches for removed nodes that still run."""

from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from totemd.errors import BadPacket, printable
from totemd.ids import NodeId
from totemd.naming import mention, node_name, say
from totemd.node.context import NodeContext
from totemd.node.files import Files
from totemd.node.links.admission import Admission
from totemd.node.nodelist.report import RingWarning
from totemd.record import replace
from totemd.seal.messages import Credentials
from totemd.seal.notice import Notice

REMOVED_FILE: Final = "removed"
"""The state file that marks a removed node: its uuid, followed by the notice."""
RETRY_S: Final = 1.0

RUNNING_S: Final = 1.5
"""How long a removed node must be heard before it is reported. A member that is removed needs a moment to exit."""
GONE_S: Final = 8.0
"""A node that has not been heard for this long is no longer reported."""
WATCHED_MAX: Final = 64

RETIRE_HOST: Final = "run `systemctl stop totemd` and `totemctl cluster separate --yes`"

_TIMER: Final = "removal mark"


class Removal:
    """The notice that this node was removed, if it has got one. The notice outlasts restarts."""

    def __init__(self, context: NodeContext, files: Files, admission: Admission) -> None:
        self._context = context
        self._files = files
        self._admission = admission
        self._uuid = admission.credentials().uuid
        self._write_failed = False
        self.notice = self._load()

    def _load(self) -> Notice | None:
        data = self._files.load(REMOVED_FILE)
        if data is None:
            return None
        with suppress(BadPacket):
            notice = Notice.decode(data[len(self._uuid) :])
            # The host may have joined again, with a new identity.
            return notice if data.startswith(self._uuid) else None
        # A damaged mark is still a mark.
        return self.own_notice()

    def own_notice(self) -> Notice:
        """Return a notice that names only this node, and that no later configuration can void."""
        return Notice(self._admission.credentials(), 0, ())

    @property
    def is_removed(self) -> bool:
        return self.notice is not None and self._is_valid(self.notice)

    def _is_valid(self, notice: Notice) -> bool:
        # A removed node that forces quorum can remove others in its own copy of the configuration.
        return not self._admission.has_removed(notice.origin)

    def accepts(self, notice: Notice) -> bool:
        """Return whether an authenticated notice is news, and its origin has the right to give it."""
        origin = notice.origin.nodeid
        # A member has this node's configuration, so a notice in its name comes from a copy of it.
        is_forged = origin != self._context.nodeid and self._context.in_ring(origin)
        return not self.is_removed and self._is_valid(notice) and not is_forged

    def take(self, notice: Notice) -> None:
        """Mark this node as removed, if it accepts the notice."""
        if self.accepts(notice):
            self.notice = notice
            self._store()

    def _store(self) -> None:
        assert self.notice is not None
        self._files.persist(REMOVED_FILE, self._uuid + self.notice.encode(), self._stored)

    def _stored(self, error: str | None) -> None:
        if error is None:
            return
        if not self._write_failed:
            text = f"cannot write the state file {REMOVED_FILE}: {error}; after a restart, this node may serve again"
            self._context.log("err", "MAIN", text)
        self._write_failed = True
        self._context.timers.set(_TIMER, self._context.now + RETRY_S, self._store)

    def notice_from(self, nodeid: NodeId) -> Notice:
        """Return the notice that the listed node `nodeid` has left with the witness."""
        entry = self._context.configuration.node(nodeid)
        assert entry is not None
        origin = replace(self._admission.credentials(), nodeid=nodeid, uuid=bytes.fromhex(entry.uuid or "00" * 16))
        return Notice(origin, 0, ())

    def warning(self) -> RingWarning:
        """Describe this node's removal."""
        assert self.notice is not None
        me, origin = self._context.nodeid, self.notice.origin.nodeid
        source = "" if origin == me else say(", as {} has reported", mention(origin))
        text = say("this node was removed from the cluster or replaced{}, and has given up quorum for good", source)
        return RingWarning("removed", (me,), text, f"on this host, {RETIRE_HOST}")


class RemovedPeers:
    """The removed nodes whose daemons keep contacting this node."""

    def __init__(self, context: NodeContext) -> None:
        self._context = context
        self._heard: dict[NodeId, tuple[str, float, float]] = {}
        """Each node's name, and the times of its first and latest handshakes."""

    def heard(self, shown: Credentials, now: float) -> None:
        """Record a handshake with a host that this node's configuration has removed."""
        self._heard = {nodeid: each for nodeid, each in self._heard.items() if now - each[2] < GONE_S}
        first = self._heard[shown.nodeid][1] if shown.nodeid in self._heard else now
        if shown.nodeid in self._heard or len(self._heard) < WATCHED_MAX:
            self._heard[shown.nodeid] = printable(shown.name), first, now

    def warnings(self) -> Iterator[RingWarning]:
        for nodeid, (name, first, last) in sorted(self._heard.items()):
            if last - first >= RUNNING_S and self._context.now - last < GONE_S:
                who = node_name(nodeid, name)
                if self._context.configuration.node(nodeid) is None:
                    text, host = f"{who} was removed from the cluster, but its daemon still runs", "that"
                else:
                    text, host = f"{who} was replaced, but the daemon of its old host still runs", "the old"
                yield RingWarning("removed node", (nodeid,), text, f"on {host} host, {RETIRE_HOST}")
