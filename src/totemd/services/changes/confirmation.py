"""Automatic rollback of a new configuration version that makes the cluster lose quorum.

A version is confirmed once a ring has kept quorum with it. A confirmed version is never rolled back.

A node that stays without quorum for too long under an unconfirmed version returns to the previous version. This
rollback is provisional: the node cancels it on learning that other nodes have confirmed the new version. Otherwise the
next quorate ring makes the rollback permanent, by committing the old text under a new version number.

A two-node cluster with a witness (an external tie-breaker) is a special case: one node keeps quorum even if a version
breaks all ring traffic. So if both nodes took part in a change, confirming it requires a ring that contains both nodes.
"""

import hashlib
from math import inf
from typing import Final

from totemd.ids import NodeId, RingId
from totemd.managed.change import IDENT_SIZE, Change
from totemd.managed.text import with_version
from totemd.services.base import Host
from totemd.services.changes.api import Environment
from totemd.services.changes.store import ChangeStore
from totemd.totem.causes import Cause, CauseKind
from totemd.wire.changes import ChangesMessage, Confirm, Revert

CONFIRM_AFTER_MIN_S: Final = 0.1
CONFIRM_AFTER_MAX_S: Final = 5.0
"""Upper limit, in seconds, of the trial period in which the ring must keep quorum with a new corosync.conf.

The period is one token timeout, but at least CONFIRM_AFTER_MIN_S. After it, the version is never rolled back
automatically.
"""

ROLLBACK_AGAIN_S: Final = 10.0
ROLLBACK_WAIT_MAX_S: Final = 30.0
"""The longest time for which a node that has rolled back waits for the other nodes to do the same."""


class Confirmation:
    """Decides whether to keep a new corosync.conf or to roll it back.

    The new file is kept once a ring has run with it and had quorum. It is rolled back if quorum is lost for too long.
    """

    def __init__(self, host: Host, environment: Environment, store: ChangeStore) -> None:
        self._host = host
        self._environment = environment
        self._store = store
        self._stable_since = inf
        """The time at which the current ring formed or corosync.conf last changed, whichever is later.

        It starts a trial period. If the ring has quorum at the end of that period, a new corosync.conf is confirmed,
        which means that it will not be rolled back automatically.
        """
        self._inquorate_since: float | None = None
        self._decision_sent = False
        self._revert_deferred = False
        self._rolled_back_at = -inf
        self._reverted_at = -inf
        self._participants: dict[bytes, set[NodeId]] = {}
        """The nodes that were asked to vote on a change to corosync.conf, by change id.

        Only two changes are tracked: the last one committed and the last one proposed.
        """

    def proposed(self, change: Change, members: tuple[NodeId, ...]) -> None:
        """Record which `members` take part in the vote on a change to corosync.conf."""
        kept = self._store.ledger.current.ident, change.ident
        self._participants = {ident: self._participants.get(ident, set()) for ident in kept}
        self._participants[change.ident].update(members)

    @property
    def awaits_other_rollbacks(self) -> bool:
        """Whether this node has just rolled back corosync.conf, and is giving the other nodes time to do the same."""
        return self._host.now < self._reverted_at + min(
            self._store.ledger.current.rollback_after_s, ROLLBACK_WAIT_MAX_S
        )

    def _witness_hides_split(self, members: tuple[NodeId, ...]) -> bool:
        """Return whether a new corosync.conf may have split the cluster without causing a loss of quorum.

        This can happen with a witness (an external tie-breaker), which keeps one node quorate. A split is suspected if
        a node that approved the new file is no longer among `members`. Return False if there is no witness, or if the
        file cannot be rolled back.
        """
        configuration = self._environment.configuration()
        if configuration.quorum.witness is None:
            return False
        lost = self._participants.get(self._store.ledger.current.ident, set()).difference(members)
        return not lost.isdisjoint(configuration.voter_keys) and self._store.can_revert

    def ring_formed(self) -> None:
        """Restart the trial period in which the ring must keep quorum before a new corosync.conf is confirmed."""
        self._stable_since = self._host.now
        self._decision_sent = False

    def activated(self) -> None:
        """Start the timers that decide whether a newly activated configuration is kept or rolled back."""
        self.ring_formed()
        self._inquorate_since = None

    def keep_or_roll_back(
        self, ring: RingId | None, members: tuple[NodeId, ...], *, idle: bool
    ) -> list[ChangesMessage]:
        """Decide whether to keep or roll back a newly activated corosync.conf, and return the messages to multicast.

        - CONFIRM keeps the file, once a quorate ring has used the file for about one token timeout.
        - REVERT rolls the file back, once quorum has been missing for the change's `rollback_after_s` seconds.

        Only the member with the lowest id sends these messages. CONFIRM also requires `idle`, meaning that no other
        change is in progress.
        """
        store, now = self._store, self._host.now
        ledger = store.ledger
        if ledger.confirmed or ledger.reverted:
            self._inquorate_since = None
            return []
        working = ring is not None and not self._host.sync_in_progress
        if working and self._environment.quorate() and not self._witness_hides_split(members):
            self._inquorate_since = None
            if (
                self._is_coordinator(members)
                and idle
                and now >= self._stable_since + self._confirm_after_s()
                and not self._decision_sent
            ):
                self._decision_sent = True
                assert ring is not None
                return [Confirm(ring, ledger.current.version, ledger.current.ident)]
            return []
        if self._inquorate_since is None:
            self._inquorate_since = now
        if working and self._revert_is_due and self._is_coordinator(members) and not self._decision_sent:
            self._decision_sent = True
            assert ring is not None
            return [Revert(ring, ledger.current.version, ledger.current.ident)]
        return []

    @property
    def _revert_is_due(self) -> bool:
        after_s = self._store.ledger.current.rollback_after_s
        return (
            self._inquorate_since is not None
            and self._host.now >= self._inquorate_since + after_s
            and self._store.can_revert
        )

    def ring_begins(self) -> None:
        """Handle the start of a new ring: carry out any pending rollback to the previous corosync.conf.

        A rollback becomes pending when quorum has been missing for too long under a new file. Call this before the
        members compare their versions of the file.
        """
        if self._revert_is_due or self._revert_deferred:
            self._revert_deferred = False
            self._revert()

    def decided(self, message: Confirm | Revert) -> None:
        """Carry out the ring's decision on a new corosync.conf: keep it (CONFIRM) or roll it back (REVERT)."""
        ledger = self._store.ledger
        self._decision_sent = False
        if ledger.confirmed or ledger.reverted or message.ident != ledger.current.ident:
            return
        if isinstance(message, Confirm):
            self._store.confirm()
            self._host.log(
                "info",
                f"configuration version {message.version} is confirmed: the ring kept quorum, "
                "so there will be no automatic rollback",
            )
        elif self._store.meaning(ledger.previous) is not None:
            self._revert()
        else:
            # The old text is not parsed yet. Force a new ring and revert then, still in step with the others.
            self._revert_deferred = True
            self._environment.form_ring(Cause(CauseKind.VERSION_REVERTED, (), (message.version,)))

    def rollback(self, members: tuple[NodeId, ...], version: int) -> Change | None:
        """Return a proposal that makes an automatic rollback of corosync.conf permanent.

        A rollback is provisional until a quorate ring commits the previous text as a new version.

        The proposal contains the previous text, with `version` as its config_version. Return None in any of these
        cases:

        - This node does not have the lowest id among `members`.
        - The ring may not change corosync.conf now.
        - The last such proposal was less than ROLLBACK_AGAIN_S seconds ago.
        """
        ledger, now = self._store.ledger, self._host.now
        if (
            not self._is_coordinator(members)
            or self._environment.obstacle()
            or now < self._rolled_back_at + ROLLBACK_AGAIN_S
        ):
            return None
        self._rolled_back_at = now
        before, failed = ledger.active, ledger.current
        seed = b"totemd rollback" + failed.ident + version.to_bytes(8, "big")
        return Change(
            ident=hashlib.sha256(seed).digest()[:IDENT_SIZE],
            kind="rollback",
            base_version=failed.version,
            version=version,
            text=with_version(before.text, version),
            who="totemd",
            when=self._environment.unix_time(),
            what=f"{self._symptom()} within {failed.rollback_after_s} s of activating version {failed.version}: "
            f"rolled back to version {before.version}",
            proposer=self._host.nodeid,
        )

    def _symptom(self) -> str:
        if self._environment.configuration().quorum.witness is None:
            return "no quorum"
        return "the two nodes did not form a ring together"

    def _is_coordinator(self, members: tuple[NodeId, ...]) -> bool:
        return bool(members) and members[0] == self._host.nodeid

    def _confirm_after_s(self) -> float:
        token_s = self._environment.configuration().totem.token_timeout_s
        return min(max(token_s, CONFIRM_AFTER_MIN_S), CONFIRM_AFTER_MAX_S)

    def _revert(self) -> None:
        ledger = self._store.ledger
        if ledger.confirmed or ledger.reverted or ledger.previous is None or not self._store.meaning(ledger.previous):
            return
        self._host.log(
            "err",
            f"{self._symptom()} within {ledger.current.rollback_after_s} s of activating configuration version "
            f"{ledger.current.version}: version {ledger.previous.version} is active again",
        )
        self._store.revert()
        self._stable_since = self._reverted_at = self._host.now
