"""Reads the path probes: why a node is unreachable or unreliable, such as a firewall, packet loss or a wrong MTU."""

from collections.abc import Callable, Collection, Iterator, Sequence
from typing import Any, Final

from totemd.client.records import PathEvidence, Status
from totemd.diagnosis.finding import Finding, found
from totemd.ids import NodeId
from totemd.record import record, replace

HEARD_S: Final = 15.0
"""Seconds for which the diagnosis assumes that a peer's daemon is running, after a test packet has come from it."""
SLOW_ROUND_TRIP_MS: Final = 400.0
SAMPLES_MIN: Final = 4
PARTIAL_SHARE: Final = 0.25
"""The threshold for diagnosing packet loss, as the fraction of network tests that got only some of their replies.

Each test sends several identical probes to a node. Tests that got no reply at all are not counted.
"""

_DEPARTURES: Final = {
    "left": "left",
    "crashed": "crash",
    "no_daemon": "crash",
    "unresponsive": "hang",
    "cut_off": "cut",
    "quarantined": "quarantined",
}
_ABOUT_THE_HOST: Final = ("silence", "hang", "crash")
"""The causes that say whether the host is up, and so can be disproved by probes of the host alone."""


@record
class Sign:
    """A condition on the probes of one path, and the code of the fault that it shows."""

    code: str
    applies: Callable[[PathEvidence], object]
    fact: str = ""
    """The measurement that the finding quotes."""
    members: bool = True
    """Whether it also applies to a node that is still in the ring."""
    mutual: bool = False
    """Whether the fault looks the same from both ends. If all paths have it, the local node is at fault."""


def is_running(path: PathEvidence) -> bool:
    return path.heard_ago_s is not None and path.heard_ago_s <= HEARD_S


def _is_one_way(path: PathEvidence) -> bool:
    """Return whether a link works one way only: the peer's test packets keep arriving, but it does not answer ours."""
    return path.unicast is False and path.sends_steadily and not path.side_port


def _is_lossy(path: PathEvidence) -> bool:
    return is_running(path) and path.partial_rounds >= max(SAMPLES_MIN, PARTIAL_SHARE * path.answered_rounds)


def _is_slow(path: PathEvidence) -> bool:
    return bool(path.unicast or path.side_port) and (path.round_trip_ms or 0.0) >= SLOW_ROUND_TRIP_MS


def _is_flapping(path: PathEvidence) -> bool:
    return path.dropouts or (path.outages >= 2 and path.partial_rounds * 2 < path.answered_rounds)


def _shares_address(path: PathEvidence) -> bool:
    is_disturbed = path.unicast is False or _is_lossy(path) or _is_flapping(path)
    return bool(path.new_hardware_address) and is_running(path) and is_disturbed


def _has_lost_address(path: PathEvidence) -> bool:
    return bool(path.new_hardware_address and path.host and not path.unicast) and path.departure != "crashed"


def _has_shrunk(path: PathEvidence) -> bool:
    return bool(path.reduced_mtu_bytes) and path.absent_s is None and path.answered_rounds == path.rounds


def _is_rebooting(path: PathEvidence) -> bool:
    return path.departure == "left" and path.host is False and not is_running(path)


SIGNS: Final = (
    Sign("duplicate_id.located", lambda path: path.duplicate and path.other_address, "other_address"),
    Sign("duplicate_id", lambda path: path.duplicate),
    Sign("nat", lambda path: path.other_address and not path.unicast, "other_address", members=False),
    Sign("key.plain", lambda path: path.encrypts is False, members=False),
    Sign("key.encrypted", lambda path: path.encrypts, members=False),
    Sign("duplicate_address", _shares_address, "new_hardware_address"),
    Sign("duplicate_address.silent", _has_lost_address, "new_hardware_address", members=False),
    Sign("overload", lambda path: path.stall_ms, "stall_ms"),
    Sign("loss", _is_lossy, mutual=True),
    Sign("delay", _is_slow, "round_trip_ms", mutual=True),
    Sign("firewall", lambda path: path.unicast is False and path.side_port, members=False, mutual=True),
    Sign("firewall.rejects", lambda path: path.prohibited or (_is_one_way(path) and path.port_closed), members=False),
    Sign("multicast", lambda path: path.unicast and path.multicast is False),
    Sign("mtu", lambda path: path.unicast and path.full_size is False, mutual=True),
    Sign("flapping", _is_flapping, mutual=True),
    Sign("mtu.reduced", _has_shrunk, "reduced_mtu_bytes", mutual=True),
    Sign("left.reboot", _is_rebooting, members=False),
)


def path_to(nodeid: NodeId, status: Status) -> PathEvidence:
    """Return the results of the daemon's network tests of the path to node `nodeid`.

    They are empty if that node was not tested, or if the local daemon's version has no such tests.
    """
    return next((path for path in status.paths if path.nodeid == nodeid), PathEvidence(nodeid))


def sign_of(path: PathEvidence) -> Sign | None:
    """Return the first sign that a path shows, or None."""
    return next((sign for sign in SIGNS if (sign.members or path.absent_s is not None) and sign.applies(path)), None)


def path_faults(status: Status, paths: Sequence[PathEvidence], node_count: int) -> Iterator[Finding]:
    """Yield the faults that `paths` show. Nodes with the same fault share a finding, unless it quotes a measurement."""
    matched = [(sign_of(path), path) for path in paths]
    for sign in SIGNS:
        same = [path for each, path in matched if each is sign]
        if sign.mutual and len(same) == node_count - 1 > 1:
            yield found(sign.code, (status.nodeid,), **_quoted(sign, same[0]))
        elif sign.fact:
            yield from (found(sign.code, (path.nodeid,), **_quoted(sign, path)) for path in same)
        elif same:
            yield found(sign.code, tuple(path.nodeid for path in same))


def _quoted(sign: Sign, path: PathEvidence) -> dict[str, Any]:
    return {sign.fact: getattr(path, sign.fact)} if sign.fact else {}


def with_ruled_out(finding: Finding, status: Status, nodes: Collection[NodeId] = ()) -> Finding:
    """If the cause is unknown, add the faults that are ruled out for all `nodes` (default: all that were probed)."""
    lists = [_ruled_out(path) for path in status.paths if not nodes or path.nodeid in nodes]
    if not lists or "unknown" not in (finding.cause, finding.root_cause):
        return finding
    return replace(finding, ruled_out=tuple(fault for fault in lists[0] if all(fault in each for each in lists)))


def _ruled_out(path: PathEvidence) -> tuple[str, ...]:
    disproved = {
        "a host that is down": path.host or path.answers_tcp or is_running(path),
        "a stopped daemon": is_running(path),
        "a blocked port": path.unicast,
        "differing encryption": path.unicast,
        "packet loss": path.unicast and not path.partial_rounds,
        "delay": path.unicast and not _is_slow(path),
        "an MTU black hole": path.unicast and path.full_size,
        "broken multicast": path.unicast and path.multicast,
    }
    return tuple(fault for fault, found in disproved.items() if found)


def departure_cause(how: str) -> str:
    """Return the cause, such as "crash", for a way of leaving the ring that the chapter "History" defines."""
    return _DEPARTURES.get(how, "silence")


def current_state(path: PathEvidence, at_departure: str | None) -> str:
    """Return the code for a node's absence. If the probes are inconclusive, it is the cause recorded when it left."""
    at_departure = at_departure or ("unseen" if path.departure is None else departure_cause(path.departure))
    if is_running(path):
        return "cut" if _is_one_way(path) or at_departure == "cut" else "unknown"
    # corosync gets no echoes, and neither does a daemon that has announced its end.
    is_daemon_probed = path.unicast is not None
    if not is_daemon_probed and at_departure not in _ABOUT_THE_HOST:
        return at_departure
    if path.host is False:
        return "crash.host_down" if path.departure == "crashed" else "silence"
    if not (path.host or path.answers_tcp):
        return at_departure
    if path.port_closed:
        return "crash"
    if path.host and is_daemon_probed:
        return "hang"
    return "daemon_silent" if at_departure == "silence" else at_departure
