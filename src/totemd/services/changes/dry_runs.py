"""Dry runs: every member reports whether it would accept a configuration text, and nothing changes."""

from collections.abc import Callable
from typing import Final

from totemd.errors import BadPacket
from totemd.ids import NodeId, RingId
from totemd.managed.change import IDENT_SIZE, TEXT_MAX_BYTES, clipped
from totemd.services.base import Host
from totemd.services.changes.api import Outcome, OutcomeDone
from totemd.wire.changes import ChangesMessage, Check, Checked

# The limit applies separately to the dry runs that this node requests and to those that it answers.
DRY_RUNS_MAX: Final = 16
"""Maximum number of concurrent dry runs of configuration changes."""

DRY_RUN_TIMEOUT_S: Final = 10.0


class DryRuns:
    """Dry runs of configuration changes: asks all members to validate a configuration, and answers their requests.

    `send` multicasts a message. `examine` validates a configuration text and calls back with the error, or "" if there
    is none.
    """

    def __init__(
        self,
        host: Host,
        send: Callable[[ChangesMessage], None],
        examine: Callable[[bytes, str, Callable[[str], None]], None],
    ) -> None:
        self._host = host
        self._send = send
        self._examine = examine
        self._ring: RingId | None = None
        self._members: tuple[NodeId, ...] = ()
        self._dry_runs: dict[bytes, tuple[float, dict[NodeId, str], OutcomeDone]] = {}
        self._counter = 0
        self._running_checks = 0

    @property
    def waiting(self) -> bool:
        """Whether a check of a proposed corosync.conf still waits for members' replies, and so could time out."""
        return bool(self._dry_runs)

    def ask(self, text: str, done: OutcomeDone) -> None:
        """Start a dry run: ask all members whether they would accept the configuration `text`, and pass the result to
        `done`."""
        if len(text.encode()) > TEXT_MAX_BYTES:
            done(Outcome(False, why=f"the configuration is too large: it has more than {TEXT_MAX_BYTES} bytes"))
        elif self._ring is None or self._host.sync_in_progress:
            done(
                Outcome(
                    False, why="cannot check the configuration while the ring is synchronizing; try again", again=True
                )
            )
        elif len(self._dry_runs) >= DRY_RUNS_MAX:
            done(Outcome(False, why="too many configuration checks are running; try again", again=True))
        else:
            self._counter += 1
            ident = self._host.nodeid.to_bytes(8, "big") + self._counter.to_bytes(IDENT_SIZE - 8, "big")
            self._dry_runs[ident] = (self._host.now + DRY_RUN_TIMEOUT_S, {}, done)
            self._send(Check(self._ring, ident, text.encode()))

    def enter(self, ring: RingId, members: tuple[NodeId, ...]) -> None:
        """Record the new ring after a membership change, and fail all configuration checks still in progress."""
        self._ring, self._members = ring, members
        asked, self._dry_runs = self._dry_runs, {}
        for _, _, done in asked.values():
            done(Outcome(False, why="the membership changed during the configuration check; try again", again=True))

    def asked(self, message: Check) -> None:
        """Handle a request to validate a proposed corosync.conf, and multicast whether this node would accept it."""
        try:
            if len(message.data) > TEXT_MAX_BYTES:
                raise BadPacket(
                    "changes text too long",
                    text=f"the configuration sent for a dry run has {len(message.data)} bytes, expected at "
                    f"most {TEXT_MAX_BYTES}",
                )
            text = message.data.decode()
        except UnicodeDecodeError:
            raise BadPacket(
                "changes text is not UTF-8", text="the configuration sent for a dry run is not valid UTF-8"
            ) from None
        if self._running_checks >= DRY_RUNS_MAX:
            self._send(
                Checked(
                    message.ring, message.ident, "too many configuration checks are running on this node; try again"
                )
            )
            return
        self._running_checks += 1

        def examined(reason: str) -> None:
            self._running_checks -= 1
            if message.ring == self._ring:
                self._send(Checked(message.ring, message.ident, clipped(reason)))

        self._examine(message.ident, text, examined)

    def answered(self, sender: NodeId, message: Checked) -> None:
        """Record whether a member would accept the tested configuration, and finish the dry run once all have
        replied.
        """
        entry = self._dry_runs.get(message.ident)
        if entry is None:
            return
        _, answers, done = entry
        answers[sender] = clipped(message.reason)
        if len(answers) == len(self._members):
            del self._dry_runs[message.ident]
            self._finish(answers, done)

    def expire(self) -> None:
        """End the configuration checks that have timed out, and report which members did not answer."""
        for ident, (deadline, answers, done) in list(self._dry_runs.items()):
            if deadline <= self._host.now:
                del self._dry_runs[ident]
                missing = {nodeid: "has not answered" for nodeid in self._members if nodeid not in answers}
                self._finish({**answers, **missing}, done)

    def _finish(self, answers: dict[NodeId, str], done: OutcomeDone) -> None:
        reasons = {nodeid: reason for nodeid, reason in sorted(answers.items()) if reason}
        done(Outcome(not reasons, reasons=reasons))
