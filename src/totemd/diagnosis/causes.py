"""Rules that identify why a node is unreachable or unreliable, such as a firewall, packet loss or a wrong MTU.

Their input is the results of the test packets (probes) that the daemon sends to that node. The first matching rule
applies.
"""

from collections.abc import Callable
from typing import Final

from totemd.client.records import PathEvidence, Status
from totemd.ids import NodeId
from totemd.record import record

HEARD_S: Final = 15.0
"""Seconds for which the diagnosis assumes that a peer's daemon is running, after a test packet has come from it."""
SLOW_ROUND_TRIP_MS: Final = 400.0
SAMPLES_MIN: Final = 4
PARTIAL_SHARE: Final = 0.25
"""The threshold for diagnosing packet loss, as the fraction of network tests that got only some of their replies.

Each test sends several identical probes to a node. Tests that got no reply at all are not counted.
"""


@record
class Rule:
    """A diagnosis rule: a condition on the network test results for one node, and the cause to report if it holds.

    In the message, `{who}` stands for the node, and `{path}` for the test results.
    """

    id: str
    applies: Callable[[PathEvidence], object]
    sentence: str
    remedy: str
    undecided: str = ""
    members: bool = False
    """Whether the rule also applies to a node that is still in the ring."""
    mutual: bool = False
    """Whether the fault looks the same from both ends of a network path.

    If such a fault appears on the paths to all other nodes, the diagnosis blames the local node.
    """
    refines: str = ""
    """The general cause of which this fault is a special case, such as "left" for a reboot; "" if there is none.

    Earlier releases report only the general cause.
    """


def _is_running(path: PathEvidence) -> bool:
    return path.heard_ago_s is not None and path.heard_ago_s <= HEARD_S


def _is_one_way(path: PathEvidence) -> bool:
    """Return whether a link works one way only: the peer's test packets keep arriving, but it does not answer ours."""
    return path.unicast is False and path.sends_steadily and not path.side_port


def _is_lossy(path: PathEvidence) -> bool:
    return _is_running(path) and path.partial_rounds >= max(SAMPLES_MIN, PARTIAL_SHARE * path.answered_rounds)


def _is_slow(path: PathEvidence) -> bool:
    return bool(path.unicast or path.side_port) and (path.round_trip_ms or 0.0) >= SLOW_ROUND_TRIP_MS


_SAME_ENCRYPTION: Final = "set the same secauth, crypto_cipher and crypto_hash on all nodes; restart those you change"
_OPEN_PORT: Final = "allow the ring's UDP port in both directions (nft list ruleset; firewall-cmd --list-all)"
_STOP_CLONE: Final = (
    "on the copy (the host that should not have this node id), run `systemctl stop totemd` and "
    "`totemctl cluster separate --yes`; that host can then join as a new node"
)

RULES: Final = (
    Rule(
        "duplicate_id",
        lambda path: path.duplicate and path.other_address,
        "a second daemon, at {path.other_address}, uses the node id of {who}",
        _STOP_CLONE,
        members=True,
    ),
    Rule(
        "duplicate_id", lambda path: path.duplicate, "two daemons use the node id of {who}", _STOP_CLONE, members=True
    ),
    Rule(
        "nat",
        lambda path: path.other_address and not path.unicast,
        "packets of {who} come from {path.other_address}, which is not its address in the nodelist",
        "remove the address translation (NAT) between the nodes, or correct the nodelist "
        "(in a managed cluster: totemctl cluster node set NODE --address ADDRESS)",
        "NAT may be rewriting the node's address, or its daemon may be running at another address",
    ),
    Rule(
        "encryption",
        lambda path: path.encrypts is False,
        "encryption is enabled here, but disabled on {who}",
        _SAME_ENCRYPTION,
        refines="key",
    ),
    Rule(
        "encryption",
        lambda path: path.encrypts,
        "encryption is disabled here, but enabled on {who}",
        _SAME_ENCRYPTION,
        refines="key",
    ),
    Rule(
        "duplicate_address",
        lambda path: _is_one_way(path) and path.new_hardware_address,
        "another host ({path.new_hardware_address}) has taken the IP address of {who}, whose daemon is still sending",
        "find the second host by its MAC address on the switch, and give it another IP address",
        members=True,
    ),
    Rule(
        "overload",
        lambda path: path.stall_ms,
        "the daemon of {who} stalls repeatedly, most recently for {path.stall_ms} ms",
        "check the load and swapping on that host and its hypervisor: top; vmstat 1",
        "the host may be overloaded, or something may be pausing it",
        members=True,
    ),
    Rule(
        "loss",
        _is_lossy,
        "packets to or from {who} are lost at random",
        "check the cable, switch port and interface of that node (ip -s link)",
        members=True,
        mutual=True,
    ),
    Rule(
        "delay",
        _is_slow,
        "the network path to {who} is slow: a round trip takes {path.round_trip_ms:.0f} ms or more",
        "look for congestion on the path; if this latency is normal, raise totem.silence (the failure timeout)",
        members=True,
        mutual=True,
    ),
    Rule(
        "firewall",
        lambda path: path.unicast is False and path.side_port,
        "a firewall blocks the ring's port to or from {who}, although the daemons reach each other on another UDP port",
        _OPEN_PORT,
        mutual=True,
    ),
    Rule(
        "firewall",
        lambda path: path.prohibited or (_is_one_way(path) and path.port_closed),
        "Totem packets to {who} are rejected by a firewall",
        _OPEN_PORT,
        "the firewall that rejects the packets may be on the destination node or on a router along the way. "
        "It is also possible that another host has taken that node's IP address and is rejecting them",
    ),
    Rule(
        "multicast",
        lambda path: path.unicast and path.multicast is False,
        "multicast does not work between this node and {who}, although unicast does",
        "enable the switch's IGMP querier (for a Linux bridge, `ip link set BRIDGE type bridge mcast_querier 1` on its "
        "host), or allow multicast in the firewalls",
        members=True,
    ),
    Rule(
        "mtu",
        lambda path: path.unicast and path.full_size is False,
        "full-size packets to or from {who} are dropped, although small ones arrive (MTU black hole)",
        "correct the MTU of every hop, or lower totem.netmtu on all nodes",
        members=True,
        mutual=True,
    ),
    Rule(
        "flapping",
        lambda path: path.dropouts or (path.outages >= 2 and path.partial_rounds * 2 < path.answered_rounds),
        "the link of {who} is flapping: it goes down and comes back repeatedly",
        "check that node's cable, bonding and spanning tree, and its kernel log: journalctl -k",
        members=True,
        mutual=True,
    ),
    Rule(
        "mtu",
        lambda path: path.reduced_mtu_bytes and path.absent_s is None and path.answered_rounds == path.rounds,
        "the path MTU to {who} has dropped to {path.reduced_mtu_bytes} bytes; knet now fragments larger packets",
        "check the MTU of every hop between the nodes",
        members=True,
        mutual=True,
    ),
    Rule(
        "reboot",
        lambda path: path.departure == "left" and path.host is False and not _is_running(path),
        "{who} left cleanly, and the host no longer answers: it is rebooting or was shut down",
        "wait for the reboot; if it takes too long, check that host's console",
        "the host may be down, or a firewall or rate limit may be suppressing its replies",
        refines="left",
    ),
)


def path_to(nodeid: NodeId, status: Status) -> PathEvidence:
    """Return the results of the daemon's network tests of the path to node `nodeid`.

    They are empty if that node was not tested, or if the local daemon's version has no such tests.
    """
    return next((path for path in status.paths if path.nodeid == nodeid), PathEvidence(nodeid))


def rule_for(path: PathEvidence) -> Rule | None:
    """Return the first diagnosis rule (firewall, packet loss ...) that matches a node's network tests, or None."""
    return next((rule for rule in RULES if (rule.members or path.absent_s is not None) and rule.applies(path)), None)


def ruled_out(path: PathEvidence) -> tuple[str, ...]:
    """Return the faults, such as "a blocked port", that the daemon's network tests have ruled out for one node."""
    disproved = {
        "a host that is down": path.host or _is_running(path),
        "a stopped daemon": _is_running(path),
        "a blocked port": path.unicast,
        "differing encryption": path.unicast,
        "packet loss": path.unicast and not path.partial_rounds,
        "delay": path.unicast and not _is_slow(path),
        "an MTU black hole": path.unicast and path.full_size,
        "broken multicast": path.unicast and path.multicast,
    }
    return tuple(fault for fault, found in disproved.items() if found)


def current_state(path: PathEvidence, at_departure: str) -> str:
    """Return the current reason for a node's absence from the ring, as a code such as "crash" or "hang".

    `path` holds the latest network test results for the node. `at_departure` is the reason recorded when the node left,
    and is returned if the tests are inconclusive.
    """
    if path.unicast is None and not _is_running(path):
        return at_departure
    if _is_running(path):
        return "cut" if _is_one_way(path) or at_departure == "cut" else "unknown"
    if path.host is None:
        return at_departure
    return "silence" if not path.host else "crash" if path.port_closed else "hang"
