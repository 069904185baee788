"""What may go wrong in a simulated cluster, as one record of how much and how often, and presets with names.

A record says what a seed may draw; what really happens in a run, and when, is in its schedule (`schedule.py`). Verbs
that a schedule knows and this record has a weight for:

    split, oneway, bridge, heal   total partitions, links that work one way only, A-B and B-C without A-C, and merges
    stay                          nothing else happens for a while: links that are cut stay so
    crash, leave                  the daemon ends, with or without a word; the disk keeps what it had (see `host.py`)
    will                          the same as a crash, but the node's last will is said: at once, late, or an older one
    kill                          a client has the ring tell another node to end at once, without a word
    off                           the machine is switched off: its kernel answers nobody, either
    pause                         the process is not scheduled; its clock goes on (SIGSTOP, a stalled machine)
    stall                         the machine stands still and its monotonic clock with it (a virtual machine stopped)
    announce                      the same, after all members were told for how long at most
    jump                          its monotonic clock is suddenly later. It never steps back: CLOCK_MONOTONIC does not,
                                  whatever is done to the time of day, which nothing in a node reads
    drift                         its clock runs faster or slower from here on
    slow                          everything it does takes longer for a while
    slowdisk, baddisk             the disk answers late; the disk refuses once, and the node has to end
    fulldisk                      for a while the disk stores nothing of the replicated configuration (managed clusters)
    down                          the interface is down for a while: nothing is sent or received, and the node is told
    choke                         full send buffers: what it sends in a while is lost, or a part of it
    loss                          the share of packets that the network loses, from here on
    attack                        what somebody does who hears the wire and can send: see `attacks.py`
    dislike                       the host refuses every new configuration for a while
    device                        a file gives the quorum device other votes, or has none any more
    ghost                         a node that dies as soon as it is in a given phase of forming a ring
    freeze                        the node's file store is not scheduled for a while
    respawn N SECONDS OLD         the store is killed, and starts again later: as an older version (1) or not (0)
    accuse                        a node gives up a member for no reason, as if its detector of failures lied

Network faults of one node (`impairments.py`) last until `cure N` or the calm, and add up:

    drop N IN OUT                 the shares of inbound and outbound packets that are lost
    delay N IN OUT JITTER         seconds of delay in each direction, plus up to JITTER seconds
    flap N DOWN UP                nothing passes for DOWN seconds, everything for UP seconds, and so on
    blackhole N IN OUT            larger IP packets vanish (0: no limit)
    steal N ANSWERS               another host has its address and gets its unicast, which on udpu and knet is all
                                  traffic; that host refuses it with ICMP (1) or is silent (0)
    reject N OUT                  a firewall refuses the ring's port with ICMP, and drops outbound packets (1) or not

On knet, where each node has several links, these name one of them:

    cut, mend                     nothing passes on it from some nodes to others (`1>2,2>1`); it is whole again
    lose, lag                     the share of packets that it loses, and how long they take, from here on
    narrow                        larger packets vanish from here on
    unplug                        a node's interface on it is away for a while
"""

from dataclasses import fields, replace
from typing import Any, Final

from totemd.errors import OperatorError
from totemd.record import record

PHASES: Final = ("gather", "commit", "recovery", "sync")
"""Where a ghost may die."""


@record
class Faults:
    """How much may go wrong. Shares are of packets, weights are relative to each other, times are seconds."""

    loss_max: float = 0.0
    """The network loses at most this share all the time."""
    duplication_max: float = 0.0
    late_max: float = 0.0
    """Share of packets that are late, with a long tail."""
    late_s: float = 0.01
    """Median of the lateness; a tenth of the late ones are ten times as late."""
    reordering: bool = True
    """Whether a packet may overtake another one on the same path."""
    counts: tuple[int, int] = (0, 0)
    """How many faults a schedule has: least and most."""
    partitions: int = 0
    """Weights of the verbs, from here on. Partitions are total, one-way and bridge ones, and merges."""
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
    """The configuration is replicated, and changed all the time."""
    cuts: bool = False
    """One link, or all of one node in one direction, is cut for long, and nothing else happens."""
    machines: bool = False
    """Machines are off, stand still or are cut off for a moment, one at a time, in rings with everyday timeouts."""
    disturbed: bool = False
    """For minutes one healthy node after the other is disturbed, in rings with timeouts as they are by default."""
    sealed: bool = False
    """The ring is sealed."""
    knet: bool = False
    """The ring is on knet, with one to three links of each node."""
    links: int = 0
    """Weight of what happens to single links."""
    keys: bool = False
    """It goes over to another key, cipher or hash now and then."""
    everyday: bool = False
    """Timeouts are those of everyday use."""
    nodelists: bool = False
    """The nodelists of the files differ about a node for a while, or in one file for good."""
    device: bool = False
    """There is a quorum device, which the files get and lose one after the other."""
    programs: bool = False
    """Programs multicast much at once, others come and are killed, and some have nodes killed."""
    files: bool = False
    """Programs change the cluster's files."""
    locks: bool = False
    """Every run is one of `lock_runs.py`. With `files` alone, every fourth is."""
    history: bool = False
    """The nodes keep a history of what happens."""
    lies: bool = False
    """Detectors of failures lie: again and again a node gives up some of the others for no reason."""
    long_run: bool = False
    """The run lasts minutes and has production timeouts (`long_runs.py`). The following fields need it."""
    sick: bool = False
    """One node is impaired for about a minute and then cured, with `silence 1000`."""
    drops: int = 0
    """Weights of the impairments, from here on."""
    delays: int = 0
    flaps: int = 0
    blackholes: int = 0
    thefts: int = 0
    firewalls: int = 0
    restarts: int = 0
    """Weight of restarts on the other side of a partition."""
    announcements: int = 0
    """Weight of announced pauses, with or without a change of sides."""
    transport: str = ""
    """udp, udpu or knet; empty: drawn by the seed."""
    encrypted: bool = False
    """The ring is always encrypted, not only for some seeds."""
    replicated: bool = False
    """The cluster is always managed, not only for some seeds."""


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
    "all": _ALL,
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
    "on-udp": Faults(long_run=True, transport="udp"),
    "on-udpu": Faults(long_run=True, transport="udpu"),
    "on-knet": Faults(long_run=True, transport="knet"),
    "on-encrypted": Faults(long_run=True, encrypted=True),
    "on-managed": Faults(long_run=True, replicated=True),
}
"""By name, for `totemctl simulate --faults`."""


def preset(names: str) -> Faults:
    """The union of the comma-separated fault sets. OperatorError if a name is unknown or the sets do not combine."""
    chosen = {}
    for name in names.split(","):
        if name not in PRESETS:
            raise OperatorError(f"there are no faults called {name!r}; there are {', '.join(PRESETS)}")
        chosen[name] = PRESETS[name]
    together: dict[str, Any] = {
        field.name: max(getattr(faults, field.name) for faults in chosen.values()) for field in fields(Faults)
    }
    union = Faults(**together)
    if (union.machines or union.cuts) and union not in (PRESETS["machines"], PRESETS["cuts"]):
        # Alone these two promise that nothing else happens; a long run mixes their faults with others.
        union = replace(union, long_run=True)
    conflict = _conflict(union, chosen)
    if conflict:
        raise OperatorError(f"cannot combine the fault sets {names}: {conflict}")
    return union


def _conflict(union: Faults, chosen: dict[str, Faults]) -> str:
    """Why a part of the union would not be played; empty if all of it is."""
    transports = {"knet" if faults.knet else faults.transport for faults in chosen.values()} - {""}
    short = [name for name, faults in chosen.items() if faults.nodelists or faults.device or faults.keys or faults.lies]
    if union.disturbed and union != PRESETS["disturbed"]:
        return "disturbed checks that healthy nodes are never evicted, so it runs alone"
    if union.locks and union != PRESETS["locks"]:
        return "locks checks that holders survive and fail over in time, so it runs alone"
    if len(transports) > 1:
        return f"a ring has one transport, not {' and '.join(sorted(transports))}"
    if union.attacks and "knet" in transports:
        return "attacks on the wire are simulated on udp and udpu only; use on-encrypted for an encrypted knet ring"
    if (union.managed or union.replicated) and "knet" in transports:
        return "a managed cluster runs on udp or udpu, not on knet"
    if union.long_run and short:
        return f"{short[0]} needs a short run, and the other sets need a long one; run it separately"
    return ""
