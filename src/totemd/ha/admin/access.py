"""Reads the services' state from the local daemon and store, and writes their settings."""

import random
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from math import inf
from typing import Final

from totemd.client import Files
from totemd.client import files as file_requests
from totemd.client._decoding import decode
from totemd.client.blocking import BlockingClient
from totemd.client.errors import Refused
from totemd.client.files import FileEntry
from totemd.client.records import WitnessStatus
from totemd.documents import encode
from totemd.files.core.survey_results import UNRESPONSIVE_S, StoreReport, SurveyResults
from totemd.files.trust import root_only
from totemd.ha.core.model.definitions import Definition, Policy
from totemd.ha.core.model.paths import DEFINITIONS, LOGS, NODES, OWNERS, POLICY, ROOT
from totemd.ha.core.model.snapshot import Snapshot
from totemd.ha.forecast.voters import Replica
from totemd.ha.status import (
    EXPOSED,
    View,
)
from totemd.ids import NodeId
from totemd.limits import FILES_STEPS_MAX, MESSAGE_SIZE_MAX
from totemd.ownership.rules import OwnerRecord
from totemd.ownership.runners import RUNNER_ENTRY
from totemd.record import replace
from totemd.releases import is_too_old

PAUSE_MAX_S: Final = 2.0
REPORTS_WAIT_S: Final = 1.0
REPORT_VALID_S: Final = 5.0
SURVEY_POLL_S: Final = 0.002
SURVEY_WAIT_S: Final = 0.1
"""Stores that work answer sooner. One that hangs must not hold up the commands on the other nodes."""
CONFLICTS_S: Final = 30.0
"""How long a write is retried while it conflicts with other clients' changes."""


_DIRECTORIES: Final = (ROOT, DEFINITIONS, OWNERS, NODES)
WRITES_MAX: Final = FILES_STEPS_MAX - len(_DIRECTORIES) - 1
"""The number of files that `Access.write` can change beside the policy."""

type Writes = Mapping[str, Definition | Policy | OwnerRecord | None]
"""A set of changes to the replicated files: maps each path to its new content, or to None to delete it."""


def pause(polled_at: float, least_s: float) -> None:
    """Sleep after a poll that began at `polled_at`, so that a slow host has time for the work that is awaited."""
    time.sleep(max(least_s, min(PAUSE_MAX_S, 4 * (time.monotonic() - polled_at))))


class Access:
    """A connection to the services' files. With `logs`, views include the failure logs that the user may read."""

    def __init__(
        self, daemon: BlockingClient, files: Files, *, logs: bool = False, previous: Snapshot | None = None
    ) -> None:
        """`previous` saves the parsing of the files that have not changed since."""
        self.preconditions: list[Callable[[View], None]] = []
        """Each sees every view on which a change is based, and may raise Refused."""
        self.review: Callable[[View, Writes], None] = lambda view, writes: None
        """Sees the files that are about to be written, and may raise Refused."""
        self.written: dict[str, int] = {}
        """The version that `write` last gave each path."""
        self.daemon = daemon
        self.files = files
        self._with_logs = logs
        self._contents: dict[str, tuple[int, bytes]] = {}
        self._previous = previous
        self._read_version: int | None = None
        """The version of the shared files that this connection has read last."""
        self._reports_due = inf
        self._survey_wait_s = SURVEY_WAIT_S
        """How long the next view waits for the stores' reports."""

    def view(self) -> View:
        """Return a snapshot of the highly available services, together with the ring's membership and quorum."""
        store = self.files.status()
        snapshot = self._previous
        if snapshot is None or store["version"] != self._read_version:
            snapshot = self._snapshot()
        ring = self.daemon.status()
        present = ring.service_runners or {}
        replicas = [decode(Replica, copy) for copy in store["copies"]]
        if store["writable"]:
            reports = self._store_reports()
            replicas = [_as_reported(replica, reports.get(replica.nodeid)) for replica in replicas]
        logs = {path: data for path, (_, data) in self._contents.items() if path.startswith(f"{LOGS}/")}
        read_only = "" if store["writable"] else store["text"]
        views = self._witness_views(ring.nodeid) if ring.witness and not read_only else {}
        return View(snapshot, ring, self.daemon.nodes(), present, read_only, replicas, logs, self._entries(), views)

    def await_stores(self) -> None:
        """Let the next view wait until each store has reported, or counts as unresponsive."""
        self._survey_wait_s = UNRESPONSIVE_S + REPORTS_WAIT_S

    def _store_reports(self) -> dict[NodeId, StoreReport]:
        """Return what the stores last said about their disks, as health does."""
        due = time.monotonic() + self._survey_wait_s
        self._survey_wait_s = 0.0
        pause_s = SURVEY_POLL_S
        while True:
            try:
                survey = decode(SurveyResults, self.files.call(file_requests.survey(routine=True)))
            except Refused:
                # The status must work even if the store has just lost its daemon.
                return {}
            if survey.is_final or time.monotonic() >= due:
                return {report.nodeid: report for report in survey.stores}
            time.sleep(pause_s)
            pause_s = min(2 * pause_s, REPORTS_WAIT_S / 10)

    def _witness_views(self, me: NodeId) -> dict[NodeId, WitnessStatus]:
        """Return how the other members see the witness. Only the first call waits for their reports."""
        self._reports_due = min(self._reports_due, time.monotonic() + REPORTS_WAIT_S)
        while True:
            others = [one for one in self.daemon.hosts() if one.nodeid != me]
            recent = {one.nodeid: one.host for one in others if one.host and (one.age_s or 0.0) < REPORT_VALID_S}
            if len(recent) == len(others) or time.monotonic() >= self._reports_due:
                return {nodeid: host.witness for nodeid, host in recent.items() if host.witness}
            time.sleep(REPORTS_WAIT_S / 50)

    def _entries(self) -> list[bytes]:
        try:
            return [one.entries[RUNNER_ENTRY] for one in self.daemon.member_records() if RUNNER_ENTRY in one.entries]
        except Refused:
            # The status must work even if this daemon keeps no member records.
            return []

    def _snapshot(self) -> Snapshot:
        """Read the replicated files that define the highly available services and record their state."""
        self._read_version = None
        version = None
        try:
            tree = self.files.read_tree(ROOT)
            entries = tree.entries
            version = tree.version
        except Refused:
            # The tree is missing, or the store is too busy to read it at once.
            entries = self._listing()
        self._contents = {}
        for entry in entries:
            if entry.kind == "file" and (content := self._read(entry)):
                self._contents[entry.path] = content
        exposed = self._contents.keys() - {one.path for one in root_only(entries)}
        snapshot = Snapshot(self._contents | {path: (self._contents[path][0], b"") for path in exposed}, self._previous)
        snapshot.exposed = exposed & snapshot.invalid.keys()
        snapshot.invalid.update(dict.fromkeys(snapshot.exposed, EXPOSED))
        self._previous = snapshot
        self._read_version = version
        return snapshot

    def _listing(self) -> tuple[FileEntry, ...]:
        try:
            return self.files.stat(ROOT), *self.files.list(ROOT, whole=True)
        except Refused as error:
            if error.code != "not_found":
                raise
        return ()

    def _read(self, entry: FileEntry) -> tuple[int, bytes] | None:
        """Return a file's version and content, or None if it is gone."""
        is_log = entry.path.startswith(f"{LOGS}/")
        if is_log and not self._with_logs:
            return entry.version, b""
        try:
            if entry.data is None:
                entry = self.files.get(entry.path)
        except Refused as error:
            if error.code == "not_found":
                return None
            if not (is_log and error.code == "access"):
                raise
        return entry.version, entry.data or b""

    def check_daemon(self) -> None:
        """Raise Refused if an upgrade of this node has skipped a release, and left its daemon running."""
        if is_too_old(self.daemon.welcome.version):
            raise Refused("invalid", "the running daemon is too old for this command: upgrade and restart it")

    def current_view(self) -> View:
        """Return a view on which a change may be based. This needs quorum."""
        self.check_daemon()
        self.files.barrier()
        view = self.view()
        for precondition in self.preconditions:
            precondition(view)
        return view

    def rehearse(self, decide: Callable[[View], Writes]) -> bool:
        """Make the checks of `write`, and return whether it would change anything."""
        view = self.current_view()
        writes = decide(view)
        if writes:
            check_writable(view, writes)
            self.review(view, writes)
        return bool(writes)

    def write(self, decide: Callable[[View], Writes], *, despite_maintenance: bool = False) -> int:
        """Write the files that `decide` returns for the current state, in one transaction.

        Return the file system's new version, or 0 if there was nothing to write.
        """
        began = time.monotonic()
        while True:
            view = self.current_view()
            snapshot, writes = view.snapshot, decide(view)
            if not writes:
                return 0
            check_writable(view, writes, despite_maintenance=despite_maintenance)
            self.review(view, writes)
            steps: list[dict[str, object]] = [
                {"do": "directory", "path": one, "may_exist": True, "mode": 0o755} for one in _DIRECTORIES
            ]
            # Every operation rewrites the policy, so two that were decided at the same time conflict.
            for path, document in {POLICY: snapshot.policy, **writes}.items():
                step: dict[str, object] = (
                    {"do": "remove"} if document is None else {"do": "put", "data": encode(document), "mode": 0o644}
                )
                steps.append({**step, "path": path, "if_version": snapshot.versions.get(path, 0)})
            try:
                version = self.change(steps)
                self.written |= dict.fromkeys(writes, version)
                return version
            except Refused as error:
                spent_s = time.monotonic() - began
                if error.code not in ("conflict", "exists", "not_found") or spent_s > CONFLICTS_S:
                    raise
            time.sleep(random.uniform(0, min(spent_s, 1)))

    def change(self, steps: Sequence[Mapping[str, object]]) -> int:
        """Apply a transaction as root, and return its version."""
        try:
            # The store accepts `caller` only from root, and from an on-call token for a restart, move or drain.
            return self.files.change(steps, caller=("root", "root"))
        except Refused as error:
            if error.code == "access":
                raise Refused("access", "only root may change the cluster's services") from None
            raise


def _as_reported(replica: Replica, report: StoreReport | None) -> Replica:
    if report is None:
        return replica
    return replace(replica, here=replica.here and not report.is_unresponsive, disk_fails=report.cannot_write)


def fits_one_transaction(writes: Writes) -> bool:
    """Return whether `Access.write` can store all of these. The rest of a frame suffices for the steps' other keys."""
    size = sum(map(len, writes)) + sum(len(encode(document)) for document in writes.values() if document)
    return len(writes) <= WRITES_MAX and size <= MESSAGE_SIZE_MAX


def check_writable(view: View, paths: Collection[str], *, despite_maintenance: bool = False) -> None:
    """Raise Refused if unsafe permissions, a damaged policy or maintenance forbid a change of `paths`."""
    snapshot = view.snapshot
    if snapshot.exposed.intersection((POLICY, *paths)):
        raise Refused("invalid", f"nothing was changed, because a service settings file is unsafe; {EXPOSED}")
    if POLICY in snapshot.invalid and not (despite_maintenance and POLICY in paths):
        raise Refused("invalid", f"{POLICY} is invalid: run `totemctl service maintenance off` first")
    if despite_maintenance:
        return
    if snapshot.policy.maintenance:
        raise Refused("invalid", "maintenance is on: run `totemctl service maintenance off` first")
    for path in paths:
        if path.startswith((DEFINITIONS, OWNERS)):
            check_not_frozen(view, path.rpartition("/")[2])


def check_not_frozen(view: View, name: str) -> None:
    """Raise Refused if the service `name` has its own maintenance on."""
    if (definition := view.snapshot.definitions.get(name)) and definition.maintenance:
        raise Refused("invalid", f"maintenance is on for {name}: run `totemctl service maintenance off {name}` first")
