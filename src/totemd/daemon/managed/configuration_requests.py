"""Handling of client requests that show, validate, change or roll back the cluster's replicated configuration."""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Final

import trio

from totemd.config.reload import compare
from totemd.daemon.managed.configuration_effects import ParseText
from totemd.daemon.managed.configuration_files import FileState
from totemd.daemon.managed.key_renewal import KeyRenewal
from totemd.daemon.managed.proposals import Compose, Proposer
from totemd.daemon.managed.slow_requests import answer
from totemd.errors import Code, ConfigError, OperatorError, ServiceError, TotemdError
from totemd.host.shortage.threads import in_thread
from totemd.ids import NodeId
from totemd.ipc.native.cluster_requests import Done
from totemd.managed.change import Change, HistoryEntry
from totemd.managed.key_renewal import with_keys_of
from totemd.managed.text import digest, dropped, dropped_tombstones, undone_replacements
from totemd.node import Node
from totemd.services.changes.api import Outcome
from totemd.services.changes.service import ReplicatedConfiguration

NOBODY: Final[NodeId] = 0
"""A node id that no node has, used to request a key rotation that excludes nobody.

It is passed as `new_key_without`, the argument that names a node which must not get the new encryption key.
"""

ACTIVATED_OUTCOMES: Final = ("committed", "superseded", "reverted", "rolled-back")
"""The outcomes of a configuration change which mean that it took effect, even if it was later replaced or undone."""

DRY_RUNS_MAX: Final = 20
DRY_RUN_PAUSE_S: Final = 0.5

# Parsing can block for minutes on DNS, and must not use up the threads that disk IO needs.
PARSERS_MAX: Final = 8
"""Maximum number of threads that parse configurations submitted by clients."""


class _StaleBase(OperatorError):
    """A proposed configuration is based on a version that has been superseded."""


def _guarded_edit(base: int, text: str) -> Compose:
    """Return a callback that guards a user's edit of corosync.conf against overwriting a concurrent change.

    `text` is the edited file, and `base` is the config_version that the user started from. The callback receives the
    cluster's current configuration. It returns `text` if the version is still `base`, and raises an error otherwise.
    """

    def compose(current: Change) -> str:
        if current.version != base:
            raise _StaleBase(
                f"the change is based on version {base} but the current version is {current.version}; redo it from "
                "the current version (totemctl cluster config show)"
            )
        return text

    return compose


def _check(current: str, text: str, remedy: str) -> None:
    try:
        names = dropped_tombstones(current, text)
        gone = dropped(current, text)
        replaced = undone_replacements(current, text)
        changes_keys = with_keys_of(current, text) != text
    except ConfigError as error:
        raise ServiceError(Code.INVALID_PARAM, str(error)) from None
    if names:
        raise ServiceError(
            Code.INVALID_PARAM,
            f"the proposed configuration no longer lists {', '.join(names)} as removed from the cluster, "
            f"so a removed node could rejoin. {remedy}",
        )
    if replaced:
        raise ServiceError(
            Code.INVALID_PARAM,
            f"the proposed configuration would undo the replacement of {', '.join(replaced)} by a new host, "
            "so the retired host could rejoin the cluster. Edit the current version instead, and leave the nodelist "
            "keys uuid, public_key and replaced_in unchanged",
        )
    if changes_keys:
        raise ServiceError(
            Code.INVALID_PARAM,
            "the proposed configuration changes a node's public_key, which would shut that node out. Copy the "
            "public_key lines from the current version (totemctl cluster config show)",
        )
    if gone:
        raise ServiceError(
            Code.INVALID_PARAM,
            f"the nodelist no longer contains {', '.join(gone)}: use totemctl node remove to remove a node, so "
            "that it cannot rejoin and the other nodes get a new key",
        )


class ConfigurationFront:
    """The handler for client requests that show, validate, change or roll back the replicated configuration.

    The callback `file_state` reports whether the local corosync.conf matched the cluster's version when last compared.
    """

    def __init__(
        self,
        node: Node,
        changes: ReplicatedConfiguration,
        proposer: Proposer,
        file_state: Callable[[], FileState],
        parse: ParseText,
        pump: Callable[[], None],
        renewal: KeyRenewal,
    ) -> None:
        self._node = node
        self._renewal = renewal
        self._changes = changes
        self._proposer = proposer
        self._file_state = file_state
        self._parse = parse
        self._pump = pump
        self._parsers = trio.CapacityLimiter(PARSERS_MAX)

    async def run(self, nursery: trio.Nursery) -> None:
        """Prepare to run clients' configuration requests as background tasks in `nursery`. Return immediately."""
        self._nursery = nursery

    # Client requests

    def show(self, version: int | None) -> Mapping[str, object]:
        current, active = self._changes.current(), self._changes.active()
        shown = active if version is None else self._version(version)
        file = self._file_state()
        return {
            "version": shown.version,
            "committed_version": current.version,
            "confirmed": self._changes.confirmed,
            "digest": digest(shown.text or "").hex(),
            "kind": shown.kind,
            "who": shown.who,
            "when": shown.when,
            "what": shown.what,
            "text": shown.text,
            "file": file.path,
            "edited": file.edited,
            "problem": file.problem,
            "pending": self._pending(),
        }

    def history(self) -> Mapping[str, object]:
        return {"entries": [self._entry(entry) for entry in self._changes.history()]}

    def validate(self, text: str, done: Done) -> None:
        async def validate() -> dict[str, object]:
            await self._check(text)
            deferred_keys = await self._after_restart(text)
            outcome = await self._dry_run(text)
            for _ in range(DRY_RUNS_MAX):
                if not outcome.again:
                    break
                await trio.sleep(DRY_RUN_PAUSE_S)
                outcome = await self._dry_run(text)
            return self._outcome(outcome, deferred_keys)

        self._answer(validate, done)

    def propose(
        self, text: str, base_version: int | None, rollback_after_s: int, who: str, what: str, done: Done
    ) -> None:
        base = self._changes.current().version if base_version is None else base_version
        compose = _guarded_edit(base, text)

        async def propose() -> dict[str, object]:
            await self._check(text)
            deferred_keys = await self._after_restart(text)
            outcome = await self._proposer.propose(
                "edit", compose, who=who, what=what or "edited", rollback_after_s=rollback_after_s
            )
            return self._outcome(outcome, deferred_keys)

        self._answer(propose, done)

    def roll_back(self, version: int | None, who: str, done: Done) -> None:
        base = self._changes.current()
        entry = self._version(self._version_before() if version is None else version)
        if entry.text is None:
            raise ServiceError(
                Code.NOT_EXIST, f"cannot roll back: the text of version {entry.version} is no longer kept"
            )
        earlier = entry.text

        async def propose() -> dict[str, object]:
            text = await in_thread(with_keys_of, base.text, earlier, abandon_on_cancel=True, limiter=self._parsers)
            # Pin the base: a change committed meanwhile, such as a removal, would bypass the check and be undone.
            compose = _guarded_edit(base.version, text)
            await self._check(
                text,
                f"Rolling back to version {entry.version} would erase the record of a node's removal: "
                "edit the current version instead",
            )
            deferred_keys = await self._after_restart(text)
            what = f"back to version {entry.version}"
            return self._outcome(await self._proposer.propose("rollback", compose, who=who, what=what), deferred_keys)

        self._answer(propose, done)

    def rotate_key(self, who: str, done: Done) -> None:
        if self._node.encrypted_envelope is None:
            raise ServiceError(
                Code.NOT_SUPPORTED, "this ring is unencrypted (crypto_cipher: none), so there is no key to rotate"
            )

        async def propose() -> dict[str, object]:
            return self._outcome(
                await self._proposer.propose(
                    "rotate-key", lambda current: current.text, who=who, what="a new key", new_key_without=NOBODY
                )
            )

        self._answer(propose, done)

    def renew_keys(self, without: Sequence[str], forget_removed: bool, who: str, done: Done) -> None:
        async def renew() -> dict[str, object]:
            return self._outcome(await self._renewal.renew(without, who, forget_removed))

        self._answer(renew, done)

    # Helpers

    async def _dry_run(self, text: str) -> Outcome:
        decided = trio.Event()
        outcomes: list[Outcome] = []

        def answered(outcome: Outcome) -> None:
            outcomes.append(outcome)
            decided.set()

        self._node.set_time(trio.current_time())
        self._changes.dry_run(text, answered)
        self._pump()
        await decided.wait()
        return outcomes[0]

    def _answer(self, work: Callable[[], Awaitable[dict[str, object]]], done: Done) -> None:
        self._nursery.start_soon(answer, self._node, self._pump, work, done)

    async def _after_restart(self, text: str) -> list[str]:
        """Return the configuration keys that `text` changes and that take effect only after a restart of the daemon."""
        try:
            parsed = await in_thread(self._parse, text, abandon_on_cancel=True, limiter=self._parsers)
        except TotemdError, OSError:
            # Every node will report the error when it validates the text.
            return []
        if parsed is None:
            return []
        return [change.key for change in compare(self._node.configuration, parsed).kept]

    async def _check(
        self,
        text: str,
        remedy: str = "Copy the list of removed nodes (the section 'removed') "
        "from the current corosync.conf into your new version",
    ) -> None:
        """Validate a proposed corosync.conf. Raises ServiceError.

        The text must parse, and must keep every node of the current nodelist. It must also keep every entry of the
        "removed" section, which stops removed nodes from rejoining the cluster.
        """
        # Only `totemctl node remove` may drop a node from the nodelist. It adds an entry to the "removed" section,
        # which keeps the node out and must stay.
        # Parse in a thread, so that a slow text does not hold up the ring.
        await in_thread(
            _check, self._changes.current().text, text, remedy, abandon_on_cancel=True, limiter=self._parsers
        )

    def _version(self, version: int) -> HistoryEntry | Change:
        for change in (self._changes.active(), self._changes.current()):
            if change.version == version:
                return change
        for entry in reversed(self._changes.history()):
            if entry.version == version and entry.outcome in ACTIVATED_OUTCOMES:
                return entry
        raise ServiceError(Code.NOT_EXIST, f"there is no version {version} in the history of the configuration")

    def _version_before(self) -> int:
        current = self._changes.current().version
        versions = [
            e.version for e in self._changes.history() if e.outcome in ACTIVATED_OUTCOMES and e.version < current
        ]
        if not versions:
            raise ServiceError(Code.NOT_EXIST, "there is no previous version of the configuration to roll back to")
        return max(versions)

    def _outcome(self, outcome: Outcome, after_restart: Sequence[str] = ()) -> dict[str, object]:
        return {
            "accepted": outcome.accepted,
            "version": outcome.version,
            "reasons": self._reasons(outcome.reasons),
            "why": outcome.why,
            "undecided": outcome.undecided,
            "quorate": outcome.quorate,
            "after_restart": list(after_restart),
        }

    def _entry(self, entry: HistoryEntry) -> dict[str, object]:
        return {
            "version": entry.version,
            "base_version": entry.base_version,
            "kind": entry.kind,
            "who": entry.who,
            "when": entry.when,
            "what": entry.what,
            "outcome": entry.outcome,
            "reasons": self._reasons(entry.reasons),
            "why": entry.why,
            "has_text": entry.text is not None,
        }

    def _reasons(self, reasons: Mapping[NodeId, str]) -> list[dict[str, object]]:
        return [
            {"nodeid": nodeid, "name": self._name(nodeid), "reason": reason}
            for nodeid, reason in sorted(reasons.items())
        ]

    def _pending(self) -> dict[str, object] | None:
        pending = self._changes.pending()
        if pending is None:
            return None
        refused, unable = pending["refused"], pending["unable"]
        assert isinstance(refused, dict)
        assert isinstance(unable, dict)
        return {**pending, "refused": self._reasons(refused), "unable": self._reasons(unable)}

    def _name(self, nodeid: NodeId) -> str:
        node = self._node.configuration.node(nodeid)
        return "" if node is None else node.name or node.address
