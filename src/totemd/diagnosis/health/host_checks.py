"""The health checks of what users depend on: mounts, latency, and each host's files, units and resources."""

from collections.abc import Callable, Iterator
from typing import Final

from totemd.client.records import DiskUsage, Hearing, HostFacts, UnitFacts
from totemd.diagnosis.absences import is_managed
from totemd.diagnosis.finding import Finding, Outcome, found, not_applicable, passed, unknown
from totemd.diagnosis.health.file_checks import DISK_LOW_BYTES, missing_reports, without_store
from totemd.diagnosis.health.model import Measured
from totemd.diagnosis.names import counted
from totemd.diagnosis.ring import CRASH_LOOP_MIN
from totemd.diagnosis.rules import RULES
from totemd.errors import printable
from totemd.files import MOUNT_UNIT
from totemd.ids import NodeId
from totemd.measures import SLOW_S, Mount
from totemd.naming import join_texts, mention, say

CONNECTIONS_HIGH_SHARE: Final = 0.8
DISK_LOW_SHARE: Final = 0.05
MEMORY_LOW_BYTES: Final = 256 * 2**20
MEMORY_LOW_SHARE: Final = 0.02
SUSPECT_LINK_MS: Final = 50.0
"""A round trip this long explains slow messages and writes. Alone it is no fault."""
CPU_FULL_PERCENT: Final = 95.0

DAY_S: Final = 86400
CERTIFICATE_NOTICE_S: Final = 14 * DAY_S
AUTHORITY_NOTICE_S: Final = 90 * DAY_S
TOKEN_NOTICE_S: Final = 7 * DAY_S

FILES_UNIT: Final = "totemd-files.service"
_ALWAYS_ON: Final = ("totemd-web.service", "totemd-alerts.service")
"""The units that must run if they are enabled. Other checks judge the rest."""

_SHORTAGES: Final = {
    "tasks": "host_resources.tasks",
    "file descriptors": "host_resources.descriptors",
    "memory": "host_resources.allocation",
}
_UNMEASURED: Final = (Outcome.FAILED, Outcome.UNKNOWN)

HostCheck = Callable[[Measured, NodeId, HostFacts], Iterator[Finding]]


def _missing_hosts(state: Measured) -> Finding | None:
    """Return the result of a check that has found no fault, if it has not heard from all hosts."""
    if state.hosts is None:
        return unknown("the hosts were not inspected")
    known = state.host_facts
    if silent := tuple(each.nodeid for each in state.hosts if each.nodeid not in known):
        return found("unknown.host", silent)
    return None


def of_hosts(check: HostCheck, evidence: str) -> Callable[[Measured], list[Finding]]:
    """Wrap a check of one host, so that it runs for each member that reports."""

    def condition(state: Measured) -> list[Finding]:
        if state.hosts == ():
            return [not_applicable("no member reports on its host")]
        known = state.host_facts
        if failures := [each for nodeid, facts in known.items() for each in check(state, nodeid, facts)]:
            return failures
        if missing := _missing_hosts(state):
            return [missing]
        return [passed(say("{} ({} of {} members report)", evidence, len(known), len(state.status.members)))]

    return condition


def restart(state: Measured, nodeid: NodeId, host: HostFacts) -> Iterator[Finding]:
    """Check that the node would come back after a restart or a reboot."""
    for fault in host.faults:
        code = f"restart.{fault.kind}"
        if fault.kind.startswith("key") and len(state.nodes) == 1:
            code = "restart.only_key"
        elif fault.kind == "state_missing" and is_managed(state.status):
            code = "restart.identity"
        error = printable(fault.error or f"{fault.path} is missing")
        yield found(code if code in RULES else "restart", (nodeid,), path=printable(fault.path), error=error)
    for unit in host.units:
        # With corosync, many administrators start a node by hand after a reboot.
        is_needed = (unit is host.units[0] or unit.name == FILES_UNIT) and is_managed(state.status)
        if unit.state != "stopped" and (unit.startup == "masked" or (unit.startup == "disabled" and is_needed)):
            yield found(f"restart.{unit.startup}", (nodeid,), unit=printable(unit.name))


def units(_: Measured, nodeid: NodeId, host: HostFacts) -> Iterator[Finding]:
    """Check that totemd's own units run. A frozen daemon could not have reported."""
    for unit in host.units[1:]:
        if unit.error:
            yield found("units.failing", (nodeid,), unit=printable(unit.name), error=printable(unit.error))
        elif unit.state == "frozen" or (
            unit.name in _ALWAYS_ON and (unit.startup, unit.state) == ("enabled", "stopped")
        ):
            yield found(f"units.{unit.state}", (nodeid,), unit=printable(unit.name))
        if unit.crashes >= CRASH_LOOP_MIN:
            yield found("units.crash_loop", (nodeid,), unit=printable(unit.name), count=unit.crashes)


def certificate(_: Measured, nodeid: NodeId, host: HostFacts) -> Iterator[Finding]:
    """Check that the web UI's certificate has not expired, and that its renewal is not overdue."""
    left_s = host.web_certificate_s
    if left_s is None:
        return
    # Short-lived certificates are usually renewed when a third of their time is left.
    notice_s = min(CERTIFICATE_NOTICE_S, (host.web_certificate_lifetime_s or 0) / 4)
    if left_s < 0:
        yield found("web_certificate", (nodeid,))
    elif left_s < notice_s:
        yield found("web_certificate.expiring", (nodeid,), left=_days(left_s))


def authority(state: Measured) -> Finding:
    """Check the dates of the cluster's certificate authority."""
    if state.authority_error:
        return unknown(state.authority_error)
    if state.authority is None:
        return not_applicable("remote access is not enabled, or the shared files are unavailable")
    left_s = state.authority.end - state.time
    if left_s < 0:
        return found("web_authority", problem="has expired")
    if state.time < state.authority.begin:
        return found("web_authority", problem="is not valid yet")
    if left_s < AUTHORITY_NOTICE_S:
        return found("web_authority", problem=f"expires within {_days(left_s)}")
    return passed("the certificate authority is valid")


def api_tokens(state: Measured) -> list[Finding]:
    """Check that no long-lived API token is about to expire. All members have the same tokens."""
    return of_hosts(_expiring_token, "no long-lived API token expires soon")(state)[:1]


def _expiring_token(_: Measured, nodeid: NodeId, host: HostFacts) -> Iterator[Finding]:
    if host.api_token_s is not None and host.api_token_s < TOKEN_NOTICE_S:
        yield found("api_tokens", left=_days(host.api_token_s))


def _days(seconds: float) -> str:
    return counted(int(seconds // DAY_S) + 1, "day")


def host_resources(state: Measured) -> list[Finding]:
    """Check the hosts' resources. Unlocked memory is named, but is no failure: many containers cannot change it."""
    evidence = "no host is out of space or memory"
    refusals = [
        (nodeid, each) for nodeid, host in state.host_facts.items() for each in host.shortages if each.lock_refusal
    ]
    if refusals:
        programs = ", ".join(sorted({each.program for _, each in refusals}))
        nodes = join_texts(", ", dict.fromkeys(mention(nodeid) for nodeid, _ in refusals))
        evidence = say(
            "{}, but {} on {} {}", evidence, printable(programs), nodes, printable(refusals[0][1].lock_refusal)
        )
    return of_hosts(resources, evidence)(state)


def resources(_: Measured, nodeid: NodeId, host: HostFacts) -> Iterator[Finding]:
    """Check that the host has not run out of disk space, memory, tasks or descriptors."""
    for disk in filter(_is_full, host.disks):
        code = "host_resources.inodes" if disk.free_inodes == 0 else "host_resources.disk"
        yield found(code, (nodeid,), path=printable(disk.path), free_mib=disk.free_bytes // 2**20)
    if host.shared_memory_error:
        yield found("host_resources.shared_memory", (nodeid,), error=printable(host.shared_memory_error))
    if host.log_error:
        yield found("host_resources.log", (nodeid,), error=printable(host.log_error))
    available = host.memory_available_bytes
    if available is not None and available < min(MEMORY_LOW_BYTES, MEMORY_LOW_SHARE * host.memory_bytes):
        yield found("host_resources.memory", (nodeid,), free_mib=available // 2**20)
    for resource, code in _SHORTAGES.items():
        if programs := [each.program for each in host.shortages if resource in each.resources]:
            yield found(code, (nodeid,), programs=printable(" and ".join(programs)))


def _is_full(disk: DiskUsage) -> bool:
    return disk.free_inodes == 0 or disk.free_bytes < min(DISK_LOW_BYTES, DISK_LOW_SHARE * disk.total_bytes)


def connections(state: Measured) -> list[Finding]:
    """Check that the daemons and the stores are well below their limits on connections."""
    reports = [each for each in state.store.reports if not each.is_unresponsive] if state.store else []
    usages = [("totemd", nodeid, host.connections) for nodeid, host in state.host_facts.items()]
    usages += [("totemd-files", each.nodeid, each.connections) for each in reports]
    failures = [
        found(
            "connections.full" if usage.open >= usage.limit else "connections",
            (nodeid,),
            server=server,
            usage=usage,
            program=printable(usage.program),
            users=usage.users and f" for {printable(usage.users)}",
        )
        for server, nodeid, usage in usages
        if usage and usage.open >= CONNECTIONS_HIGH_SHARE * usage.limit
    ]
    for nodeid, host in state.host_facts.items():
        if host.refused_client:
            failures.append(found("connections.denied", (nodeid,), client=printable(host.refused_client)))
    if failures:
        return failures
    if missing := _missing_hosts(state) or (state.store and missing_reports(state.store)):
        return [missing]
    if count := sum(usage is not None for _, _, usage in usages):
        return [passed(f"no daemon or store is near its limit on connections ({count} report)")]
    return [not_applicable("no node reports its connections")]


def mounts(state: Measured) -> list[Finding]:
    """Check that the mounts of the shared files answer, on all nodes."""
    if state.store is None:
        return [without_store(state)]
    known = [(each.nodeid, mount) for each in state.store.reports if not each.is_unresponsive for mount in each.mounts]
    if failures := [fault for nodeid, mount in known if (fault := _mount_fault(state, nodeid, mount))]:
        return failures
    if missing := missing_reports(state.store):
        return [missing]
    if count := sum(mount.state == "answers" for _, mount in known):
        return [passed(f"all mounts of the shared files answer ({count} in total)")]
    return [not_applicable("no node reports a mount of the shared files")]


def _mount_unit(state: Measured, nodeid: NodeId) -> UnitFacts | None:
    hosts = (each.host for each in state.hosts or () if each.nodeid == nodeid and each.host)
    return next((unit for host in hosts for unit in host.units if unit.name == MOUNT_UNIT), None)


def _mount_fault(state: Measured, nodeid: NodeId, mount: Mount) -> Finding | None:
    unit = _mount_unit(state, nodeid) if mount.is_unit else None
    is_stopped = mount.state == "stopped" or (unit is not None and unit.state == "stopped")
    if is_stopped and unit is not None and unit.startup != "enabled":
        # It has been turned off on purpose.
        return None
    if is_stopped:
        fault = "is not mounted"
    elif mount.state == "answers":
        return None
    else:
        fault = "does not answer" if mount.state == "silent" else "fails"
    code = "files_mount" if mount.is_unit else "files_mount.by_hand"
    error = mount.error and f": {printable(mount.error)}"
    return found(code, (nodeid,), path=printable(mount.path), fault=fault, error=error)


def _seconds(probe: Finding | None) -> float:
    return 0.0 if probe is None else float(probe.facts.get("seconds", 0.0))


def _round_trip_ms(hearing: Hearing) -> float:
    # The average still shows a shortage that ended minutes ago.
    return hearing.latest_latency_ms or hearing.latency_ms or 0.0


def _is_short_of_cpu(host: HostFacts) -> bool:
    if host.short_of_cpu is None:
        return host.cpu_percent >= CPU_FULL_PERCENT
    return host.short_of_cpu


def latency(state: Measured) -> Finding:
    """Check that messages and writes are timely on all nodes, and name the CPUs or links that explain a delay."""
    reports = state.store.reports if state.store else ()
    if floods := [(each.flood, each.nodeid) for each in reports if each.flood and not each.is_unresponsive]:
        flood, nodeid = max(floods, key=lambda pair: pair[0].waiting_bytes)
        mib = flood.waiting_bytes // 2**20
        return found("latency.flood", (nodeid,), pid=flood.pid, program=printable(flood.program), waiting_mib=mib)
    message_s = max([_seconds(state.delivery), *(each.host.slow_messages_s for each in state.hosts or () if each.host)])
    write_s = max([_seconds(state.commit), *(each.slow_writes_s for each in reports)])
    trips = {each.nodeid: _round_trip_ms(each.hearing) for each in state.status.members if each.hearing}
    if write_s >= SLOW_S:
        symptom = f"writes to the shared files take {write_s:.1f} s"
    elif message_s >= SLOW_S:
        symptom = f"messages take {message_s:.1f} s"
    elif state.delivery.outcome in _UNMEASURED:
        return unknown("no message was seen to arrive")
    elif state.commit is not None and state.commit.outcome in _UNMEASURED:
        return unknown("no write was seen to complete")
    else:
        return passed(f"neither messages nor writes keep taking {SLOW_S:g} s or more")
    starved = tuple(report.nodeid for report in state.hosts or () if report.host and _is_short_of_cpu(report.host))
    # A round trip includes the wait for a CPU at both ends.
    is_measured = state.status.nodeid not in starved
    unexplained_ms = [trip_ms for nodeid, trip_ms in trips.items() if is_measured and nodeid not in starved]
    longest_ms = max(unexplained_ms, default=0.0)
    if longest_ms < SUSPECT_LINK_MS:
        if starved:
            return found("latency.cpu", starved, symptom=symptom)
        return found("latency", symptom=symptom)
    # Other links may be somewhat slow too, because they share a queue.
    slow = tuple(sorted(nodeid for nodeid, trip_ms in trips.items() if trip_ms >= longest_ms / 4))
    suspects = (state.status.nodeid,) if len(slow) == len(trips) > 1 else tuple(sorted(set(slow) - set(starved)))
    return found("latency.network", suspects, symptom=symptom, round_trip_ms=longest_ms)
