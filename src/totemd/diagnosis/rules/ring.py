"""The rules for absent nodes, network faults, quorum and past incidents."""

from typing import Final

from totemd.diagnosis.rules.rule import Outcome, Rule
from totemd.record import replace

_NETWORK_FAULTS: Final = ("cut", "nat", "loss", "delay", "slow_link", "firewall", "multicast", "mtu", "flapping")
MEASURED: Final = (*_NETWORK_FAULTS, "duplicate_id", "duplicate_address", "overload", "slow_member")
"""The faults that are detected directly. They can cause others, such as a stalled ring."""
BUSY: Final = ("processor", "overload")
"""The causes that stand for a lack of CPU time. It often accompanies a hard fault, which matters more."""

DOCTOR: Final = "totemctl doctor"
TEST_NETWORK: Final = "test the network: run `{command}` on two nodes at once"
_CABLE: Final = "check the cables, switches and firewalls between the nodes"
_QUARANTINE: Final = "troubleshooting.md#a-node-is-quarantined"
_ASK_DOCTOR: Final = f"`{DOCTOR}` on each host prints the command for its firewalld, ufw or nftables"
_OPEN_PORT: Final = f"allow the ring's UDP port in both directions: {_ASK_DOCTOR}"
_RETIRE: Final = "run `systemctl stop {daemon}` and `totemctl cluster separate --yes`"
_STOP_CLONE: Final = (
    f"on the copy (the host that should not have this node id), {_RETIRE}; that host can then join as a new node"
)
_COPY_KEY: Final = "copy the key file from a member to that node, and restart its daemon{rejoin:also}"
_SAME_CIPHER: Final = "set the same secauth, crypto_cipher and crypto_hash on all nodes; restart those you change"
_ALONE: Final = "the other nodes may still be running without {nodes}; check on one of them"
_EITHER_END: Final = "the fault may be at either end of the link"
_VOTES: Final = "{votes.total} of {votes.expected} votes present, {votes.quorum} needed"
_ENOUGH: Final = "there is no quorum although enough votes are present"
_HELD: Final = Rule(
    "{nodes} is quarantined: {reason:reported}; {next_attempt}",
    _CABLE + "{readmit:also}",
    manual=_QUARANTINE,
    in_status=True,
)
_REPORTED: Final = Rule("{problem:reported}", "{advice:reported}", in_status=True)


def _past(text: str, remedy: str = "") -> Rule:
    return Rule(text, remedy, outcome=Outcome.PASSED, healed=True)


RULES: Final = {
    # Absent nodes
    "left": Rule(
        "{nodes} {nodes:has|have} left the ring: {nodes:its daemon was|their daemons were} stopped, "
        "or stopped {nodes:itself|themselves} after an error",
        "run `totemctl why` on that node; if its daemon was only stopped, run `{command}` there",
        "systemctl start {daemon}",
    ),
    "left.disk": Rule(
        "{nodes} had to leave the ring: {nodes:its daemon|their daemons} cannot write to the state directory",
        "run `{command}` on that node, and repair its disk; the daemon then starts by itself",
        "totemctl why",
        root_cause="disk",
    ),
    "left.reboot": Rule(
        "{nodes} left cleanly, and the host no longer answers: it is rebooting or was shut down",
        "wait for the reboot; if it takes too long, check that host's console",
        undecided="the host may be down, or a firewall or rate limit may be suppressing its replies",
        root_cause="reboot",
    ),
    "crash": Rule(
        "{nodes} {nodes:has|have} crashed: {nodes:its host is|their hosts are} up, "
        "but {nodes:its daemon|their daemons} exited unexpectedly",
        "to see why the daemon is not running, run `systemctl status {daemon}` and `{command}` on that node",
        "totemctl why",
    ),
    "crash.host_down": Rule(
        "the {nodes:daemon|daemons} of {nodes} crashed, and {nodes:its host no longer answers|their hosts no longer "
        "answer}",
        "check that host's console; if it is rebooting, run `{command}` there when it is back",
        "totemctl why",
        undecided="a watchdog may have reset the host, or it may have lost power or its network",
        root_cause="silence",
    ),
    "daemon_silent": Rule(
        "{nodes} {nodes:has a daemon that does|have daemons that do} not answer, "
        "though {nodes:its host is|their hosts are} up",
        "to see whether the daemon is running, run `systemctl status {daemon}` and `{command}` on that node",
        "totemctl why",
        undecided="the daemon may have been killed or may hang, or a firewall may be dropping its packets",
    ),
    "hang": Rule(
        "{nodes} {nodes:has an unresponsive daemon|have unresponsive daemons}, "
        "though {nodes:its host answers|their hosts answer}",
        "check that host's load and the daemon's log: top; journalctl -u {daemon}",
        undecided="the daemon may be suspended, or its host may be overloaded; "
        "the node will report the cause when it is back",
    ),
    "silence": Rule(
        "{nodes} {nodes:is|are} unreachable (no reply from {nodes:daemon or host|daemons or hosts})",
        "check that host's console and power, then its cable and switch port",
        undecided="the node may have lost power, stalled or been disconnected; the cause will be known when it is back",
    ),
    "silence.partition": Rule(
        "{nodes} are unreachable (no reply from daemons or hosts), all since the same moment: "
        "most likely a network partition separates them from {members}",
        "check the switches and links between the two groups; do not force quorum, as the others may be running",
        undecided="the absent nodes may have formed a ring of their own, or they may have lost power together",
        root_cause="partition",
    ),
    "unseen": Rule(
        "{nodes} {nodes:has|have} not been seen since the daemon here started",
        "run `{command}` on the absent nodes; if a daemon is already running there, run: totemctl why",
        "systemctl start {daemon}",
        undecided="the absent nodes may be stopped, or they may be running but unreachable",
        follows=("refused",),
    ),
    "unknown": Rule(
        "{nodes} {nodes:is|are} running but absent from the ring: cause unknown",
        "run `{command}` on each absent node, and look for errors in that node's log: journalctl -u {daemon}",
        "totemctl why",
        follows=("refused",),
    ),
    "cut": Rule("{nodes} {nodes:is cut off by a broken link|are cut off by broken links}", _CABLE),
    "cut.link": Rule(
        "{excluded:node} is excluded because its link is cut {direction}: {deaf} {deaf:does|do} not hear {unheard}",
        _CABLE + "{wait:also}{readmit:also}",
    ),
    "key": Rule(
        "{nodes} {nodes:uses|use} a different key: {nodes:its|their} packets cannot be decrypted here", _COPY_KEY
    ),
    "key.local": Rule(
        "{nodes} uses a different key than {others}: it cannot decrypt the packets it receives", _COPY_KEY
    ),
    "key.plain": Rule("encryption is enabled here, but disabled on {nodes}", _SAME_CIPHER, root_cause="encryption"),
    "key.encrypted": Rule("encryption is disabled here, but enabled on {nodes}", _SAME_CIPHER, root_cause="encryption"),
    "file.mismatch": _REPORTED,
    "isolated": Rule(
        "{nodes} cannot reach any other node: either its own network is cut, or {others} are down",
        "see whether the other hosts are running; if they are, check this host's cable, switch port and firewall",
        undecided=_ALONE,
    ),
    "isolated.firewall": Rule(
        "{nodes} receives nothing from the other daemons, although the hosts of {others} answer: "
        "most likely the firewall on {nodes} drops the ring's packets",
        f"allow the ring's UDP port and multicast in this host's firewall: {_ASK_DOCTOR}",
        undecided=_ALONE,
    ),
    "isolated.fault": Rule("{cause}; this node is alone", "{cause:remedy}"),
    "excluded": Rule(
        "{nodes} is quarantined by {by}",
        "run `totemctl why` on {by[0]:node} to see why this node is excluded and when it may rejoin. "
        "Once the network is repaired, you can end the wait from {by[0]:node}: {command}",
        "totemctl node readmit {nodes[0]}",
        manual=_QUARANTINE,
        in_status=True,
    ),
    "excluded.fault": Rule("{cause}; {nodes} is quarantined by {by}", "{cause:remedy}", manual=_QUARANTINE),
    "quarantined": Rule(
        "{nodes} {nodes:was|were} excluded because the links to {nodes:it|them} were lossy, slow or flapping", _CABLE
    ),
    "quarantined.held": _HELD,
    "quarantined.slow": replace(_HELD, undecided="the network may be slow, or the node's daemon may be stalling"),
    "quarantined.slow_link": replace(
        _HELD, remedy="check the speed of that node's link (ethtool), and rate limits on its path{readmit:also}"
    ),
    "quarantined.overload": replace(
        _HELD, remedy="check that host's load, and its daemon's CPU quota and priority: top{readmit:also}"
    ),
    "quarantined.confirmed": replace(_HELD, remedy="{cause:remedy}{readmit:also}"),
    "quarantined.unanswered": Rule(
        "{nodes} is quarantined: its daemon runs, but {seer:node} gets no ARP or NDP reply for {address}; "
        "{next_attempt}",
        "check arp_ignore, arp_filter, rp_filter and the routes on {nodes}, and filters in the switch{readmit:also}",
        manual=_QUARANTINE,
    ),
    "quarantined.fault": Rule(
        "{nodes} is quarantined: {cause}; {next_attempt}", "{cause:remedy}{readmit:also}", manual=_QUARANTINE
    ),
    "refused": Rule("{by} {by:refuses|refuse} {nodes}: {reason:reported}", "{advice:reported}", in_status=True),
    "mtu.kept_out": Rule("{nodes} is excluded from the ring: {reason:reported}", "{advice:reported}", in_status=True),
    "forced": Rule(
        "quorum is forced {until} (expected votes: {forced.votes} instead of {forced.configured}), "
        "so nothing keeps {nodes} from forming a second cluster",
        "bring the absent nodes back{way_out:also}",
        manual="clusters.md#force-quorum",
        is_reaction=True,
    ),
    # Faults that the path probes find
    "duplicate_id": Rule("two daemons use the node id of {nodes}", _STOP_CLONE),
    "duplicate_id.located": Rule("a second daemon, at {other_address}, uses the node id of {nodes}", _STOP_CLONE),
    "multicast.crossed": Rule(
        "the interfaces or cables of {nodes} seem to be swapped: multicast is lost, and {seer:node} has heard "
        "{address} on {interface}, which belongs to another link",
        "compare `{command}` there with the cabling; if that is right, enable the switch's IGMP querier",
        "ip -brief address",
        undecided="links that share a network segment look the same",
    ),
    "duplicate_address": Rule(
        "another host ({new_hardware_address}) has taken the IP address of {nodes}, whose daemon is still sending",
        "find the second host by its MAC address on the switch, and give it another IP address",
    ),
    "duplicate_address.silent": Rule(
        "another host ({new_hardware_address}) answers at the IP address of {nodes}",
        "find the second host by its MAC address on the switch, and give it another IP address",
        undecided="the node itself may have a new MAC address, and its daemon may not have started",
    ),
    "nat": Rule(
        "packets of {nodes} come from {other_address}, which is not its address in the nodelist",
        "remove the address translation (NAT) between the nodes, or correct the nodelist "
        "(in a managed cluster: {command})",
        "totemctl node set {nodes[0]} --address ADDRESS",
        "set_node",
        undecided="NAT may be rewriting the node's address, or its daemon may be running at another address",
    ),
    "overload": Rule(
        "the daemon of {nodes} stalls repeatedly, most recently for {stall_ms} ms",
        "check the load and swapping on that host and its hypervisor: top; vmstat 1",
        undecided="the host may be overloaded, or something may be pausing it",
    ),
    "loss": Rule(
        "packets to or from {nodes} are lost at random",
        "check the cable, switch port and interface of that node (ip -s link)",
    ),
    "delay": Rule(
        "the network path to {nodes} is slow: a round trip takes {round_trip_ms:.0f} ms or more",
        "look for congestion on the path; if this latency is normal, raise totem.silence (the failure timeout)",
    ),
    "firewall": Rule(
        "a firewall blocks the ring's port to or from {nodes}, "
        "although the daemons reach each other on another UDP port",
        _OPEN_PORT,
    ),
    "firewall.rejects": Rule(
        "Totem packets to {nodes} are rejected by a firewall",
        _OPEN_PORT,
        undecided="the firewall that rejects the packets may be on the destination node or on a router along the way. "
        "It is also possible that another host has taken that node's IP address and is rejecting them",
    ),
    "multicast": Rule(
        "multicast does not work between this node and {nodes}, although unicast does",
        "enable the switch's IGMP querier (for a Linux bridge, `ip link set BRIDGE type bridge mcast_querier 1` on its "
        "host), or allow multicast in the firewalls",
    ),
    "mtu": Rule(
        "full-size packets to or from {nodes} are dropped, although small ones arrive (MTU black hole)",
        "correct the MTU of every hop, or lower totem.netmtu on all nodes",
    ),
    "mtu.reduced": Rule(
        "the path MTU to {nodes} has dropped to {reduced_mtu_bytes} bytes; knet now fragments larger packets",
        "check the MTU of every hop between the nodes",
    ),
    "flapping": Rule(
        "the link of {nodes} is flapping: it goes down and comes back repeatedly",
        "check that node's cable, bonding and spanning tree, and its kernel log: journalctl -k",
    ),
    # What the daemons report
    "warning": _REPORTED,
    "warning.waiting": replace(_REPORTED, follows=("members",)),
    "warning.retire": replace(_REPORTED, remedy="{where}, " + _RETIRE),
    "step.log": Rule("", "read the daemon's log on these nodes: journalctl -u {daemon}"),
    "unicast": replace(_REPORTED, in_status=False),
    # Packets count as lost until the ring has noticed that multicast fails.
    "loss.node": replace(_REPORTED, follows=("multicast",)),
    "loss.path": replace(
        _REPORTED, follows=("multicast",), undecided="either end of the link may be losing the packets"
    ),
    "link_down": Rule("{problem:reported}", _CABLE, in_status=True),
    "link_down.path": Rule("{problem:reported}", _CABLE, undecided=_EITHER_END, in_status=True),
    "link_down.remote": Rule("{event}", _CABLE, undecided=_EITHER_END),
    "disk": Rule("{event}", "{repair:remedy} on {nodes}"),
    "disk.unexplained": Rule("{event}", "free up disk space on {nodes}; to see which disk is full: df -h; df -i"),
    "file.refused": Rule(
        "{event}", "fix the file on {nodes} (check with totemd -t), then: {command}", "totemctl reload", "reload"
    ),
    # Quorum
    "no_quorum.given_up": Rule("{cause}", "{cause:remedy}"),
    "no_quorum.absent": Rule(f"there is no quorum ({_VOTES}): {{cause}}{{further}}", "{cause:remedy}{way_out:also}"),
    "no_quorum.witness": Rule(
        f"there is no quorum ({_VOTES}): {{witness}}; {{cause}}{{further}}",
        "{cause:remedy}{witness:also}{way_out:also}",
    ),
    "witness.no_quorum": Rule(f"there is no quorum ({_VOTES}): {{witness}}", "{witness:remedy}"),
    "no_quorum.disturbed": Rule("there is no quorum ({blocker:reported}): {cause}", "{cause:remedy}"),
    "no_quorum.waiting": Rule(_ENOUGH + ": {blocker}, and {cause}{further}", "{cause:remedy}"),
    "no_quorum.blocked": Rule(_ENOUGH + ": {blocker}", "start all nodes, so that they are present at the same time"),
    "no_quorum.unexplained": Rule(
        _ENOUGH + "{blocker:reported}; the cause is unknown",
        "if this lasts, run `{command}` on two nodes at once",
        DOCTOR,
        "run_network_test",
        root_cause="unknown",
    ),
    "no_quorum.expected": Rule(
        f"there is no quorum: {_VOTES}; expected_votes exceeds the votes of all nodes in the nodelist",
        "correct quorum.expected_votes; or, if it deliberately includes the votes of nodes that corosync.conf "
        "does not list, start those nodes",
    ),
    "no_quorum": Rule(
        f"there is no quorum: {_VOTES}; {{blocker}}", "run `{command}` to see the votes", "totemctl cluster status"
    ),
    "lease": Rule(
        _ENOUGH + ": {blocker:reported}", "wait: a withheld vote counts again automatically when the delay ends"
    ),
    "lease.lapsed": Rule(
        _ENOUGH + ": {blocker:reported}; the cause is unknown",
        "wait: quorum returns by itself when this node hears from enough members again, or a new ring forms",
        root_cause="unknown",
    ),
    "step.recover": Rule(
        "",
        "only if the absent nodes are lost for good, `{command}` shows how to continue without them",
        "totemctl cluster recover",
    ),
    "step.expected": Rule(
        "",
        "if the absent daemons are still stopped and will stay stopped, lower the expected votes: {command}",
        "totemctl cluster expected {count}",
    ),
    "step.wait": Rule("", "be aware that {nodes} is quarantined; {next_attempt}"),
    "step.readmit": Rule(
        "",
        "after the repair, `{command}` lets the node rejoin sooner",
        "totemctl node readmit {nodes[0]}",
        "readmit_node",
    ),
    "step.fetch_key": Rule(
        "",
        "to let it fetch the key instead, run `systemctl stop {daemon}` on {nodes}, "
        "then `totemctl cluster invite --replace {nodes[0]}` here, then `totemctl cluster join --replace` on {nodes}",
        operation="replace_node",
    ),
    # The past
    "crash_loop": Rule(
        "the daemon or host of {nodes} has crashed {count} times in ten minutes",
        "on {nodes}, read `{command}`, and check `dmesg` for the out-of-memory killer",
        "journalctl -u {daemon}",
        healed=True,
    ),
    "loss.token": Rule(
        "the ring re-formed {count} times in ten minutes with no node joining or leaving: cause unknown",
        TEST_NETWORK,
        DOCTOR,
        "run_network_test",
        undecided="the network may be losing packets, or daemons may be stalling",
        root_cause="unknown",
        healed=True,
    ),
    "overload.stall": _past(
        "the host of {nodes} was overloaded (processes waited for {resource}): {event}",
        "run `top` on {nodes} to see what uses {resource}; check with `systemctl cat {daemon}` that the daemon has "
        "real-time priority",
    ),
    "frozen": _past(
        "{nodes} was frozen, with no sign of overload: {event}",
        "if the hypervisor paused, migrated or snapshotted {nodes}, announce the next pause beforehand "
        "with: totemctl node pause SECONDS",
    ),
    "file_rescued": _past(
        "{event}",
        "if {nodes} saved the unwritten content to a local file (the problem report gives the path), "
        "compare that file with the shared file, and copy over what you need",
    ),
    "back": _past("{nodes} is back; the reason for its absence is unknown"),
    "back.stopped": _past("{nodes} is back; it had been stopped: {reason:reported}"),
    "back.power": _past("{nodes} is back; its host had lost power, or was rebooted without a clean shutdown"),
    "back.crash": _past("{nodes} is back; its daemon had crashed, or was killed"),
    "back.new": _past("{nodes} is back; totemd is new on its disk, as after the replacement of a host"),
    "back.disk": _past("{nodes} is back; it had left because it could not write to its disk"),
    "back.cut": _past("{nodes} is back; one of its links had been broken in at least one direction"),
    "back.quarantined": _past(
        "{nodes} is back; it had been excluded because the links to it were lossy, slow or flapping"
    ),
    "back.alone": _past("{nodes} is back; its network had been cut: its daemon kept running alone"),
    "back.stalled": _past("{nodes} is back; it had stalled: {event}", "{stall:remedy}"),
    "back.overload": _past(
        "{nodes} is back; its host had been overloaded, and processes waited for {resource}: {event}", "{stall:remedy}"
    ),
    "back.partly": _past("{cause}; that explains only the beginning of its absence", "{cause:remedy}"),
    "back.then": _past("{cause}; later, {event}", "{cause:remedy}"),
    "back.well": _past("{verdict} {cause}", "{cause:remedy}"),
    "change": _past("{verdict}; the last change: {event}"),
    "service_change.before": _past("{seconds} s before service {service} failed, {event}"),
    "service_change.around": _past("at about the time that service {service} failed, {event}"),
    "service_change.last": _past("the last change of service {service}: {event}"),
    "nothing": _past("{verdict} the cluster's event history shows no membership or configuration changes"),
    "resolved": _past("no longer the case: {problem:reported}"),
    "resolved.quorum": _past("there is quorum again"),
    "resolved.outage": _past("{parts}", "{parts:remedy}"),
}
