"""Schedules: the timed lists of faults and client actions that drive a simulated cluster.

A run depends only on its schedule and the code. A schedule is generated from a seed (`generate.py`), and can be
printed, stored, edited, shrunk and replayed. Its text has one statement per line:

    seed 17
    nodes 3
    votes 1 1 2
    totem token 300
    quorum wait_for_all 1
    links 2
    link loss 0.01
    at 0.25 split 1,2|3
    calm 3.5
    stop 2,3 0.001 0.5 1

The statement `links` makes the ring run on knet, with that many links per node, numbered from 0. Each link is a
separate network. The statement `link` sets the initial behaviour of each. A fault of "the network" affects all links.

`calm` is the time at which all faults end. `stop` shuts nodes down once the cluster has settled. In the example, nodes
2 and 3 stop within 0.001 s of each other. Half of the other nodes (0.5) miss the first leave message. Just before the
shutdown, every node multicasts 1 message.

A line `at TIME ACTION` runs a fault or a workload action. Faults are described in `faults.py`. The workload actions
follow. N is a node id, and "the process" is the test client on that node, which uses one cpg group.

    start N                  the daemon starts unless it is running; its process joins the group as soon as it can
    send N COUNT SIZE SAFE   multicast COUNT messages of SIZE bytes to the group, SAFE (1) or agreed (0)
    burst N COUNT SIZE       the process submits COUNT agreed messages in one batch
    stream N COUNT SIZE GAP  the process sends COUNT agreed messages at random, GAP seconds apart on average (0: as
                             fast as it can); it retries those that are refused, until the faults end
    measure                  the streams that follow must cost no lease, hold up no bystander and waste little
    steady SECONDS           if the ring is stable for SECONDS, then the next `relieve` is judged
    relieve SECONDS          partitions and loss end, and all daemons start; the ring must be back within SECONDS
    guest N SECONDS          a libcpg client on the node joins the group, and is killed after SECONDS
    work N COUNT             clients on the node make COUNT concurrent changes to the shared files
    hold N LEASE SECONDS KEEP  a client on the node takes a lock whenever it is free, and is killed after SECONDS; it
                             must not lose the lock in the first KEEP seconds
    failover SECONDS         the lock must be taken from its current holder within SECONDS
    write N SECONDS          a client writes a file, which must be acknowledged within SECONDS
    part N, join N           the process leaves the group; it joins again
    expect N VOTES           set the expected votes, like `totemctl expected`
    vote N NODE VOTES        set a node's votes, like `totemctl node votes`
    reload N TOKEN           the configuration file gets another token timeout (milliseconds) and is reloaded
    rekey N WHICH            all configuration files get another key, cipher or hash (knet; see `links.py`), and a
                             client on N requests a cluster-wide reload
    edit N TOKEN SECONDS     a client on the node proposes another token timeout (managed clusters); all nodes roll
                             back if quorum is then missing for SECONDS
    unlist N NODE            a client proposes to remove NODE from the cluster, running or not (managed clusters)
    revote N NODE VOTES      a client proposes other votes for NODE (managed clusters)
    witness_add N            a client proposes to add a new witness (needs the line `quorum witness 0` or `1`)
    witness_remove N         a client proposes to remove the witness, and to give every node one vote
    survivor SECONDS         within SECONDS exactly one node must continue alone, without having lost quorum
    list N NODES VERSION     node N reloads its configuration with config_version VERSION and a new nodelist, which
                             consists of N itself and the comma-separated ids in NODES
    renumber N NODE ID       the configuration file gives NODE another id (0: its own again), and is reloaded
    direct N YES             node N reloads its configuration with the option totem.direct_token on (1) or off (0)
"""

from dataclasses import fields
from typing import Final

from simulator.attacks import ATTACKS
from totemd.config.timing import DEFAULTS
from totemd.errors import ConfigError
from totemd.ids import NodeId
from totemd.ownership.migration import Phase
from totemd.record import record

# At this size, simulating one ring already takes seconds.
NODES_MAX: Final = 64
"""Maximum number of nodes in a simulated cluster."""

LINKS_MAX: Final = 8

LONG_RUN_S: Final = 60.0
"""A simulation counts as long if it injects faults for at least this many seconds.

After a long simulation, the nodes get more time to form one ring again.
"""

TEXT_MAX: Final = 4 * 1024 * 1024
"""Maximum number of characters in a schedule file."""


@record
class NetworkPath:
    """The latency, loss, duplication and reordering of a simulated network. Rates are fractions of all packets."""

    delay_s: float = 0.003
    jitter: float = 0.4
    """The maximum random variation of a packet's latency, as a fraction of the mean latency."""
    loss: float = 0.0
    duplication: float = 0.0
    late: float = 0.0
    late_s: float = 0.01
    reordering: int = 1


@record
class Action:
    """One timed step of a simulation: a fault, repair or client request on `node`, or on the network if `node` is 0."""

    at_s: float
    verb: str
    node: NodeId = 0
    arguments: tuple[str, ...] = ()

    def __str__(self) -> str:
        words = [f"{self.at_s:g}" if self.at_s == float(f"{self.at_s:g}") else repr(self.at_s), self.verb]
        return " ".join([*words, *([str(self.node)] if self.node else []), *self.arguments])


@record
class Stop:
    """A clean shutdown of `nodes`, in that order. It runs at the end of a simulation, after the cluster has
    recovered.
    """

    nodes: tuple[NodeId, ...]
    spread_s: float
    """The period over which the shutdown requests to this group of nodes are spread."""
    lost: float
    """The fraction of receivers that lose a stopping node's leave message the first time it is sent."""
    messages: int
    """The number of messages that every node multicasts just before the nodes are told to stop."""

    def __str__(self) -> str:
        return f"{','.join(map(str, self.nodes))} {self.spread_s!r} {self.lost!r} {self.messages}"


@record
class Schedule:
    """The complete description of one simulation: the cluster, the network, and the timed faults and workload.

    `totem` and `quorum` are the settings in those sections of every node's configuration file.
    """

    seed: int
    nodes: int
    votes: tuple[int, ...]
    path: NetworkPath
    totem: tuple[tuple[str, str], ...]
    quorum: tuple[tuple[str, str], ...]
    actions: tuple[Action, ...]
    calm_s: float
    """When all faults end: the network heals, and nothing is slow or paused any more."""
    one_socket: int = 0
    """Whether tokens and messages share one socket and are read in order of arrival, as with transport udpu."""
    # All faults have ended by then. Before each group is stopped, the simulator waits for the ring to form.
    stops: tuple[Stop, ...] = ()
    """The groups of nodes to shut down, one group after another, at the end of the simulation."""
    links: int = 0
    """The number of redundant networks (knet links) that connect the nodes; 0 if the transport is udp."""
    history: int = 0
    """Whether the simulated nodes record and exchange their logs of cluster events."""
    # Setting this disables the random stalls of file stores.
    locks: int = 0
    """Whether the simulation checks that locks or highly available services fail over in time."""
    founders: int = 0
    """With an administrator (`sim/administrator/world.py`): how many of the hosts are nodes at first. Otherwise 0."""

    @property
    def token_ms(self) -> int:
        """The effective token timeout at the start of the simulation, including token_coefficient."""
        return int(dict(self.totem).get("token", DEFAULTS["token"])) + self.token_growth_ms

    @property
    def token_growth_ms(self) -> int:
        """How much `token_coefficient` adds to the configured token timeout."""
        return int(dict(self.totem).get("token_coefficient", DEFAULTS["token_coefficient"])) * max(0, self.nodes - 2)

    @property
    def has_witness(self) -> bool:
        """Whether the simulation runs a witness server, the tie-breaker of a two-node cluster.

        The server may be running even though the nodes are not yet configured to use it.
        """
        return "witness" in dict(self.quorum)

    @property
    def longest_pause_s(self) -> float:
        """The longest pause that a node announces."""
        return max((float(one.arguments[0]) for one in self.actions if one.verb in PAUSE_VERBS), default=0.0)

    @property
    def has_scarcity(self) -> bool:
        """Whether a port's speed or a daemon's CPU time is ever limited."""
        return any(action.verb in ("port", "cpu") for action in self.actions)

    @property
    def managed(self) -> bool:
        """Whether totemd itself replicates corosync.conf among the simulated nodes. Setting totem.cluster_id enables
        this.
        """
        return any(key == "cluster_id" for key, _ in self.totem)


GUEST_MOVE_WORDS: Final = (
    ("move", "drain", "reboot"),
    tuple(phase.value for phase in Phase),
    ("source", "target"),
    (
        *("move", "cancel", "stop", "maintenance", "drain", "reboot", "shutdown", "no_disk"),
        *("qemu_kill", "qemu_freeze", "command_kill", "runner_kill", "runner_hang", "runner_leave"),
        *("off", "crash", "pause", "freeze", "cut", "no_quorum"),
    ),
)
"""The choices for the first arguments of `guest_move`: its cause, and the phase, node and kind of its event."""

SERVICE_VERBS: Final[dict[str, tuple[bool, int]]] = {
    "guest_move": (False, 7),
    "unit_unstartable": (True, 1),
    "service_add": (False, 6),
    "service_start": (False, 2),
    "service_stop": (False, 1),
    "service_remove": (False, 1),
    "service_guards": (False, 0),
    "service_delete": (False, 1),
    "service_takeover": (False, 1),
    "service_erase": (False, 1),
    "service_policy": (False, 2),
    "service_steady": (False, 1),
    "service_leaves": (True, 1),
    "service_spread": (False, 1),
    "runner_lag": (True, 1),
    "service_moves": (True, 2),
    "service_restart": (False, 1),
    "service_freeze": (False, 1),
    "service_follow": (False, 1),
    "check_fail": (True, 1),
    "runner_expect": (True, 0),
    "runner_kill": (True, 1),
    "runner_leave": (True, 1),
    "host_poweroff": (True, 1),
    "service_clean": (False, 1),
    "runner_shutdown": (True, 1),
    "runner_hang": (True, 1),
    "unit_fail": (True, 1),
    "unit_crash": (True, 1),
    "unit_pause": (True, 1),
    "unit_runs": (True, 2),
    "unit_disk": (True, 0),
    "unit_guest": (True, 0),
    "service_fencing": (False, 1),
    "service_costs": (False, 1),
    "fence_device": (True, 1),
    "fence_second": (True, 1),
    "agent_slow": (True, 1),
    "agent_fail": (True, 1),
    "agent_late": (True, 1),
    "unit_escapes": (True, 0),
    "unit_foreign": (True, 1),
    "unit_revives": (True, 0),
    "unit_blind": (True, 1),
    "unit_jam": (True, 1),
    "unit_slow": (True, 1),
    "unit_stuck": (True, 1),
}
"""The syntax of the schedule actions for highly available services, in the same format as ARGUMENTS.

`simulator.services.cluster` describes these actions.
"""

ADMIN_VERBS: Final[dict[str, tuple[bool, int]]] = {
    "add": (True, 1),
    "retire": (True, 0),
    "remove": (True, 1),
    "replace": (True, 0),
    "move": (True, 0),
    "votes": (True, 1),
    "override": (True, 2),
    "recover": (True, 2),
    "snapshot": (True, 0),
    "rollback": (True, 0),
    "clone": (True, 2),
    "return": (True, 0),
}
"""The syntax of the administrator's actions, which `simulator.administrator.world` describes."""

_DRBD_FAULTS: Final = (
    "move power shutdown cable link disconnect witness disk kill store lossy stray partition rot address hang"
)
DRBD_VERBS: Final = {f"drbd_{fault}": (True, 1) for fault in _DRBD_FAULTS.split()}
"""The syntax of the actions that `drbd_runs.py` describes."""

ARGUMENTS: Final[dict[str, tuple[bool, int]]] = {
    "start": (True, 0),
    "send": (True, 3),
    "burst": (True, 2),
    "stream": (True, 3),
    "guest": (True, 1),
    "part": (True, 0),
    "join": (True, 0),
    "expect": (True, 1),
    "force": (True, 3),
    "vote": (True, 2),
    "reload": (True, 1),
    "silence": (True, 1),
    "outage": (True, 0),
    "rekey": (True, 1),
    "list": (True, 2),
    "renumber": (True, 2),
    "device": (True, 1),
    "direct": (True, 1),
    "edit": (True, 2),
    "revote": (True, 2),
    "unlist": (True, 1),
    "dislike": (True, 1),
    "split": (False, 1),
    "oneway": (False, 1),
    "bridge": (False, 1),
    "heal": (False, 0),
    "nomulticast": (False, 2),
    "multicast": (False, 0),
    "nounicast": (False, 1),
    "unicast": (False, 0),
    "stay": (False, 1),
    "watch": (False, 1),
    "off": (True, 1),
    "crash": (True, 1),
    "will": (True, 3),
    "kill": (True, 1),
    "accuse": (True, 1),
    "work": (True, 1),
    "hold": (True, 3),
    "failover": (False, 1),
    "spared": (False, 1),
    "write": (True, 1),
    "freeze": (True, 1),
    "respawn": (True, 2),
    "leave": (True, 0),
    "pause": (True, 1),
    "stall": (True, 1),
    "announce": (True, 2),
    "stepout": (True, 3),
    "jump": (True, 1),
    "drift": (True, 1),
    "slow": (True, 2),
    "port": (True, 3),
    "nojoin": (True, 2),
    "measure": (False, 0),
    "steady": (False, 1),
    "relieve": (False, 1),
    "cpu": (True, 1),
    "budget": (True, 1),
    "slowdisk": (True, 1),
    "baddisk": (True, 0),
    "gooddisk": (True, 0),
    "fulldisk": (True, 1),
    "down": (True, 1),
    "choke": (True, 2),
    "loss": (False, 1),
    "ghost": (True, 2),
    "attack": (True, 2),
    "cut": (False, 2),
    "mend": (False, 1),
    "lose": (False, 2),
    "lag": (False, 2),
    "narrow": (False, 2),
    "unplug": (True, 2),
    "drop": (True, 2),
    "delay": (True, 3),
    "flap": (True, 2),
    "blackhole": (True, 2),
    "steal": (True, 1),
    "reject": (True, 1),
    "cure": (True, 0),
    "witness_stop": (False, 2),
    "witness_cut": (True, 2),
    "witness_lag": (True, 2),
    "witness_add": (True, 0),
    "witness_remove": (True, 0),
    "survivor": (False, 1),
    **SERVICE_VERBS,
    **ADMIN_VERBS,
    **DRBD_VERBS,
}
"""The syntax of each schedule action by name: whether it takes a node id, and how many further arguments follow."""

PAUSE_VERBS: Final = ("announce", "stepout")
"""The actions that announce a pause. Their first argument is its length."""

LINK_VERBS: Final = ("cut", "mend", "lose", "lag", "narrow", "unplug")
"""The names of the schedule actions that affect one knet link. Their first argument is the link number."""

_LINK_FIELDS: Final = tuple(field.name for field in fields(NetworkPath))


def encode_schedule(schedule: Schedule) -> str:
    """Return the text of a schedule, which `decode_schedule` reads back unchanged."""
    lines = [f"seed {schedule.seed}", f"nodes {schedule.nodes}", f"votes {' '.join(map(str, schedule.votes))}"]
    lines += [f"totem {key} {value}" for key, value in schedule.totem]
    lines += [f"quorum {key} {value}" for key, value in schedule.quorum]
    lines += [f"links {schedule.links}"] if schedule.links else []
    lines += [f"link {name} {getattr(schedule.path, name)!r}" for name in _LINK_FIELDS]
    lines += [f"one_socket {schedule.one_socket}"]
    lines += [f"history {schedule.history}"] if schedule.history else []
    lines += [f"locks {schedule.locks}"] if schedule.locks else []
    lines += [f"founders {schedule.founders}"] if schedule.founders else []
    lines += [f"at {action}" for action in schedule.actions]
    lines += [f"calm {schedule.calm_s!r}", *(f"stop {stop}" for stop in schedule.stops)]
    return "\n".join([*lines, ""])


def decode_schedule(text: str, file: str = "schedule") -> Schedule:
    """Parse a schedule. Raise ConfigError, with the line number, if it is invalid."""
    if len(text) > TEXT_MAX:
        raise ConfigError(f"the schedule is too long: {len(text)} characters, the limit is {TEXT_MAX}", file=file)
    reader = _Reader(file)
    for number, line in enumerate(text.splitlines(), 1):
        words = line.partition("#")[0].split()
        if words:
            reader.read(number, words)
    return reader.finish()


def _path(values: dict[str, float]) -> NetworkPath:
    known = NetworkPath()
    return NetworkPath(
        delay_s=values.get("delay_s", known.delay_s),
        jitter=values.get("jitter", known.jitter),
        loss=values.get("loss", known.loss),
        duplication=values.get("duplication", known.duplication),
        late=values.get("late", known.late),
        late_s=values.get("late_s", known.late_s),
        reordering=int(values.get("reordering", known.reordering)),
    )


class _Reader:
    def __init__(self, file: str) -> None:
        self.file = file
        self.line = 0
        self.numbers: dict[str, int] = {}
        self.votes: tuple[int, ...] | None = None
        self.path: dict[str, float] = {}
        self.sections: dict[str, list[tuple[str, str]]] = {"totem": [], "quorum": []}
        self.actions: list[Action] = []
        self.calm_s: float | None = None
        self.stops: list[Stop] = []

    def read(self, line: int, words: list[str]) -> None:
        self.line = line
        match words:
            case [("seed" | "nodes" | "one_socket" | "links" | "history" | "locks" | "founders") as key, value]:
                self.numbers[key] = self.whole(value)
            case ["votes", *values]:
                self.votes = tuple(map(self.whole, values))
            case [("totem" | "quorum") as section, key, value]:
                self.sections[section].append((key, value))
            case ["link", name, value] if name in _LINK_FIELDS:
                self.path[name] = self.real(value)
            case ["calm", value]:
                self.calm_s = self.real(value)
            case ["stop", nodes, spread_s, lost, messages]:
                stopped = tuple(map(self.whole, nodes.split(",")))
                self.stops.append(Stop(stopped, self.real(spread_s), self.real(lost), self.whole(messages)))
            case ["at", time, verb, *rest]:
                self.actions.append(self.action(self.real(time), verb, rest))
            case _:
                raise self.error(
                    f"invalid schedule line {' '.join(words)!r}: unknown keyword or wrong number of values"
                )

    def action(self, at_s: float, verb: str, words: list[str]) -> Action:
        if verb not in ARGUMENTS:
            raise self.error(f"unknown action {verb!r} in the fault schedule: expected one of {', '.join(ARGUMENTS)}")
        with_node, count = ARGUMENTS[verb]
        if len(words) != count + with_node:
            raise self.error(f"wrong number of arguments for {verb}: expected {count + with_node}, got {len(words)}")
        node = self.whole(words.pop(0)) if with_node else 0
        named = GUEST_MOVE_WORDS if verb == "guest_move" else ()
        for word, choices in zip(words, named, strict=False):
            if word not in choices:
                raise self.error(f"invalid argument {word!r} of {verb}: expected one of {', '.join(choices)}")
        for word in words[len(named) :]:
            self.check_word(verb, word)
        return Action(at_s, verb, node, tuple(words))

    def check_word(self, verb: str, word: str) -> None:
        """Raise ConfigError unless `word` is a valid argument for the schedule action named `verb`."""
        if verb in ("split", "bridge"):
            for part in word.split("|"):
                for nodeid in filter(None, part.split(",")):
                    self.whole(nodeid)
        elif verb in ("list", "nomulticast"):
            for nodeid in word.split(","):
                self.whole(nodeid)
        elif verb in ("oneway", "nounicast") or ">" in word:
            for pair in word.split(","):
                source, _, target = pair.partition(">")
                self.whole(source)
                self.whole(target)
        elif word not in ("gather", "commit", "recovery", "sync") and not (verb == "attack" and word in ATTACKS):
            self.real(word)

    def finish(self) -> Schedule:
        self.line = 0
        nodes = self.numbers.get("nodes", 0)
        if not 1 <= nodes <= NODES_MAX:
            raise self.error(
                f"missing or invalid node count: the schedule needs 'nodes N' with N from 1 to {NODES_MAX}"
            )
        votes = self.votes or (1,) * nodes
        if len(votes) != nodes:
            raise self.error(f"the 'votes' line has {len(votes)} values: expected {nodes}, one for each node")
        if self.calm_s is None:
            raise self.error("the schedule needs a line 'calm SECONDS' with the time at which all faults end")
        links = self.numbers.get("links", 0)
        if links > LINKS_MAX:
            raise self.error(f"invalid link count {links}: a node has at most {LINKS_MAX} links")
        founders = self.numbers.get("founders", 0)
        totem, quorum = dict(self.sections["totem"]), dict(self.sections["quorum"])
        if founders and not (founders <= nodes and {"cluster_id", "secauth"} <= totem.keys() and "witness" in quorum):
            raise self.error(
                f"the line 'founders' needs a count of at most {nodes}, "
                "and the lines 'totem cluster_id ID', 'totem secauth on' and 'quorum witness 0' (or 1)"
            )
        for action in self.actions:
            if action.verb in ADMIN_VERBS and not founders:
                raise self.error(f"the line 'at {action}' needs an administrator: add 'founders COUNT' to the schedule")
            if action.node > nodes:
                raise self.error(f"invalid node id in 'at {action}': there are only {nodes} nodes")
            if action.verb.startswith(("witness_", "survivor")) and "witness" not in dict(self.sections["quorum"]):
                raise self.error(f"the line 'at {action}' needs a witness: add 'quorum witness 1' to the schedule")
            if action.verb in ("nomulticast", "nounicast") and links:
                raise self.error(f"the line 'at {action}' needs multicast, which knet lacks: remove the line 'links'")
            if action.verb in LINK_VERBS and int(float(action.arguments[0])) >= links:
                raise self.error(f"invalid link number in 'at {action}': there are only {links} links, numbered from 0")
        for stop in self.stops:
            if max(stop.nodes) > nodes:
                raise self.error(f"invalid node id in 'stop {stop}': there are only {nodes} nodes")
        return Schedule(
            seed=self.numbers.get("seed", 0),
            nodes=nodes,
            votes=votes,
            path=_path(self.path),
            totem=tuple(self.sections["totem"]),
            quorum=tuple(self.sections["quorum"]),
            actions=tuple(sorted(self.actions, key=lambda action: action.at_s)),
            calm_s=self.calm_s,
            one_socket=self.numbers.get("one_socket", 0),
            stops=tuple(self.stops),
            links=links,
            history=self.numbers.get("history", 0),
            locks=self.numbers.get("locks", 0),
            founders=founders,
        )

    def whole(self, word: str) -> int:
        if not (word.isascii() and word.isdecimal() and len(word) < 20):
            raise self.error(f"invalid number {word!r}: expected a non-negative integer of at most 19 digits")
        return int(word)

    def real(self, word: str) -> float:
        try:
            value = float(word)
        except ValueError:
            value = -1.0
        if not 0 <= value < 1e9:
            raise self.error(f"invalid number {word!r}: expected at least 0 and less than 1e9")
        return value

    def error(self, text: str) -> ConfigError:
        return ConfigError(text, file=self.file, line=self.line)
