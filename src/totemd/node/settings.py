"""Settings that clients can change at run time through the cmap, as in cmap_keys(7).

`totem.` timeouts and constants, `quorum.expected_votes`, `quorum.two_node` and keys under `logging.` take effect
immediately; invalid values are logged and the old ones kept. `quorum.cancel_wait_for_all` and `runtime.force_gather`
are triggers that are reset after use. Writing to `runtime.blackbox.` logs the node's state.
"""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from typing import Final, Protocol

from totemd.config import timing
from totemd.config.directives import SCHEMA
from totemd.config.logs import logging_of
from totemd.config.model import CmapEntry, CmapType, TimeoutSource, TotemParameters
from totemd.config.reload import evaluate_quorum
from totemd.config.schema import typed
from totemd.errors import ConfigError, ServiceError
from totemd.node.context import NodeContext
from totemd.node.effects import ConfigureLogs
from totemd.node.keys import BLACKBOX_PREFIX
from totemd.services.cmap import Cmap, CmapChanged
from totemd.services.votequorum.service import VoteQuorum
from totemd.totem.causes import Cause, CauseKind
from totemd.totem.ring import Ring

_DERIVED: Final = ("token_retransmit", "hold", "consensus")
TIMING_KEYS: Final = frozenset(f"totem.{key}" for key in (*timing.DEFAULTS, *_DERIVED))
QUORUM_KEYS: Final = frozenset(("quorum.expected_votes", "quorum.two_node"))
CANCEL_WAIT_FOR_ALL: Final = "quorum.cancel_wait_for_all"
FORCE_GATHER: Final = "runtime.force_gather"


class Diagnostics(Protocol):
    """The reports that are written to the log when a client requests a blackbox dump."""

    def status(self) -> Mapping[str, object]: ...

    def stats(self) -> Mapping[str, object]: ...

    def flight_record(self) -> Iterable[object]: ...


class LiveSettings:
    """Applies run-time changes of cmap settings, such as totem.token, as soon as a client has made them."""

    def __init__(
        self,
        context: NodeContext,
        cmap: Cmap,
        ring: Ring,
        votequorum: VoteQuorum | None,
        use_timing: Callable[[TotemParameters], None],
        diagnostics: Diagnostics,
    ) -> None:
        self._context = context
        self._cmap = cmap
        self._ring = ring
        self._votequorum = votequorum
        self._use_timing = use_timing
        self._diagnostics = diagnostics
        self._changed: set[str] = set()
        self._cmap.publish(FORCE_GATHER, CmapEntry(CmapType.STRING, "no"))
        for prefix in ("totem.", "quorum.", "logging.", BLACKBOX_PREFIX):
            self._cmap.track(self, prefix, prefix=True)
        self._cmap.track(self, FORCE_GATHER)

    def push(self, event: object) -> None:
        """Receive a cmap change event and schedule the changed setting to be applied."""
        # Applying the setting calls services, which a cmap listener such as this method must not do.
        if isinstance(event, CmapChanged):
            self._changed.add(event.key)
            self._context.timers.set("settings", self._context.now, self._apply_changes)

    def forget(self) -> None:
        """Discard the list of cmap changes that are waiting to be applied to the daemon.

        Called during a reload of corosync.conf. The reload both updates the cmap and applies the new settings, so they
        need not be applied again.
        """
        self._changed.clear()

    def _apply_changes(self) -> None:
        changed, self._changed = self._changed, set()
        if changed & TIMING_KEYS:
            self._apply_timing()
        if changed & QUORUM_KEYS:
            self._apply_quorum()
        if CANCEL_WAIT_FOR_ALL in changed:
            self._cancel_wait_for_all()
        if FORCE_GATHER in changed:
            self._force_gather()
        if any(key.startswith("logging.") for key in changed):
            self._apply_logging()
        if any(key.startswith(BLACKBOX_PREFIX) for key in changed):
            self._log_state()

    def _number(self, key: str) -> int | None:
        entry = self._cmap.find(key)
        return entry.value if entry is not None and isinstance(entry.value, int) else None

    def _apply_timing(self) -> None:
        context = self._context
        raw = {
            key: value for key in (*timing.DEFAULTS, *_DERIVED) if (value := self._number(f"totem.{key}")) is not None
        }
        values = timing.derive(raw, context.configuration.token_node_count)
        problem = next(timing.problems(values, raw), None)
        if problem is not None:
            context.log(
                "err",
                "CONFIG",
                f"invalid cmap setting totem.{problem[0]}: {problem[1]}; the previous values stay in effect",
            )
            return
        before = context.configuration.totem
        silence_s, source = before.silence_s, before.silence_source
        if source is not TimeoutSource.SILENCE:
            silence_s, source = timing.failure_timeout(values, raw, source)
        after = timing.parameters(
            values,
            netmtu=before.netmtu_bytes,
            cancel_hold=before.cancel_token_hold_on_retransmit,
            direct_token=before.direct_token,
            silence_s=silence_s,
            silence_source=source,
            written=raw,
            token_for_libcpg=before.token_for_libcpg,
            quarantine_wait_s=before.quarantine_wait_s,
        )
        context.configuration = replace(context.configuration, totem=after)
        self._use_timing(after)
        for key, value in values.items():
            if self._cmap.find(f"runtime.config.totem.{key}") is not None:
                self._cmap.publish(f"runtime.config.totem.{key}", CmapEntry(CmapType.U32, value))
        context.log("notice", "CONFIG", f"totem timeouts changed: the token timeout is now {values['token']} ms")

    def _apply_quorum(self) -> None:
        context = self._context
        if self._votequorum is None:
            return
        before = context.configuration
        entries = {key: entry for key, entry in before.entries.items() if key not in QUORUM_KEYS}
        try:
            for key in QUORUM_KEYS:
                directive, entry = SCHEMA.find("quorum", key.removeprefix("quorum.")), self._cmap.find(key)
                if directive is not None and entry is not None:
                    entries[key] = typed(directive, str(entry.value))
            quorum, warnings = evaluate_quorum(before, entries, before.quorum)
        except (ConfigError, ValueError) as error:
            context.log(
                "err", "CONFIG", f"invalid quorum setting in the cmap: {error}; the previous values stay in effect"
            )
            return
        for warning in warnings:
            if warning.key in QUORUM_KEYS:
                context.log("warning", "CONFIG", str(warning))
        if quorum != before.quorum:
            context.configuration = replace(before, quorum=quorum)
            self._votequorum.reconfigure(quorum)

    def _cancel_wait_for_all(self) -> None:
        if self._votequorum is None or not self._number(CANCEL_WAIT_FOR_ALL):
            return
        self._cmap.publish(CANCEL_WAIT_FOR_ALL, CmapEntry(CmapType.U8, 0))
        try:
            self._votequorum.cancel_wait_for_all()
        except ServiceError as error:
            self._context.log(
                "err",
                "VOTEQ",
                f"wait_for_all was not cancelled: {error}; to retry, set the cmap key {CANCEL_WAIT_FOR_ALL} again",
            )

    def _force_gather(self) -> None:
        entry = self._cmap.find(FORCE_GATHER)
        if entry is not None and entry.value == "no":
            return
        self._cmap.publish(FORCE_GATHER, CmapEntry(CmapType.STRING, "no"))
        self._ring.gather_again(Cause(CauseKind.REQUESTED), self._context.now)

    def _apply_logging(self) -> None:
        context = self._context
        try:
            settings = logging_of(dict(self._cmap.walk("logging.")))
        except ConfigError as error:
            context.log(
                "err", "CONFIG", f"invalid logging setting in the cmap: {error}; the logging settings are unchanged"
            )
            return
        if settings != context.configuration.logging:
            context.configuration = replace(context.configuration, logging=settings)
            context.emit(ConfigureLogs(settings))
            context.log("notice", "CONFIG", "applied the new logging settings from the cmap")

    def _log_state(self) -> None:
        """Log the node's status, statistics and recent token arrivals, like a corosync blackbox dump."""
        # The rest of what corosync's flight recorder holds is already in the log.
        for section, values in (("status", self._diagnostics.status()), ("statistics", self._diagnostics.stats())):
            for name, value in values.items():
                self._context.log("notice", "MAIN", f"{section}: {name}: {value}")
        for second in self._diagnostics.flight_record():
            self._context.log("notice", "MAIN", f"token: {second}")
