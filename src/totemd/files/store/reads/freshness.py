"""Decides whether this node's replica is current, so that a read gives no outdated answer ([FIL-50]).

It is current while the node holds its quorum lease and the replica has caught up. Only the daemon knows the lease. It
is asked when a read needs that, on the connection that carries the replication, so its reply follows every change and
membership event that this store has yet to handle. A reply is then trusted for a moment, by this process's own clock.
"""

from contextlib import suppress
from math import inf
from typing import Final

import trio

from totemd.client import requests
from totemd.client.errors import TotemdClientError
from totemd.files.core.replica import Replica
from totemd.files.core.round import REASONS
from totemd.files.store.daemon import Daemon
from totemd.host.clock import clock
from totemd.releases import Release, release_of

WAIT_S: Final = 3.0
"""How long reads wait for a silent daemon, or for a replica that is catching up."""

TRUST_S: Final = 0.5
"""The longest use of one reply. It is below the time after which writes stop waiting for a stalled store."""

WITHOUT_LEASE: Final = "apart", "no_quorum", "unconfirmed"
"""The reasons which mean that the node itself, not just its replica, may be cut off."""

_TEXTS: Final = {
    **REASONS,
    "behind": "this node's replica is still catching up",
    "unconfirmed": "totemd does not answer, so this node may have lost quorum",
}


class Freshness:
    """Knows whether reads may be answered. A reason against it is a key of `_TEXTS`."""

    def __init__(self) -> None:
        self.replica: Replica | None = None
        self.is_starting = True
        """Whether the first attempt to join the other stores is still under way."""
        self.behind_since = inf
        """When a read began to wait for the replica. While it is set, the store calls `review` after each event."""
        self._daemon: Daemon | None = None
        self._until = -inf
        """Reads that began before this time have the daemon's confirmation."""
        self._denied_at = -inf
        """When the question was sent that the daemon last answered with "no quorum"."""
        self._asked_at = inf
        """When the unanswered question was sent."""
        self._wanted = trio.Event()
        self._changed = trio.Event()

    def is_certain(self, *, needs_replica: bool) -> bool:
        """Return whether a read that has just arrived can be answered at once. Otherwise call `obstacle`."""
        if self._daemon is None or self._until <= clock():
            return False
        if self._daemon.has_input():
            # It may say that the daemon has given up its lease early, or has crashed.
            self._until = -inf
            return False
        return not self.known_obstacle(needs_replica=needs_replica)

    def known_obstacle(self, *, needs_replica: bool) -> str:
        """Return what speaks against a read according to the events so far, or ""."""
        replica = self.replica
        if replica is None or replica.reason == "apart":
            return "apart"
        if not replica.quorate:
            return "no_quorum"
        if not needs_replica or replica.is_up_to_date:
            return ""
        # A round of a store that has just regained quorum begins under the old reason.
        return "comparing" if replica.reason == "no_quorum" else replica.reason or "behind"

    async def obstacle(self, *, needs_replica: bool) -> str:
        """Return why the replica may be outdated, or "". Without `needs_replica`, only the lease counts."""
        began = clock()
        while True:
            reason = self.known_obstacle(needs_replica=needs_replica)
            if self._will_pass(reason):
                self.behind_since = min(self.behind_since, clock())
                since = self.behind_since
            elif reason:
                return reason
            elif began < self._until:
                return ""
            elif began <= self._denied_at:
                return "no_quorum"
            else:
                self._wanted.set()
                reason, since = "unconfirmed", self._asked_at
            # Later reads do not wait again for what is already overdue.
            left_s = min(since, began) + WAIT_S - clock()
            if left_s <= 0:
                return reason
            with trio.move_on_after(left_s):
                await self._changed.wait()

    def explain(self, reason: str) -> str:
        """Return the text for a reason."""
        if self.replica is not None and reason == self.replica.reason:
            return self.replica.reason_text
        return _TEXTS[reason]

    def review(self) -> None:
        """Let the waiting reads look at the replica again."""
        if not self._will_pass(self.known_obstacle(needs_replica=True)):
            self.behind_since = inf
        self._wake()

    def _will_pass(self, reason: str) -> bool:
        return reason in ("comparing", "behind") or (reason == "apart" and self.is_starting)

    def _wake(self) -> None:
        self._changed.set()
        self._changed = trio.Event()

    async def run(self, daemon: Daemon) -> None:
        """Ask the daemon about the lease whenever a read needs that, until the connection ends."""
        # Release 0.6 cannot tell when its lease ends. Any reply still follows its quorum events.
        knows_lease = release_of(daemon.welcome.version) >= Release(0, 7)
        self._daemon = daemon
        try:
            with suppress(TotemdClientError):
                while True:
                    await self._wanted.wait()
                    self._asked_at = clock()
                    if knows_lease:
                        left_s = await daemon.ask(requests.quorum_lease(TRUST_S))
                    else:
                        left_s = TRUST_S if (await daemon.ask(requests.status())).quorate else 0.0
                    if left_s > 0:
                        self._until = self._asked_at + left_s
                    else:
                        self._denied_at = self._asked_at
                    self._asked_at = inf
                    self._wanted = trio.Event()
                    self._wake()
        finally:
            self._daemon = None
            self._until = -inf
            self._asked_at = inf
