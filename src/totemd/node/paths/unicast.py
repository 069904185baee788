"""Finds the members that this node cannot reach by unicast (protocol/, chapter "Partial connectivity").

The token tests only the path to the successor, and heartbeats are multicast. Submissions and whispers take any
path, so the paths in use get an echo now and then, and are avoided while it goes unanswered.
"""

from collections.abc import Callable, Iterator
from math import inf
from typing import Final

from totemd.ids import NodeId
from totemd.node.context import NodeContext
from totemd.node.nodelist.report import RingWarning
from totemd.node.reporting.path_report import unicast_warning
from totemd.totem.core import Core
from totemd.totem.detector.timing import INTERVAL_MAX_S
from totemd.wire.echo import Echo

SINGLE_ROUND: Final = 0xFFFFFFFF
"""The round number of this module's echoes."""

IN_USE_S: Final = 2.0
"""The interval between the echoes on a working path that carries whispers."""
IDLE_S: Final = 10.0
"""At this interval, the path that was tested least recently gets an echo."""
AVOIDED_S: Final = 1.0
"""The interval between the echoes on an avoided path."""

AVOID_MISSES: Final = 3
BROKEN_MISSES: Final = 8
"""A path is reported after this many unanswered echoes in a row, counting those while its far end was running."""
REPAIRED_ANSWERS: Final = 5

_TIMER: Final = "unicast paths"


class _Path:
    def __init__(self) -> None:
        self.sent_at = -inf
        self.due_at = inf
        self.awaited = False
        self.misses = self.proven_misses = self.answers = 0
        self.broken = False
        self.request_at = -inf
        """When the last unicast echo request came from the far end."""

    @property
    def avoided(self) -> bool:
        return self.broken or self.misses >= AVOID_MISSES


class UnicastPaths:
    """Tests the unicast paths to the members, and keeps `Sequencing.detours` up to date."""

    def __init__(self, context: NodeContext, core: Core, send: Callable[[NodeId], None]) -> None:
        """`send(nodeid)` sends a small echo request."""
        self._context = context
        self._core = core
        self._send = send
        self._paths: dict[NodeId, _Path] = {}
        self._idle_at = context.now + IDLE_S
        core.on_unanswered = self.suspect

    def use_members(self, members: list[NodeId]) -> None:
        """Set the other members that answer echoes. What is known of a path lasts while its far end is a member."""
        self._paths = {nodeid: self._paths.get(nodeid) or _Path() for nodeid in members}
        self._publish()

    def carries(self, nodeid: NodeId) -> bool:
        """Return whether to send a whisper to `nodeid` by unicast."""
        path = self._paths.get(nodeid)
        if path is None:
            return True
        if self._context.now - path.sent_at >= IN_USE_S:
            self._test(nodeid)
        return not path.avoided

    def check(self) -> None:
        """Test an unused path, if that is due."""
        if self._paths and self._context.now >= self._idle_at:
            self._idle_at = self._context.now + IDLE_S
            # Each node starts with its successor, so that the nodes test different paths.
            me = self._context.nodeid
            self._test(min(self._paths, key=lambda nodeid: (self._paths[nodeid].sent_at, nodeid < me, nodeid)))

    def suspect(self, nodeid: NodeId) -> None:
        """Test the path to a member that has not answered the ring's requests."""
        if nodeid in self._paths:
            self._test(nodeid)

    def heard(self, echo: Echo) -> None:
        """Note a request or reply whose round is SINGLE_ROUND."""
        path, now = self._paths.get(echo.sender), self._context.now
        if path is None:
            return
        if not echo.is_reply:
            is_retry, path.request_at = now - path.request_at < 1.5 * AVOIDED_S, now
            if is_retry and now - path.sent_at >= IN_USE_S:
                # The replies seem to be lost. Only this end can tell that the other direction works.
                self._test(echo.sender)
        elif path.awaited:
            path.awaited, path.misses, path.proven_misses = False, 0, 0
            path.answers += 1
            if path.broken and path.answers >= REPAIRED_ANSWERS:
                path.broken = False
                self._context.log("notice", "TOTEM", f"unicast to and from node {echo.sender} works again")
            path.due_at = now + AVOIDED_S if path.broken else inf
            self._publish()

    def _test(self, nodeid: NodeId) -> None:
        if self._paths[nodeid].due_at == inf:
            self._probe(nodeid)
            self._publish()

    def _probe(self, nodeid: NodeId) -> None:
        path, now = self._paths[nodeid], self._context.now
        wait_s = AVOIDED_S if path.avoided else 2 * (self._core.detector.timing.interval_s or INTERVAL_MAX_S)
        wait_s = max(wait_s, self._core.detector.timing.overload_s)
        path.sent_at, path.due_at, path.awaited = now, now + wait_s, True
        self._send(nodeid)

    def _run(self) -> None:
        core = self._core
        for nodeid, path in self._paths.items():
            if path.due_at > self._context.now:
                continue
            if path.awaited:
                path.misses, path.answers = path.misses + 1, 0
                # The token has passed through the far end, so its daemon could have answered.
                path.proven_misses += core.ordering.token_seen_at > path.sent_at
            if path.proven_misses >= BROKEN_MISSES and not path.broken:
                path.broken = True
                self._context.log("warning", "TOTEM", self._warning(nodeid).text)
            self._probe(nodeid)
        self._publish()

    def _publish(self) -> None:
        self._core.sequencing.set_detours([nodeid for nodeid, path in self._paths.items() if path.avoided])
        due_at = min((path.due_at for path in self._paths.values()), default=inf)
        if due_at < inf and not self._context.stopping:
            self._context.timers.set(_TIMER, due_at, self._run)
        else:
            self._context.timers.cancel(_TIMER)

    def _warning(self, nodeid: NodeId) -> RingWarning:
        inbound_works = self._context.now - self._paths[nodeid].request_at < AVOID_MISSES * AVOIDED_S
        return unicast_warning(self._context.configuration, nodeid, inbound_works=inbound_works)

    def warnings(self) -> Iterator[RingWarning]:
        return (self._warning(nodeid) for nodeid, path in self._paths.items() if path.broken)
