"""The health checks that name heavy users, on whichever node they are. They evaluate collected data and do no I/O."""

from collections.abc import Iterator
from typing import Final

from totemd.client.records import HostFacts
from totemd.diagnosis.finding import Finding, found, passed, unknown
from totemd.diagnosis.health.file_checks import missing_reports
from totemd.diagnosis.health.host_checks import DAY_S, of_hosts
from totemd.diagnosis.health.model import Measured, StoreStatus
from totemd.errors import printable
from totemd.ids import NodeId
from totemd.limits import CLIENT_BACKLOG_BYTES_MAX
from totemd.measures import LockUser, RewrittenFile

SLOW_CLIENT_BYTES: Final = CLIENT_BACKLOG_BYTES_MAX // 2
SLOW_CLIENT_SHARE: Final = 0.1
"""Without a report on the host, a client is named as slow if its backlog is at least this fraction of the largest."""

COPIES_ON_DISK: Final = 2
"""A replica writes a file to its journal, and then to its database."""


def slow_clients(state: Measured) -> list[Finding]:
    """Check that the clients of all daemons read their events."""
    evidence = "no client keeps falling behind"
    results = of_hosts(_slow_clients_of, evidence)(state) if state.hosts else []
    if state.status.nodeid in state.host_facts:
        return results
    own = _own_slow_clients(state)
    if own.failed:
        return [own, *(each for each in results if each.failed)]
    return results or [own]


def _slow_clients_of(_: Measured, nodeid: NodeId, host: HostFacts) -> Iterator[Finding]:
    for client in host.slow_clients or ():
        yield found(
            "slow_clients.cut_off" if client.is_cut_off else "slow_clients.behind",
            (nodeid,),
            program=printable(client.name) or "an unnamed client",
            pid=client.pid,
            uid=client.uid,
            backlog_mib=client.backlog_bytes // 2**20,
        )


def _own_slow_clients(state: Measured) -> Finding:
    """Judge the local daemon by its status, which shows only the present moment."""
    vitals = state.status.vitals
    if vitals is None:
        return unknown("the daemon has not reported on its clients")
    text = f"{vitals.client_backlog_bytes} bytes are queued for the daemon's clients"
    if vitals.client_backlog_bytes < SLOW_CLIENT_BYTES:
        return passed(text)
    # A client that keeps up can also have some output queued at this moment.
    largest_bytes = max((each.backlog_bytes for each in vitals.client_backlogs), default=0)
    named = [
        f"{printable(each.name) or 'an unnamed client'} (pid {each.pid}) is {each.backlog_bytes / 2**20:.1f} MiB behind"
        for each in vitals.client_backlogs
        if each.backlog_bytes >= largest_bytes * SLOW_CLIENT_SHARE
    ]
    return found("slow_clients", (state.status.nodeid,), clients=", ".join(named) or text)


def wear(store: StoreStatus) -> list[Finding]:
    """Check that no file keeps being rewritten at a rate that wears the disks."""
    files = store.survey.rewritten if store.survey else None
    return [*map(_rewritten, files or ())] or [passed("no file keeps being rewritten at a high rate")]


def _rewritten(file: RewrittenFile) -> Finding:
    return found(
        "files_wear.hidden" if file.is_hidden else "files_wear",
        path=printable(file.path),
        owner=printable(file.owner),
        author=printable(file.author) or "an unnamed client",
        daily_gb=COPIES_ON_DISK * file.bytes_per_s * DAY_S / 1e9,
    )


def locks(store: StoreStatus) -> list[Finding]:
    """Check that no user is near the limit on locks and leases."""
    # The limit is for the whole cluster. The node on which a user holds the most is the one to look at.
    largest: dict[str, tuple[NodeId, LockUser]] = {}
    for report in store.reports:
        for usage in () if report.is_unresponsive else report.lock_users:
            if usage.user not in largest or usage.held_here > largest[usage.user][1].held_here:
                largest[usage.user] = report.nodeid, usage
    failures = [
        found(
            "locks.full" if usage.held >= usage.limit else "locks",
            (nodeid,),
            user=printable(usage.user),
            usage=usage,
            programs=printable(usage.programs) or "no client of the store any more",
        )
        for nodeid, usage in largest.values()
    ]
    return failures or [missing_reports(store) or passed("no store reports a user near the limit on locks and leases")]
