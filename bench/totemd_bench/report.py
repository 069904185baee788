"""Tables that compare the results with the performance targets."""

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from totemd_bench.figures import KINDS, OVER_ALL, kind_of, medians, ratio
from totemd_bench.plan import (
    BASELINE,
    BEFORE,
    DETECT,
    ETCD,
    FILES,
    LIBCPG,
    LOSSY,
    MIXED,
    QUOTA,
    SCARCE,
    cell_named,
    choose,
)
from totemd_bench.suite import Key, Results

FORMED: Final = "formed"
"""The metric for the fraction of rounds that produced results."""

LATENCIES: Final = ("own_p50", "own_p99", "own_p999", "far_p50", "far_p99", "far_p999", "cpu_per_message")

SHOWN: Final = {
    MIXED: ("from_start",),
    "idle": ("idle_cpu", "rss", "pss", "packets"),
    "latency": LATENCIES,
    "rate": ("rate", "cpu_per_message"),
    "throughput": ("throughput", "cpu_per_message"),
    "memory": ("peak",),
    "membership": ("duration",),
    "fail": (
        "failures",
        "detected",
        "detected_p99",
        "detected_max",
        "stood_max",
        "evictions",
        "rings_for_nothing",
    ),
    "cut": ("working", "stood_max", "rings", "healed", "all_ended"),
    "disturbed": ("all_disturbances", "all_cost_a_member", "all_cost_quorum", "rings_for_nothing"),
    LOSSY: ("far_p50", "far_p99", "waited_max"),
    SCARCE: ("transfer", "wire_ratio", "port_use", "bystander", "upsets"),
    QUOTA: ("healed", "quota"),
    "files": ("write_p50", "write_p99", "writes"),
    "reads": ("read_p50", "read_p99", "reads"),
    "meanwhile": ("far_p50", "far_p99", "slowed"),
    "start": (FORMED, "from_start", "from_first_packet", "from_last_packet", "start_cpu"),
}
"""The metrics to show for each category of cell; see `figures_of`."""


@dataclass(frozen=True)
class Target:
    """A performance target."""

    cells: Sequence[str]
    figures: Sequence[str]
    bound: float
    at_most: bool = True
    """True for an upper bound, False for a lower bound."""
    relative: bool = True
    """Whether the bound applies to the ratio to the baseline instead of the absolute value."""
    nodes_from: int = 1
    nodes_to: int = 10_000
    every_round: bool = False
    """Judged by the worst round; otherwise by the median."""

    def applies(self, nodes: int) -> bool:
        """Whether the target applies to this ring size."""
        return self.nodes_from <= nodes <= self.nodes_to

    def met(self, value: float) -> bool:
        """Whether a value is within the bound."""
        return value <= self.bound if self.at_most else value >= self.bound

    def __str__(self) -> str:
        unit = "" if self.relative else KINDS[self.figures[0]].unit if self.figures[0] in KINDS else ""
        text = f"{'at most' if self.at_most else 'at least'} {self.bound:g}{'x' if self.relative else f' {unit}'}"
        if self.figures[0] == FORMED:
            text = "all"
        if self.nodes_from == self.nodes_to:
            text += f", {self.nodes_from} nodes"
        elif self.nodes_from > 1:
            text += f", from {self.nodes_from} nodes"
        return text


PACED: Final = ("latency-100", "latency-1000")
DELAYS: Final = ("own_p50", "own_p99", "far_p50", "far_p99")

TARGETS: Final = (
    Target(PACED, DELAYS, 1.0, nodes_from=2),
    Target([f"{how}-{cell}" for how in ("all", "loss") for cell in PACED], DELAYS, 1.2),
    Target(("latency-1000",), ("cpu_per_message",), 25.0, relative=False, nodes_from=32, nodes_to=32),
    Target(("rate-64",), ("rate",), 1.5, at_most=False),
    Target(("all-rate-64",), ("rate",), 1.0, at_most=False),
    Target(("rate-16k", "all-rate-16k"), ("throughput",), 2.0, at_most=False, nodes_from=2, nodes_to=32),
    Target(("rate-1m",), ("throughput",), 1.5, at_most=False),
    Target(("join",), ("duration",), 1.0),
    Target(("start",), (FORMED,), 1.0, at_most=False, relative=False),
    Target(("start",), ("from_last_packet",), 3.0, relative=False, nodes_from=32, nodes_to=32, every_round=True),
    Target(("start",), ("start_cpu",), 0.35, relative=False),
    Target(("idle",), ("idle_cpu",), 1.5),
    Target(("idle",), ("rss",), 40.0, relative=False),
    Target(("file-100", "file-500k"), ("write_p50", "write_p99"), 1.0),
    Target(("file-100", "file-32"), ("writes",), 1.0, at_most=False),
    Target(("consistent", "consistent-hot", "tree"), ("read_p50",), 1.0),
    Target(("file-mount",), ("write_p50", "write_p99"), 1.5),
    Target(("latency-file-100",), ("far_p99",), 2_000.0, relative=False),
    Target(("latency-file-1m",), ("far_p99",), 20_000.0, relative=False),
)

TARGETS_BEFORE: Final = (
    Target(("read", "read-busy", "read-hot"), ("read_p50",), 1.15),
    Target(("read", "read-busy", "read-hot"), ("reads",), 0.85, at_most=False),
    Target(("file-100", "file-32"), ("writes",), 0.85, at_most=False),
)
"""How much the shared files may lose against the engine BEFORE."""


@dataclass(frozen=True)
class Entry:
    """A row's result for one ring size."""

    nodes: int
    ours: float | None
    theirs: float | None
    failed: int
    """Number of failed rounds of the engine under test."""
    their_failed: int
    rounds: int
    judged: float | None
    """The value that is compared with the target's bound."""
    met: bool | None
    """None: no target, or nothing to judge."""

    @property
    def ratio(self) -> float | None:
        """The result divided by the baseline's."""
        return None if self.ours is None or self.theirs is None else ratio(self.ours, self.theirs)


@dataclass(frozen=True)
class Row:
    """One metric of one cell for one engine and client, compared with the baseline."""

    cell: str
    figure: str
    contestant: str
    target: Target | None
    entries: Sequence[Entry]
    absent: Sequence[int] = ()
    """Ring sizes in the run at which this cell was not measured."""

    @property
    def verdict(self) -> str:
        """A summary of whether the target was met at each ring size."""
        if self.target is None:
            return ""
        judged = [entry for entry in self.entries if self.target.applies(entry.nodes)]
        missed = [str(entry.nodes) for entry in judged if entry.met is False]
        unknown = [str(entry.nodes) for entry in judged if entry.met is None]
        parts = [f"missed at {', '.join(missed)}"] if missed else []
        unknown += [str(nodes) for nodes in self.absent if self.target.applies(nodes)]
        parts += [f"not judged at {', '.join(unknown)}"] if unknown else []
        return "; ".join(parts) or ("met" if judged else "not measured")


def figures_of(cell_name: str) -> Sequence[str]:
    """The figures that a cell's rows show."""
    cell = cell_named(cell_name)
    if cell.work == FILES:
        return SHOWN["meanwhile" if cell.loads else "reads" if cell.reads else FILES]
    if cell.base_name in (LOSSY, QUOTA):
        return SHOWN[cell.base_name]
    if cell.work == SCARCE:
        return SHOWN[SCARCE]
    if cell.rate_per_s:
        return LATENCIES
    if cell.loads:
        return SHOWN["rate" if cell.size_bytes < 1024 else "throughput"]
    if cell.work == DETECT:
        return SHOWN["cut" if cell.cuts else "disturbed" if cell.disturbs else "fail"]
    return SHOWN["memory" if cell.name == "memory" else cell.work]


def target_of(cell: str, figure: str, client: str, targets: Sequence[Target] = TARGETS) -> Target | None:
    """Return a row's target. Targets apply only to libcpg clients, which both daemons support."""
    if client != LIBCPG:
        return None
    return next((target for target in targets if cell in target.cells and figure in target.figures), None)


def baseline_of(results: Results, cell: str = "") -> str:
    """Return the baseline: etcd for file cells, otherwise corosync, or the first engine without corosync."""
    if cell and cell_named(cell).work == FILES:
        return ETCD.label
    engines = list(dict.fromkeys(key.engine for key in results.rounds if key.engine != ETCD.label))
    return BASELINE if BASELINE in engines or not engines else engines[0]


def ratios(results: Results, key: Key) -> dict[str, float]:
    """Divide a measurement's medians by the baseline's. Empty for the baseline itself."""
    baseline = baseline_of(results, key.cell)
    if ":" in baseline and ":" in key.engine:
        # In a table of several builds, the labels are SUBJECT:BUILD. Compare each subject with its own first build.
        baseline = f"{key.engine.partition(':')[0]}:{baseline.partition(':')[2]}"
    if key.engine == baseline:
        return {}
    candidates = (
        Key(cell, key.nodes, baseline, client)
        for cell in (key.cell, cell_named(key.cell).beside)
        for client in (key.client, LIBCPG)
    )
    return ratios_between(results, key, next((one for one in candidates if one in results.rounds), None))


def ratios_between(results: Results, key: Key, other: Key | None) -> dict[str, float]:
    """Divide the medians of one measurement by those of another."""
    base = medians(results.figures(other)) if other else {}
    return {name: value / base[name] for name, value in medians(results.figures(key)).items() if base.get(name)}


def contestants(results: Results, cell: str = "") -> list[tuple[str, str]]:
    """Return the (engine, client) pairs in order of appearance, excluding the baseline (of `cell`)."""
    pairs = list(dict.fromkeys((key.engine, key.client) for key in results.rounds if key.engine != ETCD.label))
    return [pair for pair in pairs if pair != (baseline_of(results, cell), LIBCPG)] or pairs


def _comparisons(results: Results, cell: str, figure: str) -> Iterator[tuple[str, str, str, str, Target | None]]:
    """Yield the name, engine, client, baseline and target of each row for this figure."""
    baseline, pairs = baseline_of(results, cell), contestants(results, cell)
    engines = {key.engine for key in results.rounds if key.cell == cell} - {baseline}
    has_before = baseline == ETCD.label and engines > {BEFORE}
    for engine, client in pairs:
        name = engine if client == LIBCPG else f"{engine}, {client} client"
        if has_before and engine == BEFORE:
            continue
        yield name, engine, client, baseline, target_of(cell, figure, client)
        if has_before:
            yield f"{name} : {BEFORE}", engine, client, BEFORE, target_of(cell, figure, client, TARGETS_BEFORE)


def rows(results: Results) -> list[Row]:
    """All rows, cell by cell."""
    found = []
    cells = choose(key.cell for key in results.rounds)
    sizes = sorted({key.nodes for key in results.rounds})
    for cell in (cell.name for cell in cells):
        for figure in figures_of(cell):
            for name, engine, client, baseline, target in _comparisons(results, cell, figure):
                entries = [
                    _entry(results, Key(cell, nodes, engine, client), baseline, figure, target)
                    for nodes in sizes
                    if Key(cell, nodes, engine, client) in results.rounds
                ]
                if any(entry.ours is not None or entry.failed for entry in entries):
                    absent = sorted(set(sizes) - {entry.nodes for entry in entries})
                    found.append(Row(cell, figure, name, target, entries, absent))
    return found


def _entry(results: Results, key: Key, baseline: str, figure: str, target: Target | None) -> Entry:
    beside = cell_named(key.cell).beside if baseline == ETCD.label else ""
    theirs_key = Key(beside or key.cell, key.nodes, baseline, LIBCPG)
    ours, theirs = _value(results, key, figure), None
    if key != theirs_key:
        theirs = _value(results, theirs_key, figure)
    judged = met = None
    is_files = cell_named(key.cell).work == FILES
    if target is not None and target.applies(key.nodes):
        values = [one[figure] for one in results.figures(key) if figure in one]
        judged = ours
        if target.every_round and values:
            judged = max(values) if target.at_most else min(values)
        if target.relative:
            judged = None
            if ours is not None and theirs is not None and (baseline == BASELINE or is_files):
                judged = ratio(ours, theirs)
        if judged is not None:
            met = target.met(judged)
        elif results.failures(key):
            # A failed measurement misses its target.
            met = False
    rounds = len(results.rounds[key])
    their_failed = len(results.failures(theirs_key))
    return Entry(key.nodes, ours, theirs, len(results.failures(key)), their_failed, rounds, judged, met)


def _value(results: Results, key: Key, figure: str) -> float | None:
    if key not in results.rounds:
        return None
    if figure == FORMED:
        return len(results.figures(key)) / len(results.rounds[key])
    if figure in OVER_ALL:
        overall = OVER_ALL[figure]
        values = [one[overall.of] for one in results.figures(key) if overall.of in one]
        return overall.make(values) if values else None
    return medians(results.figures(key)).get(figure)


def number(value: float | None) -> str:
    """Format a value compactly, with about three significant digits."""
    if value is None:
        return "-"
    if value >= 100_000:
        return f"{value / 1000:.0f}k"
    if value >= 100:
        return f"{value:.0f}"
    return f"{value:.3g}"


def entry_text(row: Row, entry: Entry) -> str:
    """Format a table cell as "ours : theirs = ratio"."""

    def show(value: float | None) -> str:
        return f"{value:.0%}" if value is not None and row.figure == FORMED else number(value)

    ours = "failed" if entry.ours is None and entry.failed else show(entry.ours)
    text = ours
    if entry.theirs is not None:
        text += f" : {show(entry.theirs)}"
    elif entry.their_failed:
        text += " : failed"
    if entry.ratio is not None and row.figure != FORMED:
        text += f" = {entry.ratio:.2f}"
    if entry.failed and entry.ours is not None and row.figure != FORMED:
        text += f" ({entry.failed} of {entry.rounds} failed)"
    return text


def table(chosen: Sequence[Row]) -> str:
    """Markdown, aligned for reading as text."""
    sizes = sorted({entry.nodes for row in chosen for entry in row.entries})
    heads = ["work", "figure", "daemon", *(f"N = {nodes}" for nodes in sizes)]
    targets = any(row.target for row in chosen)
    lines = [[*heads, "target", "verdict"] if targets else heads]
    for row in chosen:
        kind = None if row.figure == FORMED else kind_of(row.figure)
        figure = "formed" if kind is None else ", ".join(word for word in (kind.title, kind.unit) if word)
        by_nodes = {entry.nodes: entry_text(row, entry) for entry in row.entries}
        fields = [cell_named(row.cell).title, figure, row.contestant, *(by_nodes.get(nodes, "") for nodes in sizes)]
        if targets:
            fields += [str(row.target) if row.target else "", row.verdict]
        lines.append(fields)
    return aligned(lines)


def aligned(lines: list[list[str]]) -> str:
    """Format a header and rows as a Markdown table with aligned columns."""
    widths = [max(len(line[column]) for line in lines) for column in range(len(lines[0]))]
    lines = [lines[0], ["-" * width for width in widths], *lines[1:]]
    return "".join(f"| {' | '.join(f.ljust(w) for f, w in zip(line, widths, strict=True))} |\n" for line in lines)


def failures(results: Results) -> list[str]:
    """List the failed measurements with their reasons."""
    counted = Counter((key, reason) for key in results.rounds for reason in results.failures(key))
    return [
        f"{cell_named(key.cell).title}, N = {key.nodes}, {key.engine} ({key.client} client), {count} of "
        f"{len(results.rounds[key])} rounds: {reason}"
        for (key, reason), count in counted.items()
    ]


def how_to_read(results: Results) -> str:
    """Return the legend for the tables."""
    baselines = " or ".join(dict.fromkeys(baseline_of(results, key.cell) for key in results.rounds))
    return (
        f'Fields are "daemon : {baselines or BASELINE} = ratio", medians of the rounds. '
        '"At the farthest" is the latest delivery of a message on any node. A p99 needs a hundred failures.\n'
    )


def text(results: Results, about: Sequence[str]) -> str:
    """Format the report as text, rows with a target first."""
    every = rows(results)
    parts = ["".join(f"{line}\n" for line in about), how_to_read(results)]
    if with_target := [row for row in every if row.target is not None]:
        parts.append(table(with_target))
    if others := [row for row in every if row.target is None]:
        parts.append(f"Without a target:\n\n{table(others)}")
    parts += [_list("Not measured", failures(results)), _list("Remarks", results.notes)]
    return "\n".join(part for part in parts if part)


def markdown(results: Results, about: Sequence[str]) -> str:
    """Format the report as Markdown, with the rows that have no target collapsed."""
    every = rows(results)
    parts = ["".join(f"{line}\n" for line in about), how_to_read(results)]
    parts.append(table([row for row in every if row.target is not None]))
    others = table([row for row in every if row.target is None])
    rest = [others, _list("Not measured", failures(results)), _list("Remarks", results.notes)]
    body = "\n".join(part for part in rest if part)
    parts.append(f"<details><summary>Everything else that was measured</summary>\n\n{body}\n</details>\n")
    return "\n".join(parts)


def _list(head: str, lines: Iterable[str]) -> str:
    body = "".join(f"- {line}\n" for line in lines)
    return f"{head}:\n\n{body}" if body else ""


BEGIN: Final = "<!-- benchmark: begin -->"
END: Final = "<!-- benchmark: end -->"


def put_between_marks(document: str, content: str, begin: str = BEGIN, end: str = END) -> str:
    """Return the document with `content` between its markers, or only `content` if it has no markers."""
    if begin not in document or end not in document:
        return content
    before, rest = document.split(begin, 1)
    return f"{before}{begin}\n{content}{end}{rest.split(end, 1)[1]}"


def write_markdown(file: Path, content: str) -> None:
    """Replace the text between the file's markers, or the whole file if it has none."""
    document = file.read_text() if file.exists() else ""
    file.write_text(put_between_marks(document, content))
