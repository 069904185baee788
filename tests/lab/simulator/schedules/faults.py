"""The simulator's fault sets. A fault set says which kinds of fault a simulation may inject, and how often.

The simulator draws random faults from a fault set, and lists them with their times in a schedule (`schedule.py`). A
schedule names each fault with one of these verbs:

    split, heal                   the network is partitioned (split) or repaired (heal)
    oneway                        packets between some nodes pass in one direction only
    bridge                        nodes A and C can both reach B, but not each other
    nomulticast NODES FOR_GOOD    NODES receive no multicast, until the faults end (0) or even after that (1)
    nounicast 1>2                 unicast from node 1 to node 2 is lost, while multicast passes
    multicast, unicast            multicast reaches all nodes again; all unicast paths work again
    nojoin N FROM SECONDS         node N loses the joins of node FROM for SECONDS, and none of its other packets
    stay                          nothing else happens for a while, and cut links stay cut
    crash, leave                  the daemon crashes, or shuts down cleanly; the disk keeps its data (see `host.py`)
    will                          like crash, but the others get a crash notice, which may be late or outdated
    kill                          a client makes another node exit at once, without notice
    off                           the host is powered off, so not even its kernel replies to packets
    pause                         the process is not scheduled, but its clock runs (SIGSTOP, a stalled host)
    stall                         the host stops together with its monotonic clock (a suspended virtual machine)
    announce                      like stall, after all members were told its maximum duration
    stepout N MAX SECONDS STOPS   like announce, but the ring may go on, and totemd-files freezes too; the daemon's
                                  clock stops (1) or runs (0), and those of totemd-files and its clients always run
    jump                          the monotonic clock jumps forward; like CLOCK_MONOTONIC, it never steps back
    drift                         the clock runs faster or slower from now on
    slow                          all processing takes longer for a while
    slowdisk                      the disk is slow
    baddisk                       all writes of the daemon fail, until `gooddisk` or its next start
    fulldisk                      the replicated configuration cannot be stored for a while (managed clusters)
    down                          the interface is down for a while: no traffic passes, and the node is notified
    choke                         the send buffers are full: some or all outgoing packets are lost for a while
    loss                          the network's packet loss rate from now on
    attack                        an attacker injects packets: see `attacks.py`
    dislike                       the host rejects every new configuration for a while
    device                        a configuration file changes the quorum device's votes, or removes the device
    ghost                         the node crashes as soon as it reaches a given phase of forming a ring
    freeze                        totemd-files is not scheduled for a while
    respawn N SECONDS 0           totemd-files is killed and restarts later; the last number is ignored
    outage N                      after the cluster has settled, N is cut off, to test the reported failure timeout
    accuse                        a node declares a member failed for no reason, as a faulty failure detector would

The following faults affect the network of one node, N (see `impairments.py`). Several can apply at once. They last
until the action `cure N`, or until fault injection ends:

    drop N IN OUT                 the loss rates of inbound and outbound packets
    delay N IN OUT JITTER         seconds of delay in each direction, plus up to JITTER seconds
    flap N DOWN UP                nothing passes for DOWN seconds, everything for UP seconds, and so on
    blackhole N IN OUT            IP packets above these sizes are dropped (0: no limit)
    steal N ANSWERS               another host takes N's IP address and receives the unicast packets meant for N;
                                  that host answers with ICMP errors (ANSWERS=1) or is silent (0)
    reject N OUT                  a firewall rejects the ring's port with ICMP, and drops outbound packets (1) or not

These verbs make something scarce for one node, until they are repeated or fault injection ends (see `sim/scarcity`):

    port N IN OUT QUEUE           the speeds towards and from N in Mbit/s (0: no limit), and each queue's size in KiB
    cpu N SHARE                   the daemon's work costs CPU time, and it gets SHARE of one CPU (0: work is free again)
    budget N FACTOR               the daemon's share becomes FACTOR times what it has used since the last `cpu`

These faults affect the witness, the tie-breaker of a two-node cluster (see `witness/server.py`):

    witness_stop SECONDS WIPED    the witness refuses connections, and comes back with its records (0) or without (1)
    witness_cut N SECONDS REPLIES a node's requests (0) or the replies to them (1) vanish
    witness_lag N SECONDS DELAY   a node's requests and replies arrive twice, up to DELAY seconds late

On knet, where each node has several links, these verbs name one link:

    cut, mend                     block (cut) or repair (mend) the link; `1>2` means from node 1 to node 2
    lose, lag                     the link's loss rate and its latency from now on
    narrow                        packets above a given size are dropped from now on
    unplug                        a node's interface on the link is down for a while
"""

from dataclasses import fields, replace
from typing import Any, Final

from totemd.errors import OperatorError
from totemd.record import record

PHASES: Final = ("gather", "commit", "recovery", "sync")
"""The phases of ring formation in which the simulator can be told to crash a node."""


@record
class Faults:
    """A fault set: which faults and workloads a randomly generated simulation may contain, and how often.

    The rates of packet loss, duplication and delay are fractions of all packets. Each integer field is the relative
    weight with which one kind of fault is chosen.
    """

    loss_max: float = 0.0
    """The upper limit for a simulation's randomly chosen background packet loss, as a fraction of all packets."""
    duplication_max: float = 0.0
    late_max: float = 0.0
    """The upper limit for the fraction of packets that get a random, long-tailed extra delay."""
    # The distribution has a long tail: one in ten of these packets is delayed about ten times as long, or more.
    late_s: float = 0.01
    """The median extra delay of randomly delayed packets."""
    counts: tuple[int, int] = (0, 0)
    """The minimum and maximum number of faults in a schedule."""
    partitions: int = 0
    """How often the network is partitioned or healed, as a weight relative to the other kinds of fault."""
    crashes: int = 0
    leaves: int = 0
    pauses: int = 0
    clocks: int = 0
    slow: int = 0
    disks: int = 0
    interfaces: int = 0
    chokes: int = 0
    losses: int = 0
    ghosts: int = 0
    attacks: int = 0
    dislikes: int = 0
    wills: int = 0
    managed: bool = False
    """Whether totemd distributes corosync.conf among the simulated nodes, while clients keep changing that file."""
    cuts: bool = False
    """Whether to simulate a lasting link cut as the only fault.

    The cut affects either one pair of nodes, or all traffic to or from one node.
    """
    machines: bool = False
    """Whether to simulate host failures (power loss, stalls, brief isolation), one at a time.

    Such simulations use production timeouts.
    """
    disturbed: bool = False
    """Whether to test that brief stalls and outages never get a node removed from the ring.

    The simulation covers several minutes and uses the default timeouts.
    """
    sealed: bool = False
    """Whether the simulated ring is always encrypted. If False, long simulations decide at random."""
    knet: bool = False
    """Whether the ring runs on knet, with one to three links per node."""
    links: int = 0
    """How often a single knet link fails or degrades, as a weight relative to the other kinds of fault."""
    keys: bool = False
    """Whether the knet ring occasionally switches to another key, cipher or hash."""
    everyday: bool = False
    """Whether to use the timeouts of a real cluster. By default, the simulator shortens them."""
    nodelists: bool = False
    """Whether to simulate inconsistent configuration files, in which some nodelists omit one of the nodes."""
    device: bool = False
    """Whether to simulate a quorum device, including its removal from and return to each node's configuration."""
    programs: bool = False
    """Whether the workload includes bursts of messages, short-lived group members, and clients that kill nodes."""
    files: bool = False
    """Whether simulated clients write to the cluster's replicated file system."""
    # The fault set `files`, used alone, also runs the lock scenarios for every fourth seed.
    locks: bool = False
    """Whether to run only the scenarios that test how cluster-wide locks are renewed and expire under faults."""
    additions: frozenset[str] = frozenset()
    """The fault sets that have a generator of their own, such as "paths", which adds to the schedule of the others."""
    history: bool = False
    """Whether the simulated nodes record and exchange their logs of cluster events."""
    lies: bool = False
    """Whether failure detectors give false positives: nodes repeatedly declare others failed for no reason."""
    long_run: bool = False
    """Whether to simulate minutes of cluster time with real timeouts. A normal run covers seconds, with short
    timeouts.
    """
    # The remaining fields take effect only with `long_run`.
    # `sick` also sets the failure timeout, `totem.silence`, to 1 s.
    sick: bool = False
    """Whether one simulated node has an unreliable network connection for about a minute."""
    drops: int = 0
    """How often one node suffers packet loss, as a weight relative to the other kinds of fault."""
    delays: int = 0
    flaps: int = 0
    blackholes: int = 0
    thefts: int = 0
    firewalls: int = 0
    restarts: int = 0
    """How often nodes restart and come back in another partition, as a weight relative to the other kinds of fault."""
    # The node may move to the other side of a partition during the pause.
    announcements: int = 0
    """How often a node announces a pause and then stalls, as a weight relative to the other kinds of fault."""
    transport: str = ""
    """The simulated ring's transport: udp, udpu or knet. If empty, one is chosen at random."""
    replicated: bool = False
    """Whether long simulations always replicate corosync.conf between the nodes. If False, they decide at random.

    Unlike the field `managed`, this adds no clients that change the file.
    """
    witness: bool = False
    """Whether the cluster has two voting nodes and a witness, whatever number of nodes was requested."""
    services: bool = False
    """Whether to simulate highly available services, including operator commands and service failures."""


_ALL: Final = Faults(
    loss_max=0.03,
    duplication_max=0.02,
    late_max=0.1,
    counts=(2, 8),
    partitions=6,
    crashes=4,
    leaves=2,
    pauses=2,
    clocks=2,
    slow=1,
    disks=1,
    interfaces=2,
    chokes=1,
    losses=2,
    ghosts=3,
)

_LONG: Final = Faults(long_run=True, counts=(2, 4))

_EVERYTHING: Final = replace(
    _ALL,
    long_run=True,
    counts=(4, 10),
    wills=2,
    machines=True,
    cuts=True,
    drops=5,
    delays=5,
    flaps=5,
    blackholes=3,
    thefts=3,
    firewalls=3,
    restarts=5,
    announcements=4,
    services=True,
    additions=frozenset({"sometimes scarce"}),
)

PRESETS: Final[dict[str, Faults]] = {
    "none": Faults(),
    "loss": Faults(loss_max=0.1, duplication_max=0.05, late_max=0.1, counts=(1, 5), losses=1, chokes=1),
    "partitions": Faults(loss_max=0.01, late_max=0.02, counts=(2, 8), partitions=1),
    "cuts": Faults(cuts=True),
    "machines": Faults(machines=True),
    "disturbed": Faults(disturbed=True),
    "crashes": Faults(loss_max=0.01, late_max=0.02, counts=(2, 8), crashes=3, leaves=2, ghosts=2, disks=1),
    "pauses": Faults(loss_max=0.01, counts=(2, 8), pauses=4, clocks=2, slow=2),
    "interfaces": Faults(loss_max=0.01, counts=(2, 8), interfaces=3, chokes=2),
    "all": replace(_ALL, additions=frozenset({"sometimes scarce"})),
    "wills": replace(_ALL, crashes=0, wills=8),
    "wills-sealed": replace(_ALL, crashes=0, wills=8, attacks=4, sealed=True),
    "links": Faults(loss_max=0.01, counts=(2, 8), links=1, knet=True, everyday=True),
    "knet": replace(_ALL, crashes=2, wills=3, links=8, knet=True),
    "knet-keys": replace(_ALL, crashes=2, wills=3, links=8, knet=True, keys=True),
    "nodelists": replace(_ALL, counts=(1, 5), nodelists=True),
    "nodelists-sealed": replace(_ALL, counts=(1, 5), nodelists=True, sealed=True),
    "history": replace(_ALL, counts=(1, 6), history=True),
    "lies": replace(_ALL, counts=(1, 6), lies=True),
    "files": replace(_ALL, counts=(1, 6), files=True),
    "locks": Faults(locks=True),
    "stepout": Faults(additions=frozenset({"stepout"})),
    "services": Faults(services=True),
    "migration": Faults(additions=frozenset({"migration"})),
    "witness": replace(_ALL, counts=(4, 14), wills=2, dislikes=1, managed=True, witness=True),
    "programs": replace(_ALL, counts=(1, 6), programs=True),
    "device": replace(_ALL, counts=(1, 6), device=True),
    "sealed": replace(_ALL, counts=(3, 12), attacks=10, sealed=True),
    "managed": replace(_ALL, counts=(3, 12), disks=4, pauses=4, dislikes=2, managed=True),
    "cluster": replace(_ALL, counts=(3, 12), disks=4, pauses=4, dislikes=2, attacks=6, managed=True, sealed=True),
    "sick": Faults(long_run=True, sick=True),
    "lossy": replace(_LONG, drops=3),
    "delayed": replace(_LONG, delays=3),
    "flapping": replace(_LONG, flaps=3),
    "blackhole": replace(_LONG, blackholes=3),
    "stolen": replace(_LONG, thefts=3),
    "firewall": replace(_LONG, firewalls=3),
    "restarts": replace(_LONG, restarts=3),
    "announced": replace(_LONG, announcements=3),
    "overlap": replace(_LONG, firewalls=2, restarts=4, announcements=3),
    "everything": _EVERYTHING,
    "paths": Faults(additions=frozenset({"paths"})),
    "timeouts": Faults(additions=frozenset({"timeouts"})),
    "scarce": Faults(additions=frozenset({"scarce"})),
    "bulk": Faults(additions=frozenset({"bulk"})),
    "budgets": Faults(additions=frozenset({"budgets"})),
    "drbd": Faults(additions=frozenset({"drbd"})),
    "admin": Faults(additions=frozenset({"admin"}), long_run=True, replicated=True, sealed=True, files=True),
    "on-udp": Faults(long_run=True, transport="udp"),
    "on-udpu": Faults(long_run=True, transport="udpu"),
    "on-knet": Faults(long_run=True, transport="knet"),
    "on-encrypted": Faults(long_run=True, sealed=True),
    "on-managed": Faults(long_run=True, replicated=True),
}
"""The named fault sets of `make simulate SIMULATE_ARGS="--faults"`."""


def preset(names: str) -> Faults:
    """Return the union of comma-separated fault sets. Raise OperatorError if one is unknown or they conflict."""
    chosen = {}
    for name in names.split(","):
        if name not in PRESETS:
            raise OperatorError(f"unknown fault set {name!r}: expected one of {', '.join(PRESETS)}")
        chosen[name] = PRESETS[name]
    together: dict[str, Any] = {
        field.name: max(getattr(faults, field.name) for faults in chosen.values()) for field in fields(Faults)
    }
    together["additions"] = frozenset().union(*(faults.additions for faults in chosen.values()))
    union = Faults(**together)
    if any(getattr(union, name) and union != PRESETS[name] for name in ("machines", "cuts", "services")):
        # On their own, these sets exclude all other faults. Only a long run mixes their faults with others.
        union = replace(union, long_run=True)
    conflict = _conflict(union, chosen)
    if conflict:
        raise OperatorError(f"cannot combine the fault sets {names}: {conflict}")
    return union


def _conflict(union: Faults, chosen: dict[str, Faults]) -> str:
    """Return why the simulator cannot combine the `chosen` fault sets, or "". `union` is their merged settings."""
    transports = {"knet" if faults.knet else faults.transport for faults in chosen.values()} - {""}
    short = [name for name, faults in chosen.items() if faults.nodelists or faults.device or faults.keys or faults.lies]
    if union.disturbed and union != PRESETS["disturbed"]:
        # It checks that healthy nodes are never evicted, and other faults cause evictions.
        return "'disturbed' must be the only fault set in a simulation"
    if union.locks and union != PRESETS["locks"]:
        # It checks the timing of lock renewal and failover, which other faults would upset.
        return "'locks' must be the only fault set in a simulation"
    if (alone := union.additions & {"drbd", "migration", "stepout"}) and len(chosen) > 1:
        # The first runs no ring, and the others draw their own faults.
        return f"'{min(alone)}' must be the only fault set in a simulation"
    judged = min(chosen.keys() & {"bulk", "budgets"}, default="")
    if judged and not all(name == judged or name.startswith("on-") for name in chosen):
        # It judges what the cluster's own traffic does, without other faults.
        return f"'{judged}' can be combined only with the fault sets that fix the kind of ring, such as 'on-knet'"
    if (
        union.witness
        and "admin" not in chosen
        and not chosen.keys() <= {"witness", "files", "sealed", "paths", "scarce"}
    ):
        # It generates its own cluster and faults.
        return (
            "the only fault sets allowed together with 'witness' are 'files', 'sealed', 'paths', 'scarce' and 'admin'"
        )
    timed = union.machines or union.cuts or union.sick or union.services or "admin" in union.additions
    if "timeouts" in chosen and timed:
        return "'timeouts' changes the failure timeout, for which another of these sets has fixed deadlines"
    if len(transports) > 1:
        return f"a ring has one transport, not {' and '.join(sorted(transports))}"
    if union.attacks and "knet" in transports:
        return (
            "a chosen fault set simulates an attacker who injects packets, which works only with udp or udpu, "
            "not knet. To simulate encrypted knet without an attacker, use the fault set named 'on-encrypted' instead"
        )
    if (union.managed or union.replicated) and "knet" in transports:
        return "managed clusters are simulated on udp or udpu, not on knet"
    if union.long_run and short:
        return (
            f"the fault set '{short[0]}' works only in short simulations, "
            f"but the other chosen sets need a long one; run '{short[0]}' separately"
        )
    return ""
