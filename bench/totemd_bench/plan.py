"""The benchmark's test cases, their order and their estimated duration. No IO."""

import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from totemd_lab.scarcity import Capacity

BASELINE: Final = "corosync"
"""The engine that the others are compared with, where it takes part."""

SAMPLES_MIN: Final = 150
"""Minimum messages in a fixed-rate cell. More than 100, because each sender rounds its share down."""

LIBCPG: Final = "libcpg"

MANAGED: Final = "managed"


@dataclass(frozen=True)
class Engine:
    """A daemon to benchmark."""

    label: str
    python: str = ""
    """The interpreter that runs totemd; none: corosync."""
    cipher: str = ""
    """The ring's cipher; empty: unencrypted, like corosync's ring."""
    commit: str = ""
    """A commit of this repository to run instead of the totemd installed for the interpreter."""
    setup: str = ""
    """MANAGED, "knet" (aes256, sha256) or "udp" (unencrypted); empty: `cipher` and the options decide."""
    direct_token: str = ""
    """The value of totem.direct_token; empty: not written."""

    @property
    def is_earlier(self) -> bool:
        """Whether this is a table's earlier build."""
        return self.label.endswith(f":{BEFORE}")


CIPHERS: Final = ("aes128", "aes192", "aes256", "chacha20")
SEALED: Final = "sealed"
"""An engine label prefix that selects aes256."""


def engine_named(text: str) -> Engine:
    """Parse `LABEL=PATH` or `LABEL=@COMMIT`. A prefix like `sealed+` or `chacha20+` encrypts. Raises ValueError."""
    label, _, python = text.partition("=")
    if not label or not python.removeprefix("@"):
        raise ValueError(f"--engine {text}: LABEL=PATH or LABEL=@COMMIT is wanted")
    commit = python[1:] if python.startswith("@") else ""
    first, plus, _ = label.partition("+")
    if not plus:
        return Engine(label, python, "", commit)
    if first not in (SEALED, *CIPHERS):
        raise ValueError(f"--engine {text}: what stands before + is {SEALED} or a cipher ({', '.join(CIPHERS)})")
    return Engine(label, python, "aes256" if first == SEALED else first, commit)


@dataclass(frozen=True)
class Network:
    """A one-way delay, and the loss per frame and receiver."""

    delay_ms: float = 0.0
    loss_percent: float = 0.0

    def __str__(self) -> str:
        return f"{self.delay_ms:g} ms" + (f", {self.loss_percent:g} % loss" if self.loss_percent else "")


IDEAL: Final = Network()


@dataclass(frozen=True)
class Timers:
    """The timers that a ring's file sets. None: not written."""

    token_ms: int | None = None
    coefficient_ms: int | None = None
    silence_ms: int | None = None


@dataclass(frozen=True)
class Tuning:
    """Timers that are comparable between corosync's file and a managed cluster."""

    title: str
    plain: Timers
    managed: Timers


TUNINGS: Final = {
    "coefficient-125": Tuning("Proxmox's coefficient", Timers(coefficient_ms=125), Timers(coefficient_ms=125)),
    "1s": Tuning("timeout of 1 s", Timers(token_ms=1000, coefficient_ms=0), Timers(silence_ms=1000)),
}

HOPS_DELAY_MS: Final = 8.0
"""From this delay on, latency is mostly the network's, and is also given in hops."""

SETTLED_S: Final = 120.0
"""The age from which a ring counts as settled."""

PORT_S: Final = 2.0
PORT_BURST_MAX: Final = 50
"""One sender's burst keeps a slow port busy for about PORT_S, but has from one to this many messages."""


@dataclass(frozen=True)
class Cell:
    """One test case of the benchmark."""

    name: str
    work: str
    title: str
    size_bytes: int = 0
    """Message size; 0: no messages are sent."""
    rate_per_s: int = 0
    """Total rate of all senders; 0: as fast as the daemons accept messages."""
    everyone: bool = False
    """Every node sends; otherwise one does."""
    loss_percent: int = 0
    cuts: bool = False
    """A link is cut for a while."""
    disturbs: bool = False
    """Nodes are briefly paused or cut off, but none fails."""
    writers: int = 0
    """Number of clients that continuously write `file_bytes` to the shared files."""
    file_bytes: int = 0
    mounted: bool = False
    """Whether the writers use the mount."""
    reads: str = ""
    """The kind of read that is measured instead of the writes: "plain", "consistent" or "tree"."""
    reads_written: bool = False
    """Whether the reader reads the files that the writers write."""
    beside: str = ""
    """The cell of the other engine that it is compared with; empty: the same."""
    smallest_bytes: int = 0
    """If set, sizes are uniform from this to `size_bytes`."""
    network: Network = IDEAL
    safe: bool = False
    """Messages ask for safe delivery, which only totemd's native clients can."""
    age_s: float = 0.0
    """The ring must be at least this old."""
    burst: int = 0
    """If set, each sender sends this many messages at once, and nothing else."""
    capacity: Capacity | None = None
    """The capacity of all ports if every node sends, and otherwise of one receiver's."""
    tuning: Tuning | None = None
    """If set, the cell needs a ring with these timers."""

    @property
    def base_name(self) -> str:
        """The name without the network, the ports or the tuning."""
        return self.name.partition("/")[0]

    def on(self, network: Network) -> Cell:
        """Return the same work on a network with delay or loss."""
        if network == IDEAL:
            return self
        loss = f"/{network.loss_percent:g}%" if network.loss_percent else ""
        name = f"{self.name}/{network.delay_ms:g}ms{loss}"
        beside = self.beside and self.beside + name.removeprefix(self.name)
        return replace(self, name=name, title=f"{self.title}, {network}", network=network, beside=beside)

    def behind(self, capacity: Capacity) -> Cell:
        """Return the same burst through other ports."""
        fitting = min(PORT_BURST_MAX, max(1, round(PORT_S * capacity.bytes_per_s / self.size_bytes)))
        name = f"{self.name}/{capacity.mbit_per_s:g}mbit/{capacity.queue_kib}k"
        burst = self.burst if self.everyone else fitting
        return replace(self, name=name, title=f"{self.title}, {capacity}", capacity=capacity, burst=burst)

    def transfer_s(self, nodes: int) -> float:
        """Return the time that the payload of the burst needs on a slow port."""
        assert self.capacity is not None
        return self.burst * self.size_bytes * (nodes - 1 if self.everyone else 1) / self.capacity.bytes_per_s

    @property
    def mixed(self) -> bool:
        """Whether sizes vary. At a fixed rate, such traffic also has Poisson arrivals and two groups."""
        return self.smallest_bytes > 0

    def seconds(self, wanted: float, samples: int = SAMPLES_MIN) -> float:
        """Return the sending time, extended if needed to collect enough samples for a 99th percentile."""
        return max(wanted, samples / self.rate_per_s) if self.rate_per_s else wanted

    @property
    def loads(self) -> bool:
        """Whether clients send messages."""
        return self.size_bytes > 0


CUT_NETWORK: Final = "cut-network"

LOSSY: Final = "lossy"

DETECT: Final = "detect"
"""The failure detection workload."""

FILES: Final = "files"
"""The shared files workload, which corosync cannot run."""

MIXED: Final = "mixed"
"""The workload of --table."""

SCARCE: Final = "scarce"
"""The workload with slow ports and CPU quotas."""

QUOTA: Final = "quota"

ETCD: Final = Engine("etcd")
"""The baseline for the shared files workload."""

BEFORE: Final = "before"
"""The label of an earlier build: a second baseline for the shared files, and for the tables."""

BIG: Final = 1_000_000
"""Bytes. A round number below the 1047552 that cpg_max_atomic_msgsize_get gives, so libcpg does not split it."""


def _reading(name: str, title: str, reads: str, writers: int = 0, *, written: bool = False) -> Cell:
    return Cell(name, FILES, title, writers=writers, file_bytes=100, reads=reads, reads_written=written)


def _settled(name: str, title: str, *, everyone: bool) -> Cell:
    fresh = Cell(name, MIXED, title, 1024, 100, everyone=everyone, smallest_bytes=32)
    return replace(fresh, name=f"settled-{name}", title=f"settled ring, {title}", age_s=SETTLED_S, beside=name)


BURSTS: Final = {
    "port": Cell("port", SCARCE, "one slow port", BIG, burst=1),
    "state": Cell("state", SCARCE, "all send 2 MB at once", BIG, everyone=True, burst=2),
}
"""Work that becomes a cell by `Cell.behind`."""

CELLS: Final = {
    cell.name: cell
    for cell in (
        Cell("form", MIXED, "start of the ring"),
        Cell("idle", "idle", "idle"),
        Cell("one-100", MIXED, "one sends 100/s", 1024, 100, smallest_bytes=32),
        Cell("all-100", MIXED, "all send 100/s", 1024, 100, everyone=True, smallest_bytes=32),
        Cell("one-1000", MIXED, "one sends 1000/s", 1024, 1000, smallest_bytes=32),
        Cell("all-1000", MIXED, "all send 1000/s", 1024, 1000, everyone=True, smallest_bytes=32),
        Cell("safe-1000", MIXED, "all send 1000/s, safe", 1024, 1000, everyone=True, smallest_bytes=32, safe=True),
        _settled("one-100", "one sends 100/s", everyone=False),
        _settled("all-100", "all send 100/s", everyone=True),
        Cell("bulk", MIXED, "12 to 16 kB", 16384, smallest_bytes=12288),
        Cell("latency-100", "latency", "64 B at 100/s", 64, 100),
        Cell("latency-1000", "latency", "64 B at 1000/s", 64, 1000),
        Cell("rate-64", "rate", "64 B, one sends", 64),
        Cell("rate-16k", "throughput", "16 kB, one sends", 16384),
        Cell("rate-1m", "throughput", "1 MB, one sends", BIG),
        Cell("all-latency-100", "all", "64 B at 100/s, all send", 64, 100, everyone=True),
        Cell("all-latency-1000", "all", "64 B at 1000/s, all send", 64, 1000, everyone=True),
        Cell("all-rate-64", "all", "64 B, all send", 64, everyone=True),
        Cell("all-rate-16k", "all", "16 kB, all send", 16384, everyone=True),
        Cell("loss-latency-100", "loss", "64 B at 100/s, 1 % lost", 64, 100, loss_percent=1),
        Cell("loss-latency-1000", "loss", "64 B at 1000/s, 1 % lost", 64, 1000, loss_percent=1),
        Cell("loss-rate-16k", "loss", "16 kB, one sends, 1 % lost", 16384, loss_percent=1),
        # Peak memory over all preceding cells.
        Cell("memory", "memory", "memory after load"),
        BURSTS["port"].behind(Capacity(10, 1024)),
        BURSTS["state"].behind(Capacity(100, 256)),
        Cell(QUOTA, SCARCE, "3 s split, with 1.3 times the CPU time in use"),
        Cell("leave", "membership", "leave (SIGTERM)"),
        Cell("join", "membership", "join of one node"),
        Cell("kill", "membership", "kill -9"),
        Cell("fail-kill", DETECT, "daemon killed (-9)"),
        Cell("fail-group", DETECT, "daemon killed with its helpers"),
        Cell("fail-off", DETECT, "machine off"),
        Cell("fail-two", DETECT, "two daemons killed at once"),
        Cell("cut-one-way", DETECT, "a node does not hear the one before it", cuts=True),
        Cell("cut-pair", DETECT, "two nodes do not hear each other", cuts=True),
        Cell(CUT_NETWORK, DETECT, "one of two networks cut, 1000 messages/s", cuts=True),
        Cell("disturbed", DETECT, "healthy nodes disturbed", disturbs=True),
        Cell(LOSSY, DETECT, "64 B at 10/s, 1 % of all packets lost", 64, 10, everyone=True, disturbs=True),
        Cell("file-100", FILES, "100 B written by one", writers=1, file_bytes=100),
        Cell("file-32", FILES, "100 B written by each of 32", writers=32, file_bytes=100),
        Cell("file-500k", FILES, "500 kB written by one", writers=1, file_bytes=500_000),
        Cell("file-mount", FILES, "100 B by a mount", writers=1, file_bytes=100, mounted=True, beside="file-100"),
        _reading("read", "plain read", "plain"),
        _reading("read-busy", "plain read, other files written", "plain", 1),
        _reading("read-hot", "plain read, same files written", "plain", 1, written=True),
        _reading("consistent", "consistent read", "consistent"),
        _reading("consistent-hot", "consistent read, same files written", "consistent", 1, written=True),
        _reading("tree", "consistent read of 500 files", "tree"),
        Cell("latency-file-100", FILES, "64 B at 1000/s beside files of 100 B", 64, 1000, writers=1, file_bytes=100),
        Cell("latency-file-1m", FILES, "64 B at 1000/s beside files of 1 MiB", 64, 1000, writers=1, file_bytes=1 << 20),
        Cell("start", "start", "cold start of all"),
    )
}
"""All cells in execution order; `start` uses separate rings."""

USUAL: Final = tuple(cell for cell in CELLS.values() if cell.work not in (DETECT, FILES, MIXED, SCARCE))
"""The default cells. Failure detection takes much longer than all of these, and the file cells need etcd."""

WORKS: Final = tuple(dict.fromkeys(cell.work for cell in CELLS.values()))

SIZE_MIN: Final = 24
SIZE_MAX: Final = 1 << 20
"""Message sizes range from load.h's header size to its buffer size."""

NATIVE_CELLS: Final = ("latency-100", "latency-1000", "rate-64", "rate-16k", "rate-1m")
"""The cells that are also measured with totemd's native clients."""


def has_native(cell: Cell) -> bool:
    """Return whether the cell is also measured with totemd's native clients."""
    return cell.name in NATIVE_CELLS or cell.work in ("own", MIXED)


NEEDS_TWO: Final = ("all", "loss", "membership")
"""Workloads that are meaningless on a single node."""


OWN_CELL: Final = re.compile(r"(all:)?(\d+)@(\d+)")
"""A custom cell name: BYTES@MESSAGES_PER_SECOND, where rate 0 is unlimited."""

NETWORK_CELL: Final = re.compile(r"([\w-]+)/(\d{1,2}(?:\.\d{1,3})?)ms(?:/(\d{1,2}(?:\.\d{1,3})?)%)?")
"""A predefined cell on a network: CELL/DELAYms or CELL/DELAYms/LOSS%."""

PORT_CELL: Final = re.compile(r"(port|state)/([1-9]\d{0,3}|0\.[1-9])mbit/([1-9]\d{1,4})k")
"""A burst through slow ports: WORK/SPEEDmbit/QUEUEk."""

TUNABLE: Final = (*(name for name in CELLS if name.startswith("fail-")), QUOTA)
"""The cells that can be given one of TUNINGS, as in fail-off/1s."""

ON_NETWORK: Final = tuple(
    name for name, cell in CELLS.items() if cell.mixed or cell.work in ("latency", "rate", "throughput", "all")
)
"""The cells that can be given a network."""


def cell_named(name: str) -> Cell:
    """Return a predefined or custom cell ("512@2000", "all:512@0", "all-100/2ms/0.1%"). Raises ValueError."""
    if name in CELLS:
        return CELLS[name]
    base, _, suffix = name.partition("/")
    if base in TUNABLE:
        if suffix not in TUNINGS:
            raise ValueError(f"{name} is not like {' or '.join(f'{base}/{known}' for known in TUNINGS)}")
        tuning = TUNINGS[suffix]
        return replace(CELLS[base], name=name, title=f"{CELLS[base].title}, {tuning.title}", tuning=tuning)
    if base in BURSTS:
        if (found := PORT_CELL.fullmatch(name)) is None:
            raise ValueError(f"{name} is not like port/10mbit/1024k or state/100mbit/256k")
        return BURSTS[found[1]].behind(Capacity(float(found[2]), int(found[3])))
    if "/" in name:
        found = NETWORK_CELL.fullmatch(name)
        if found is None or found[1] not in ON_NETWORK:
            raise ValueError(f"{name} is not like CELL/2ms or CELL/0.25ms/0.1%, with one of {', '.join(ON_NETWORK)}")
        return CELLS[found[1]].on(Network(float(found[2]), float(found[3] or 0)))
    found = OWN_CELL.fullmatch(name)
    if found is None or not SIZE_MIN <= int(found[2]) <= SIZE_MAX:
        raise ValueError(
            f"{name} is no work ({', '.join(WORKS)}), no cell ({', '.join(CELLS)}) and not like 512@2000 or all:512@0"
        )
    everyone, size, rate = found[1], int(found[2]), int(found[3])
    title = f"{size} B at {f'{rate}/s' if rate else 'any rate'}{', all send' if everyone else ''}"
    return Cell(name, "own", title, size, rate, everyone=bool(everyone))


def choose(words: Iterable[str]) -> list[Cell]:
    """Resolve workload and cell names to cells, in the order of CELLS. Raises ValueError for an unknown name."""
    chosen: dict[str, Cell] = {}
    for word in words:
        found = [cell for cell in CELLS.values() if word == cell.work] or [cell_named(word)]
        if word == DETECT:
            # Include the failure detector's idle overhead.
            found.append(CELLS["idle"])
        chosen |= {cell.name: cell for cell in found}
    return sorted(chosen.values(), key=_position)


def _position(cell: Cell) -> tuple[int, float, float, int]:
    """Order the cells. Loss and overload have after-effects, so they follow the mixed traffic without loss."""
    names = [one.base_name for one in CELLS.values()]
    own = names.index(cell.base_name) if cell.base_name in names else names.index("idle") + 1
    if cell.capacity is not None:
        return own, cell.capacity.mbit_per_s, cell.capacity.queue_kib, own
    if cell.tuning is not None:
        return own, 1 + list(TUNINGS.values()).index(cell.tuning), 0, own
    group = names.index("one-100") if cell.mixed and cell.rate_per_s else own
    return group, cell.network.loss_percent, cell.network.delay_ms, own


@dataclass(frozen=True)
class Lineup:
    """The steps that a table plans for one ring of each engine."""

    nodes: int
    cells: Sequence[str]
    """In this order. A cell that is named again gets another round."""
    round: int = 0
    """Decides which engine goes first."""
    before: bool = True
    """Whether the earlier build takes part."""


@dataclass(frozen=True)
class Options:
    """Benchmark settings. Times are in seconds unless the name says otherwise."""

    nodes: Sequence[int] = (1, 2, 3, 8, 16, 32)
    cells: Sequence[Cell] = USUAL
    engines: Sequence[Engine] = ()
    clients: Sequence[str] = (LIBCPG, "native")
    rounds: int = 3
    once: Sequence[str] = ()
    """Workloads and cells that run in the first round only."""
    seconds: float = 3.0
    """Sending time per cell."""
    samples: int = SAMPLES_MIN
    """Minimum messages in a fixed-rate cell."""
    idle_s: float = 30.0
    failures: int = 5
    """Failures of each kind per round."""
    cut_s: float = 30.0
    """How long a link is cut."""
    disturbed_s: float = 60.0
    """How long healthy nodes are disturbed."""
    tries: int = 20
    """Cold starts of totemd."""
    baseline_tries: int = 5
    """Cold starts of corosync."""
    bound_s: float = 60.0
    """Timeout for a cold start."""
    real_time: bool = True
    """Run the daemons at real-time priority, as corosync does by default."""
    client_priority: int = 1
    """The clients' SCHED_RR priority; 0: normal scheduling, where other load on the host affects the results.

    1 is below the daemons, as clients are by default. At 99, the daemons' priority, a single sender is scheduled even
    when many daemons saturate few CPUs, but many senders overflow the daemons' sockets.
    """
    token_ms: int | None = None
    """A fixed token timeout; None: corosync's default, which grows with the nodes."""
    coefficient_ms: int | None = None
    """totem.token_coefficient; None: 0 with `token_ms`, and otherwise corosync's default."""
    silence_ms: int | None = None
    """totem.silence; None: totemd's default, which is longer in virtual machines."""
    transport: str = "udp"
    links: int = 1
    """Networks of each ring."""
    budget_s: float | None = None
    """Time limit for the run; steps that would exceed it are skipped."""
    table: str = ""
    """The name given to --table."""
    lineups: Sequence[Lineup] = ()
    """If given, these rings run, instead of every cell at every size."""

    def sending_s(self, step: Step) -> float:
        """Return how long the step's clients send."""
        return step.cell.seconds(self.seconds, self.samples)

    def timers(self, tuning: Tuning | None = None, *, managed: bool = False) -> Timers:
        """Return a ring's timers. A cell's tuning replaces those of the options."""
        if tuning is not None:
            return tuning.managed if managed else tuning.plain
        coefficient_ms = self.coefficient_ms
        if coefficient_ms is None and self.token_ms is not None:
            coefficient_ms = 0
        return Timers(self.token_ms, coefficient_ms, self.silence_ms)

    def of_ring(self, task: Task) -> Options:
        """Return the options with the timers of the task's ring."""
        timers = self.timers(task.steps[0].cell.tuning, managed=task.engine.setup == MANAGED)
        return replace(
            self, token_ms=timers.token_ms, coefficient_ms=timers.coefficient_ms, silence_ms=timers.silence_ms
        )


QUICK: Final = {
    "nodes": (1, 3, 8),
    "cells": tuple(cell for cell in USUAL if cell.name not in ("all-latency-100", "loss-latency-100")),
    "rounds": 2,
    "once": ("idle", "memory", "rate-1m", "all", "loss", "membership"),
    "seconds": 0.5,
    "idle_s": 10.0,
    "tries": 2,
    "baseline_tries": 1,
    "bound_s": 15.0,
    "token_ms": 1000,
    "budget_s": 285.0,
}
"""Defaults for --quick; explicit options take precedence."""


DETECTING: Final = {"nodes": (3, 8), "rounds": 2, "once": ("idle",), "silence_ms": 1000}
"""Defaults when only failure detection is measured, with the failure timeout of physical hosts."""

WRITING: Final = {"nodes": (3,)}
"""Defaults when only the shared files are measured."""

DETECTING_QUICK: Final = DETECTING | {
    "nodes": (3,),
    "rounds": 1,
    "failures": 1,
    "cut_s": 15.0,
    "disturbed_s": 30.0,
    "idle_s": 10.0,
    "budget_s": 285.0,
}
"""Failure detection defaults for --quick. Keeps corosync's token timeout, whose effect is being measured."""


@dataclass(frozen=True)
class Step:
    """A measurement: a cell, with the client that loads it."""

    cell: Cell
    client: str = LIBCPG


@dataclass(frozen=True)
class Task:
    """One ring to start, measure and stop while no other ring runs."""

    nodes: int
    engine: Engine
    round: int
    steps: Sequence[Step] = field(default_factory=tuple)

    @property
    def cold(self) -> bool:
        """Whether the task measures a cold start."""
        return any(step.cell.work == "start" for step in self.steps)


def why_skipped(cell: Cell, nodes: int, links: int = 1) -> str | None:
    """Return why a cell cannot run with this many nodes and links, or None if it can."""
    if cell.name == CUT_NETWORK and links < 2:
        return "needs two networks (--links 2)"
    if nodes == 1 and cell.work in NEEDS_TWO:
        return "says nothing about one node"
    if nodes < 3 and cell.work in (DETECT, FILES, SCARCE):
        return "needs three nodes"
    return None


def skipped(options: Options) -> list[str]:
    """List the requested cells that are skipped, with the reasons."""
    found = []
    for nodes in () if options.lineups else options.nodes:
        reasons: dict[str, list[str]] = {}
        for cell in options.cells:
            if (reason := why_skipped(cell, nodes, options.links)) is not None:
                reasons.setdefault(reason, []).append(cell.name)
        found += [f"N = {nodes}: {', '.join(names)}: {reason}" for reason, names in reasons.items()]
    return found


def takes_part(engine: Engine, cell: Cell) -> bool:
    """Whether the engine supports the cell."""
    if engine == ETCD:
        return cell.work == FILES and not cell.loads and not cell.mounted
    if engine.label == BEFORE and cell.reads not in ("", "plain"):
        return False
    return bool(engine.python) or not (cell.work == FILES or cell.safe)


def steps_of(options: Options, nodes: int, engine: Engine, number: int = 0) -> list[Step]:
    """Return the engine's steps for round `number`, counted from 0."""
    steps: list[Step] = []
    for cell in options.cells:
        if cell.work == "start" or why_skipped(cell, nodes, options.links) is not None:
            continue
        if number and (cell.name in options.once or cell.work in options.once):
            continue
        times = options.failures if cell.work == DETECT and not (cell.cuts or cell.disturbs) else 1
        steps += _steps(options, engine, cell) * times
    return steps


def _steps(options: Options, engine: Engine, cell: Cell) -> list[Step]:
    """Return a step for each client with which the engine runs the cell."""
    if not takes_part(engine, cell):
        return []
    if cell.safe:
        return [Step(cell, "native")]
    if not cell.loads or (options.table and not engine.python):
        return [Step(cell)]
    return [Step(cell, c) for c in options.clients if c == LIBCPG or (engine.python and has_native(cell))]


def in_turn(engines: Sequence[Engine], number: int) -> list[Engine]:
    """Rotate the engines for round `number`, so that they take turns going first."""
    shift = number % len(engines)
    return [*engines[shift:], *engines[:shift]]


def schedule(options: Options) -> list[Task]:
    """Order all tasks by round, then by ring size, alternating the engines.

    Cold starts follow the first round, so that every cell has a result early. A table's lineups keep their own order.
    """
    if options.lineups:
        chosen = [lineup for lineup in options.lineups if lineup.nodes in options.nodes]
        return [task for lineup in chosen for task in _tasks_of(options, lineup)]
    tasks = _round(options, 0) + _starts(options)
    for number in range(1, options.rounds):
        tasks += _round(options, number)
    return tasks


def _tasks_of(options: Options, lineup: Lineup) -> list[Task]:
    cells = [cell_named(name) for name in lineup.cells]
    tasks = []
    for engine in in_turn(options.engines, lineup.round):
        if lineup.before or not engine.is_earlier:
            steps = [step for cell in cells for step in _steps(options, engine, cell)]
            tasks += _rings_for(lineup.nodes, engine, lineup.round, steps)
    return tasks


def _round(options: Options, number: int) -> list[Task]:
    tasks = []
    for nodes in options.nodes:
        for engine in in_turn(options.engines, number):
            tasks += _rings_for(nodes, engine, number, steps_of(options, nodes, engine, number))
    return tasks


def _rings_for(nodes: int, engine: Engine, number: int, steps: Sequence[Step]) -> list[Task]:
    """Give the steps of each tuning a ring of their own."""
    by_tuning: dict[Tuning | None, list[Step]] = {}
    for step in steps:
        by_tuning.setdefault(step.cell.tuning, []).append(step)
    return [Task(nodes, engine, number, alike) for alike in by_tuning.values()]


def _starts(options: Options) -> list[Task]:
    tasks: list[Task] = []
    for nodes in options.nodes:
        for cell in (cell for cell in options.cells if cell.work == "start"):
            for number in range(max(options.tries, options.baseline_tries)):
                for engine in in_turn(options.engines, number):
                    if takes_part(engine, cell) and number < (
                        options.tries if engine.python else options.baseline_tries
                    ):
                        tasks.append(Task(nodes, engine, number, [Step(cell)]))
    return tasks


def token_s(options: Options, nodes: int) -> float:
    """The token timeout of a ring."""
    timers = options.timers()
    token_ms = 3000 if timers.token_ms is None else timers.token_ms
    coefficient_ms = 650 if timers.coefficient_ms is None else timers.coefficient_ms
    return (token_ms + coefficient_ms * max(0, nodes - 2)) / 1000


def expected_step_s(options: Options, task: Task, step: Step) -> float:
    """Estimate how long a step takes, without the wait for a ring's age."""
    cell, nodes = step.cell, task.nodes
    options = options.of_ring(task)
    if cell.name in ("form", "memory"):
        return 0.0
    if cell.base_name == QUOTA:
        return 25.0
    if cell.capacity is not None:
        return 1.5 * cell.transfer_s(nodes) + 2.0
    if cell.name == "idle":
        return options.idle_s + 1.0
    if cell.work == FILES:
        return options.seconds * (1 + cell.loads) + 4.0
    if cell.disturbs:
        return options.disturbed_s + token_s(options, nodes)
    if cell.loads:
        return options.sending_s(step) + 0.35 + 0.03 * nodes
    if cell.cuts:
        return options.cut_s + token_s(options, nodes) + 3.0
    if cell.work == DETECT and task.engine.python and options.silence_ms:
        return 2.2 * options.silence_ms / 1000 + 4.0 + 0.1 * nodes
    if cell.work == DETECT and task.engine.setup == MANAGED:
        return 10.0 + 0.1 * nodes
    if cell.work == DETECT:
        return 2.2 * token_s(options, nodes) + 4.0 + 0.1 * nodes
    if cell.name == "kill":
        return 2.2 * token_s(options, nodes) + 1.5
    return 1.0 + 0.05 * nodes


def expected_begin_s(task: Task) -> float:
    """Estimate how long a ring takes to start, and to stop. The encrypted rings of a table take longer."""
    if not task.engine.setup:
        return 1.5 + 0.25 * task.nodes
    return 2.5 + (0.55 if task.engine.python else 1.4) * task.nodes


def expected_s(options: Options, task: Task) -> float:
    """Estimate how long a task takes."""
    begin = expected_begin_s(task)
    if task.cold:
        return begin + (0.0 if task.engine.python else options.bound_s / 2 if task.nodes >= 8 else 3.0)
    age_s = 0.0
    for step in task.steps:
        age_s = max(age_s, step.cell.age_s) + expected_step_s(options, task, step)
    return begin + age_s
