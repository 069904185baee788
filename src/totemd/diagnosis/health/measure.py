"""Collects the inputs of the health checks from totemd and totemd-files. Every wait has a timeout."""

import os
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from itertools import chain, pairwise
from typing import Final

lazy from cryptography.x509 import load_pem_x509_certificate

from totemd.client import blocking
from totemd.client import files as file_requests
from totemd.client._decoding import decode
from totemd.client._files import Files, files_at, opened
from totemd.client.errors import Refused, TotemdClientError, TryAgain
from totemd.client.records import HistoryEvent, HostReport, Node, Status
from totemd.diagnosis.finding import Finding, found, not_applicable, passed, unknown
from totemd.diagnosis.health.file_checks import is_nearly_full
from totemd.diagnosis.health.host_reports import current_hosts
from totemd.diagnosis.health.model import Measured, StoreStatus, Validity
from totemd.files.core.survey_results import SurveyResults
from totemd.files.usage import usage
from totemd.firewall.status import UNUSED, Shared, read_shared
from totemd.ha.admin.access import Access
from totemd.ha.core.model.paths import ROOT
from totemd.ha.core.model.snapshot import Snapshot
from totemd.ha.status import View
from totemd.host.web.settings import AUTHORITY, SETTINGS
from totemd.measures import SLOW_COUNT, SLOW_S
from totemd.record import replace
lazy from totemd.diagnosis.store_startup import store_absence
lazy from totemd.firewall.endpoints import CutOff, cut_off
lazy from totemd.ha.storage.drbd.core import Disk
lazy from totemd.ha.storage.drbd.resource import devices

TIMEOUT_S: Final = 3.0
"""The default number of seconds that a health check waits for each reply, test message or test write."""

CONCLUSIVE_S: Final = 1.0
"""A health check that times out counts as failed only if it waited at least this many seconds.

After a shorter wait, its result is "unknown".
"""

TOKEN_OVERDUE_S: Final = 1.0
POLL_MIN_S: Final = 0.005
POLL_S: Final = 0.1
_USAGE_DEPTH: Final = 4
CLIENT_NAME: Final = "totemctl health"


def measure(
    status: Status,
    nodes: tuple[Node, ...],
    events: tuple[HistoryEvent, ...],
    *,
    daemon_socket: str | None,
    store_socket: str | None,
    probe: bool,
    timeout_s: float = TIMEOUT_S,
    routine: bool = False,
    service_files: Snapshot | None = None,
) -> Measured:
    """Test message delivery in the ring and writes in totemd-files, and return the input for the health checks.

    `status`, `nodes` and `events` come from the daemon and are included in the result. `store_socket` is the socket of
    totemd-files, or None if totemd-files is not set up.

    With `probe`, send a test message and an empty test write. Without `probe`, or if the user lacks permission, only
    observe the token and the pending messages and writes. The state of all replicas is always queried, which needs no
    privileges. A `routine` run is one of a series, and accepts older reports from the other members.
    `service_files` are those of the last result.
    """
    now = time.time()
    # Ask first, so that the hosts are inspected during the other waits.
    _read_hosts(daemon_socket, timeout_s, 0.0, routine=routine)
    try:
        delivery = _timed(lambda: _probe_ring(daemon_socket, timeout_s)) if probe else None
        delivery = delivery or _watch_ring(status, daemon_socket, timeout_s)
    except TotemdClientError as error:
        delivery = unknown(f"cannot test message delivery: {error}")
    reply, store, commit = _measure_store(store_socket, probe, timeout_s, routine=routine)
    if reply.failed:
        reply = replace(reply, nodes=(status.nodeid,))
    if store and store.survey and store.survey.is_stalled and not delivery.failed:
        text = (
            f"a multicast from totemd-files has not reached all ring members after {store.survey.undelivered_s:.0f} s"
        )
        delivery = found("symptom", text=text)
    view, failure = (
        _read_services(daemon_socket, store_socket, timeout_s, service_files) if store and store.entries else (None, "")
    )
    hosts = _read_hosts(daemon_socket, timeout_s, 0.0 if delivery.failed else timeout_s, routine=True)
    firewall = _read_firewall(store_socket, nodes, view, timeout_s) if store and store.entries else (UNUSED, ())
    services = view.overview() if view else None
    state = Measured(now, status, nodes, events, delivery, reply, store, commit, services, failure, hosts, *firewall)
    if view is not None:
        state = replace(state, service_files=view.snapshot, view=view)
    if store and store.entries:
        state = _with_authority(state, store_socket, timeout_s)
    # A server that has missed writes to its disk has also missed their record, and cannot report while it is alone.
    if store and commit is None:
        return replace(state, outdated_disks=_read_outdated_disks())
    return state


def _with_authority(state: Measured, socket: str | None, timeout_s: float) -> Measured:
    try:
        with opened(files_at(socket, CLIENT_NAME, timeout_s)) as files:
            files.stat(SETTINGS)
            text = files.get(AUTHORITY).data or b""
        certificate = load_pem_x509_certificate(text)
    except ValueError:
        return replace(state, authority_error=f"{AUTHORITY} is damaged: run totemctl web enable")
    except TotemdClientError as error:
        is_disabled = isinstance(error, Refused) and error.code in ("not_found", "not_a_directory")
        return state if is_disabled else replace(state, authority_error=f"cannot read {AUTHORITY}: {error}")
    dates = Validity(certificate.not_valid_before_utc.timestamp(), certificate.not_valid_after_utc.timestamp())
    return replace(state, authority=dates)


def _read_outdated_disks() -> tuple[str, ...]:
    behind = (Disk.OUTDATED, Disk.INCONSISTENT)
    with suppress(OSError):
        return tuple(f"/dev/drbd{minor}" for minor, volume in devices().items() if volume.disk in behind)
    return ()


def _read_firewall(
    socket: str | None, nodes: tuple[Node, ...], view: View | None, timeout_s: float
) -> tuple[Shared | None, tuple[CutOff, ...]]:
    with suppress(TotemdClientError), opened(files_at(socket, CLIENT_NAME, timeout_s)) as files:
        if not (shared := read_shared(files)).is_enabled:
            return shared, ()
        return shared, cut_off(files, shared, nodes, view.snapshot if view else None)
    return None, ()


def _read_hosts(socket: str | None, timeout_s: float, wait_s: float, *, routine: bool) -> tuple[HostReport, ...] | None:
    with suppress(TotemdClientError), blocking.connect(socket, name=CLIENT_NAME, timeout_s=timeout_s) as client:
        return current_hosts(client, wait_s, routine=routine)
    return None


def _timed(probe: Callable[[], Finding | None]) -> Finding | None:
    """Run a probe, and add the fact `seconds` if it passes. A slow one is repeated, to rule out one stall."""
    times: list[float] = []
    while True:
        began = time.monotonic()
        if (result := probe()) is None or result.failed:
            return result
        times.append(time.monotonic() - began)
        if times[0] < SLOW_S or len(times) == SLOW_COUNT:
            return replace(result, facts={**result.facts, "seconds": sorted(times)[len(times) // 2]})


def _read_services(
    daemon_socket: str | None, store_socket: str | None, timeout_s: float, previous: Snapshot | None
) -> tuple[View | None, str]:
    """Read the state of the highly available services, and return (state, error message).

    The state is None after an error, or if no service was ever defined. The message is "" if there was no error.
    """
    try:
        with opened(files_at(store_socket, CLIENT_NAME, timeout_s)) as files:
            files.stat(ROOT)
            with blocking.connect(daemon_socket, name=CLIENT_NAME, timeout_s=timeout_s) as daemon:
                return Access(daemon, files, previous=previous).view(), ""
    except TotemdClientError as error:
        unused = isinstance(error, Refused) and error.code == "not_found"
        return None, "" if unused else f"cannot read the state of the highly available services: {error}"


def _polls(timeout_s: float) -> Iterator[None]:
    deadline, pause_s = time.monotonic() + timeout_s, POLL_MIN_S
    yield
    while time.monotonic() < deadline:
        time.sleep(pause_s)
        pause_s = min(2 * pause_s, POLL_S)
        yield


def _timed_out(what: str, timeout_s: float) -> Finding:
    text = f"{what} within {timeout_s:g} s"
    return found("symptom", text=text) if timeout_s >= CONCLUSIVE_S else unknown(text)


def _probe_ring(socket: str | None, timeout_s: float) -> Finding | None:
    """Test message delivery by joining a temporary process group, which sends one message through the ring.

    Return None if this user may not join groups.
    """
    with blocking.connect(socket, name=CLIENT_NAME, timeout_s=timeout_s) as client:
        try:
            with suppress(TryAgain):
                group = client.join(f"health-{os.urandom(8).hex()}", timeout_s=timeout_s)
                if group.next_event(timeout_s) is not None:
                    return passed("a test message was delivered")
        except Refused as refusal:
            if refusal.code != "access":
                raise
            return None
    return found("symptom", text=f"a test message was not delivered within {timeout_s:g} s")


def _watch_ring(first: Status, socket: str | None, timeout_s: float) -> Finding:
    if first.vitals is None:
        return unknown("the daemon has not reported whether the ring is delivering messages")
    flowing = passed("the token circulates and no message is stuck (no test message was sent)")
    if _has_progressed(first, first):
        return flowing
    with blocking.connect(socket, name=CLIENT_NAME, timeout_s=timeout_s) as client:
        samples = chain([first], (client.status() for _ in _polls(timeout_s)))
        if any(_has_progressed(before, now) for before, now in pairwise(samples)):
            return flowing
    return _timed_out("the ring made no progress in passing the token or delivering messages", timeout_s)


def _has_progressed(before: Status, now: Status) -> bool:
    # Each new ring restarts the sequence numbers, and its synchronization advances them without serving any client.
    serving = all(each.ring_state == "operational" and not each.syncing for each in (before, now))
    if before.vitals is None or now.vitals is None or before.ring != now.ring or not serving:
        return False
    is_idle = not now.vitals.pending_packets and now.vitals.token_overdue_s < TOKEN_OVERDUE_S
    return is_idle or now.vitals.delivered_seq > before.vitals.delivered_seq


def _measure_store(
    socket: str | None, probe: bool, timeout_s: float, *, routine: bool
) -> tuple[Finding, StoreStatus | None, Finding | None]:
    if socket is None:
        text = (
            "the shared files are not checked: totemd-files.service is not enabled, "
            "or the daemon uses a non-default socket and TOTEMD_FILES_SOCKET is not set"
        )
        return not_applicable(text), None, None
    began = time.monotonic()
    try:
        with opened(files_at(socket, CLIENT_NAME, timeout_s)) as files:
            # Start the survey first, so that its timeout runs during the other waits.
            _survey(files, 0.0, routine=routine)
            status = _settled_status(files, timeout_s)
            commit = None
            if status.writable:
                commit = _timed(lambda: _probe_store(files, timeout_s)) if probe else None
                commit = commit or _watch_store(files, status, timeout_s)
                status = _settled_status(files, timeout_s)
            status = replace(status, survey=_survey(files, timeout_s, routine=True))
            status = with_usage(files, status)
    except TotemdClientError as error:
        # Other users have lower limits, so only a refusal of root shows that the store takes no clients.
        if isinstance(error, Refused) and error.code == "no_resources" and os.geteuid() == 0:
            return found("files_store.connections", error=error.message), None, None
        if isinstance(error, Refused) or isinstance(error.__context__, PermissionError):
            text = f"cannot query totemd-files: {error}"
            return found("unknown.access", text=text), None, None
        if timeout_s < CONCLUSIVE_S and time.monotonic() >= began + timeout_s:
            return _timed_out("totemd-files did not answer", timeout_s), None, None
        return store_absence(socket, error), None, None
    return passed("totemd-files answers"), status, commit


def with_usage(files: Files, status: StoreStatus) -> StoreStatus:
    """Add who uses the space, if the files are nearly full. The warning does without if the store does not tell."""
    if is_nearly_full(status):
        with suppress(TotemdClientError):
            return replace(status, usage=files.call(usage("/", _USAGE_DEPTH)))
    return status


def surveyed(files: Files, status: Mapping[str, object]) -> StoreStatus:
    """Return a reply to `files_status` with the reports of all replicas, which tell who can store a write."""
    return replace(decode(StoreStatus, status), survey=_survey(files, TIMEOUT_S, routine=True))


def _survey(files: Files, timeout_s: float, *, routine: bool) -> SurveyResults:
    """Query the state of every node's replica."""
    for _ in _polls(timeout_s):
        results = decode(SurveyResults, files.call(file_requests.survey(routine=routine)))
        if results.is_final:
            break
    return results


def _settled_status(files: Files, timeout_s: float) -> StoreStatus:
    """Return the status of totemd-files, after waiting up to `timeout_s` for a temporary read-only state to end.

    The files are briefly read-only after a start or a membership change, which is not a fault.
    """
    for _ in _polls(timeout_s):
        status = decode(StoreStatus, files.status())
        catching_up = status.behind and not status.reason
        if not catching_up and status.reason not in ("apart", "comparing"):
            return status
    return decode(StoreStatus, files.status())


def _probe_store(files: Files, timeout_s: float) -> Finding | None:
    """Test that the replicated file system commits an empty write. Return None if this user may not make one."""
    try:
        files.barrier(timeout_s=timeout_s)
    except Refused as refusal:
        if refusal.code == "access":
            return None
        return found("symptom", text=f"a test write was not committed within {timeout_s:g} s ({refusal.code})")
    return passed("a test write was committed")


def _watch_store(files: Files, first: StoreStatus, timeout_s: float) -> Finding:
    if first.committed >= first.applied or any(
        decode(StoreStatus, files.status()).committed >= first.applied for _ in _polls(timeout_s)
    ):
        return passed("earlier writes to the shared files are all committed (no test write was sent)")
    return _timed_out("a pending write was not committed", timeout_s)
