"""The tables of --table: their subjects, default options and Markdown form."""

import re
from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from itertools import product
from pathlib import Path
from typing import Any, Final

from totemd_bench import record, report
from totemd_bench.figures import KINDS, P99_SAMPLES, medians
from totemd_bench.plan import (
    BASELINE,
    BEFORE,
    HOPS_DELAY_MS,
    IDEAL,
    LIBCPG,
    MANAGED,
    QUOTA,
    SCARCE,
    Cell,
    Engine,
    Part,
    cell_named,
    choose,
)
from totemd_bench.suite import OUT_OF_TIME, Key, Results

SUBJECTS: Final = {"main": (MANAGED, "knet", BASELINE), "cost": (MANAGED, "knet"), "udp": ("udp", BASELINE)}
"""corosync runs last, so that its stalls in the largest ring cannot use up the time of the others."""

THROUGHPUT: Final = ("rate-64", "rate-16k", "all-rate-64", "all-rate-16k")
COSTS: Final = ("idle", *THROUGHPUT, "memory")

MAIN_ROUNDS: Final = 3
"""The rounds of the main table's costs, and of all its rows with 32 nodes."""

FRESH: Final = ("one-100/0.25ms", "all-100/0.25ms")
SETTLED: Final = tuple(f"settled-{name}" for name in FRESH)
FAST: Final = ("one-1000", "all-1000")
SMALL: Final = ("all-100/0.25ms", *FAST, "all-1000/0.25ms", "all-1000/2ms")
LOSSES: Final = ("all-1000/0.25ms/0.1%", "all-1000/2ms/0.1%")
HOPS: Final = ("one-1000/8ms", "all-1000/8ms", "safe-1000/8ms")
PORTS: Final = ("port/1000mbit/4096k", "port/100mbit/256k", "port/10mbit/1024k", "port/10mbit/64k", "port/1mbit/4096k")


def main_parts(rounds: int) -> list[Part]:
    """Return the rings of the main table, the most important first.

    A row at 100/s takes 20 s, so most of the time goes to those with 32 nodes. Each round on a fresh ring needs a new
    one. The first ring of each subject has all rounds of the other rows, and settles meanwhile. corosync starts slowly,
    and does not change with age, so one ring serves it. Costs have rings of their own, so that totemd's builds have the
    same past.
    """
    others = (*FAST, "all-100/2ms")
    costs = (*("idle",) * rounds, *("rate-16k",) * rounds, "memory")
    return [
        Part(32, ("form", *FRESH, *others * rounds, *SETTLED * rounds, *("fail-off",) * rounds), baseline=False),
        # corosync needs 50 s to notice a failure among 32 nodes, by its formula and every time.
        Part(32, ("form", *(*FRESH, *others) * rounds, *costs, "fail-off"), current=False),
        Part(4, (*PORTS, QUOTA)),
        Part(6, ("state/100mbit/256k",)),
        Part(10, HOPS),
        *[Part(32, ("form", *FRESH), baseline=False)] * (rounds - 1),
        Part(3, ("idle", *THROUGHPUT * rounds, "memory"), before=True),
        Part(3, (*SMALL, *LOSSES)),
        Part(8, (*SMALL, *LOSSES)),
        Part(32, costs, baseline=False, before=True),
    ]


LEGEND: Final = {
    "main": "corosync and the knet column use knet with aes256 and sha256; a managed cluster uses encrypted multicast.",
    "cost": "A managed cluster uses encrypted multicast, and knet uses aes256 and sha256.",
    "udp": "Both daemons use unencrypted udp multicast.",
}

LATENCY: Final = ("worst_p50", "worst_p99")
BURST: Final = {
    "transfer": "time, s",
    "wire_ratio": "bytes per byte of payload",
    "port_use": "use of the slowest port, %",
    "bystander": "bystanders' longest wait, s",
    "upsets": "changes of ring or quorum",
}
"""The heading of each metric of a slow port."""

OTHER: Final = {
    "form": ("time to form, s", ("from_start",)),
    "idle": ("idle CPU, % / RSS, MiB", ("idle_cpu", "rss")),
    "bulk": ("12 to 16 kB, MB/s", ("throughput",)),
    "rate-64": ("64 B, one sends, messages/s", ("rate",)),
    "all-rate-64": ("64 B, all send, messages/s", ("rate",)),
    "rate-16k": ("16 kB, one sends, MB/s", ("throughput",)),
    "all-rate-16k": ("16 kB, all send, MB/s", ("throughput",)),
    "fail-off": ("host off: new ring / longest gap at a client, s", ("detected", "stood")),
    "memory": ("peak RSS, MiB", ("peak",)),
}
"""The row title and metrics of cells that measure no latency."""

Line = tuple[Cell, str, Sequence[str]]
"""A row for each ring size: its cell, title and metrics."""


def defaults(table: str, *, quick: bool, cells_given: bool, rounds: int | None) -> dict[str, Any]:
    """Return a table's default options. Cells that the user names run at every size and for every subject."""
    values: dict[str, Any] = {"nodes": (3, 8, 32), "clients": (LIBCPG,), "rounds": 1, "failures": 1, "idle_s": 4.0}
    if table == "main":
        values |= {"cells": choose((*SMALL, *COSTS)), "seconds": 1.5, "samples": P99_SAMPLES, "silence_ms": 1000}
        if not cells_given and not quick:
            rounds = MAIN_ROUNDS if rounds is None else rounds
            parts = main_parts(rounds)
            values |= {"parts": parts, "rounds": rounds, "nodes": sorted({part.nodes for part in parts})}
            values["cells"] = choose(name for part in parts for name in part.cells)
    elif table == "cost":
        values |= {"nodes": (3,), "cells": choose(COSTS), "rounds": 2, "seconds": 1.5, "silence_ms": 1000}
    else:
        values |= {"cells": choose(["all-100", "one-1000", "all-1000", "bulk"]), "seconds": 4.0, "samples": 2000}
    if quick:
        values |= {"nodes": (3,), "rounds": 1, "seconds": 1.0, "idle_s": 3.0, "samples": 200}
    return values


def engines(table: str, subjects: Sequence[str], builds: Sequence[Engine]) -> list[Engine]:
    """Return an engine for each subject and, for totemd's subjects, each build. Raises ValueError."""
    known = SUBJECTS[table]
    if not subjects or not set(subjects) <= set(known):
        raise ValueError(f"invalid subjects '{','.join(subjects)}': the {table} table has {', '.join(known)}")
    if any(build.cipher for build in builds):
        raise ValueError("--table sets the encryption: remove the prefix from the label of --engine")
    found = []
    for subject in (name for name in known if name in subjects):
        if subject == BASELINE:
            found.append(Engine(BASELINE, setup="knet" if table == "main" else "udp"))
        else:
            for build in builds:
                is_only = [build] == [other for other in builds if other.label != BEFORE]
                label = subject if is_only else f"{subject}:{build.label}"
                found.append(replace(build, label=label, setup=subject))
    return found


def markdown(results: Results, run: dict[str, Any]) -> str:
    """Format a run: latency, hops, scarcity, other work, and the comparison with an earlier build."""
    cells = choose(key.cell for key in results.rounds)
    paced = [cell for cell in cells if cell.mixed and cell.rate_per_s]
    far = [cell for cell in paced if cell.network.delay_ms >= HOPS_DELAY_MS]
    ports = [cell for cell in cells if cell.burst]
    scarce = [cell for cell in cells if cell.work == SCARCE]
    quotas = [cell for cell in scarce if not cell.burst]
    rest = [cell for cell in cells if cell not in scarce and (cell not in paced or cell.network == IDEAL)]
    baseline = BASELINE if report.baseline_of(results) == BASELINE else "the first build or column"
    legend = f"{LEGEND[run['options']['table']]}\nA ratio is the figure divided by that of {baseline}. "
    legend += "Clients use libcpg unless marked native. A single sender is the node with the middle id.\n"
    if paced:
        legend += (
            "Latency is taken at the worst node, from the time a message was due. Poisson arrivals, 32 B to 1 kB, "
            f"two groups; rates are totals. Each round of a row has at least {run['options']['samples']} messages.\n"
        )
    latency = "### Latency\n\nMedian / p99, in ms. Delay is one way, and loss is per frame and receiver."
    if any(cell.age_s for cell in paced):
        latency += "\nA settled ring is older than two minutes. Its ratios are to corosync's row for the same work."
    hops = "### Network hops\n\nThe p99 latency divided by the delay."
    other = "### Throughput, costs and failover"
    if any((key.cell, key.engine) == ("form", BASELINE) for key in results.rounds):
        other += "\n\ncorosync's time to form includes a pause between the starts of its daemons."
    parts = [
        "".join(f"- {line}\n" for line in record.about(run)),
        legend,
        _table(results, latency, [(cell, cell.title, LATENCY) for cell in paced]),
        _worst_rows(results, paced),
        _switch_accuracy(results),
        _table(results, hops, [(cell, cell.title, ("hops_p99",)) for cell in far], with_ratios=False),
        _ports_table(results, ports),
        _table(results, "### CPU quotas", [line for cell in quotas for line in _other_lines(cell)]),
        _table(results, other, [line for cell in rest for line in _other_lines(cell)]),
        _against_before(results, rest),
        _missing_figures(results),
    ]
    return "\n".join(part for part in parts if part)


def _row_name(key: Key) -> str:
    return f"{key.nodes} nodes, {cell_named(key.cell).title}"


def _with_client(name: str, client: str) -> str:
    return name if client == LIBCPG else f"{name}, {client}"


def _worst_rows(results: Results, cells: Sequence[Cell]) -> str:
    """Name each column's highest ratios, and its failed rows, which have none."""
    keys = [key for key in results.rounds if cell_named(key.cell) in cells]
    lines = []
    for column in dict.fromkeys((key.engine, key.client) for key in keys):
        ratios = {key: report.ratios(results, key) for key in keys if (key.engine, key.client) == column}
        for name in LATENCY:
            if found := [(one[name], _row_name(key)) for key, one in ratios.items() if name in one]:
                ratio, row = max(found)
                share = name.removeprefix("worst_")
                lines.append(f"- Worst {share} ratio of {_with_client(*column)}: {ratio:.2f} ({row}).\n")
        if failed := [_row_name(key) for key in ratios if results.failures(key)]:
            lines.append(f"- Failed rows of {_with_client(*column)}: {'; '.join(failed)}.\n")
    return "".join(lines)


def _switch_accuracy(results: Results) -> str:
    rounds = [one for key in results.rounds for one in results.figures(key) if "switch_frames" in one]
    if not rounds:
        return ""
    frames, dropped = (sum(one[name] for one in rounds) for name in ("switch_frames", "switch_dropped"))
    p50, p99, cpu = (max(one[f"switch_{name}"] for one in rounds) for name in ("late_p50", "late_p99", "cpu"))
    usual = medians(rounds)
    return (
        f"Beyond the intended loss, the switch dropped {dropped:.0f} of {frames:.0f} frames. "
        f"It used at most {cpu:.0f} % of a CPU.\n"
        f"Its lateness, p50 / p99, was {usual['switch_late_p50']:.0f} / {usual['switch_late_p99']:.0f} us "
        f"in the median measurement, and at most {p50:.0f} / {p99:.0f} us.\n"
    )


def _other_lines(cell: Cell) -> list[Line]:
    if cell.mixed and cell.rate_per_s:
        return [(cell, f"{cell.title}: CPU per delivery, us", ("cpu_per_message",))]
    if cell.name == QUOTA:
        return [(cell, f"{cell.title}: until one stable ring, s", ("healed",))]
    if cell.name in OTHER:
        return [(cell, *OTHER[cell.name])]
    if cell.name.startswith("fail-"):
        return [(cell, f"{cell.title}: new ring / delivery stall, s", ("detected", "stood"))]
    return [
        (cell, f"{cell.title}: {KINDS[name].title}, {KINDS[name].unit}".rstrip(", "), (name,))
        for name in report.figures_of(cell.name)
        if name in KINDS
    ]


def _against_before(results: Results, cells: Sequence[Cell]) -> str:
    """Divide each subject's figures by those of its earlier build."""
    earlier = [key for key in results.rounds if key.engine.endswith(f":{BEFORE}")]
    subjects = list(dict.fromkeys(key.engine.partition(":")[0] for key in earlier))

    def field(cell: Cell, nodes: int, subject: str, names: Sequence[str]) -> str:
        ours, theirs = (Key(cell.name, nodes, engine, LIBCPG) for engine in (subject, f"{subject}:{BEFORE}"))
        ratios = report.ratios_between(results, ours, theirs)
        return " / ".join(_ratio_text(ratios[name]) for name in names if name in ratios)

    rows = [
        [str(nodes), title, *fields]
        for nodes in sorted({key.nodes for key in earlier})
        for cell, title, names in (line for cell in cells for line in _other_lines(cell))
        if any(fields := [field(cell, nodes, subject, names) for subject in subjects])
    ]
    return f"Ratios to the earlier build.\n\n{report.aligned([['nodes', 'work', *subjects], *rows])}" if rows else ""


def _table(results: Results, caption: str, lines: Sequence[Line], *, with_ratios: bool = True) -> str:
    """Format a column of figures for each engine, and then a column of ratios for each engine that has any."""
    measured = [key for key in results.rounds if any(key.cell == cell.name for cell, _, _ in lines)]
    if not measured:
        return ""
    labels = _engines_of(measured)
    sizes = sorted({key.nodes for key in measured})
    clients = dict.fromkeys(key.client for key in measured)
    heads = ["nodes", "work", *labels]
    if with_ratios:
        heads += [f"{label}, ratio" for label in labels]
    rows = [heads]
    for nodes, (cell, title, names), client in product(sizes, lines, clients):
        keys = [Key(cell.name, nodes, label, client) for label in labels]
        if not any(key in results.rounds for key in keys):
            continue
        row = [str(nodes), _with_client(title, client)]
        row += [_field(results, key, names) for key in keys]
        if with_ratios:
            row += [_ratio_field(results, key, names) for key in keys]
        rows.append(row)
    return f"{caption}\n\n{report.aligned(_without_empty_columns(rows))}"


def _engines_of(keys: Sequence[Key]) -> list[str]:
    labels = dict.fromkeys(key.engine for key in keys)
    return sorted(labels, key=lambda label: label != BASELINE)


def _without_empty_columns(rows: list[list[str]]) -> list[list[str]]:
    columns = [column for column in zip(*rows, strict=True) if any(column[1:])]
    return [list(row) for row in zip(*columns, strict=True)]


def _ports_table(results: Results, cells: Sequence[Cell]) -> str:
    """Give each engine a row of its own, because a slow port has too many metrics for one field."""
    rows = []
    for cell in cells:
        keys = [key for key in results.rounds if key.cell == cell.name]
        for key in sorted(keys, key=lambda key: (key.nodes, key.engine != BASELINE)):
            fields = [_field(results, key, (name,)) for name in BURST]
            rows.append([str(key.nodes), cell.title, _with_client(key.engine, key.client), *fields])
    if not rows:
        return ""
    heads = ["nodes", "work", "daemon", *BURST.values()]
    return f"### Slow ports\n\n{report.aligned([heads, *rows])}"


def _field(results: Results, key: Key, names: Sequence[str]) -> str:
    figures = medians(results.figures(key))
    if not figures:
        return "failed" if results.failures(key) else ""
    scale = 1000 if names == LATENCY else 1
    text = " / ".join(report.number(figures[name] / scale) if name in figures else "-" for name in names)
    return f"{text} (some rounds failed)" if results.failures(key) else text


def _ratio_field(results: Results, key: Key, names: Sequence[str]) -> str:
    # Times to form are not comparable, because corosync's starts are staggered. Scarcity is judged in absolute terms.
    if key.cell == "form" or cell_named(key.cell).work == SCARCE:
        return ""
    ratios = report.ratios(results, key)
    return " / ".join(_ratio_text(ratios[name]) for name in names if name in ratios)


def _missing_figures(results: Results) -> str:
    lines = []
    for key, rounds in results.rounds.items():
        # A reason begins with its cause. The counters and log lines that follow stay in the saved run.
        causes = Counter(re.split(r"; |\n| \(sent ", reason)[0][:200] for reason in results.failures(key))
        for cause, count in causes.items():
            subject = _with_client(key.engine, key.client)
            lines.append(f"- {subject}, {_row_name(key)}: {count} of {len(rounds)} rounds failed ({cause}).\n")
    lines += [f"- {_note_text(note)}.\n" for note in results.notes]
    return f"### Failed and missing measurements\n\n{''.join(lines)}" if lines else ""


def _note_text(note: str) -> str:
    """Count the steps that a ring had no time for, which its note lists one by one."""
    ring, _, names = note.partition(OUT_OF_TIME)
    if not names:
        return note.partition("\n")[0][:400]
    skipped = Counter(names.split(", "))
    counts = ", ".join(f'{count} of "{cell_named(name).title}"' for name, count in skipped.items())
    return f"{ring}: measurements left out at the run's time limit: {counts}"


def _ratio_text(ratio: float) -> str:
    return f"{ratio:.2f}" if ratio >= 0.01 else "<0.01"


def write_markdown(file: Path, table: str, content: str) -> None:
    """Replace the text between the table's markers. If the file has none, append them with the text."""
    begin, end = (f"<!-- benchmark {table}: {word} -->" for word in ("begin", "end"))
    document = file.read_text() if file.exists() else ""
    if begin not in document or end not in document:
        document += f"\n{begin}\n{end}\n"
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(report.put_between_marks(document, content, begin, end))
