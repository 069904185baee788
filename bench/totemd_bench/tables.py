"""The tables of --table: their subjects, default options and Markdown form."""

from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from totemd_bench import record, report
from totemd_bench.figures import KINDS, P99_SAMPLES, medians
from totemd_bench.plan import BASELINE, LIBCPG, MANAGED, MIXED, Cell, Engine, choose
from totemd_bench.suite import Key, Results

SUBJECTS: Final = {"main": (BASELINE, MANAGED, "knet"), "udp": (BASELINE, "udp")}

LEGEND: Final = {
    "main": "corosync and the knet column use knet with aes256 and sha256; a managed cluster uses encrypted multicast.",
    "udp": "Both daemons use unencrypted udp multicast.",
}

LATENCY: Final = ("worst_p50", "worst_p99")
COST: Final = ("cpu_per_message", "datagrams", "wakeups")
OTHER: Final = {
    "form": ("time to form, s", ("from_start",)),
    "idle": ("idle CPU, % / RSS, MiB", ("idle_cpu", "rss")),
    "bulk": ("12 to 16 kB, MB/s", ("throughput",)),
    "memory": ("peak RSS, MiB", ("peak",)),
}
"""The row title and metrics of cells that measure no latency."""

Line = tuple[Cell, str, Sequence[str]]
"""A row for each ring size: its cell, title and metrics."""


def defaults(table: str, *, quick: bool, samples_given: bool) -> dict[str, Any]:
    """Return a table's default options. A p99 at 100/s takes 20 s, so those cells determine the duration."""
    values: dict[str, Any] = {
        "nodes": (3, 8, 32),
        "cells": choose([MIXED, "idle", "memory"]),
        "rounds": 1,
        "failures": 1,
        "seconds": 4.0,
        "idle_s": 10.0,
        "samples": P99_SAMPLES,
        "other_samples": 500,
    }
    if table == "udp":
        values |= {"clients": (LIBCPG,), "cells": choose(["all-100", "one-1000", "all-1000", "bulk"])}
    if quick:
        values |= {"nodes": (3, 8), "seconds": 2.0, "idle_s": 3.0, "samples": 200, "other_samples": None}
    if samples_given:
        values |= {"seconds": 2.0, "other_samples": None}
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
                label = f"{subject}:{build.label}" if len(builds) > 1 else subject
                found.append(replace(build, label=label, setup=subject))
    return found


def markdown(results: Results, run: dict[str, Any]) -> str:
    """Format a run as three tables: latency, cost per message, and all other cells."""
    cells = choose(key.cell for key in results.rounds)
    paced = [cell for cell in cells if cell.mixed and cell.rate_per_s]
    latency = (
        "Latency at the worst node, p50 / p99 in ms, from the time a message was due. Poisson arrivals, 32 B to 1 kB, "
        f"two groups; rates are totals. A p99 needs {P99_SAMPLES} messages."
    )
    cost = "Daemon CPU per delivery in us / datagrams per message / daemon wake-ups per message in the whole cluster.\n"
    cost += "A send with segmentation offload counts as one datagram."
    other = "Other measurements."
    if any((key.cell, key.engine) == ("form", BASELINE) for key in results.rounds):
        other += " corosync's time to form includes a pause between the starts of its daemons."
    columns = f"Ratios to {report.baseline_of(results)} are in parentheses. Clients use libcpg unless marked native."
    parts = [
        "".join(f"{line}\n" for line in record.about(run)),
        f"{LEGEND[run['options']['table']]}\n{columns}\n",
        _table(results, latency, [(cell, cell.title, LATENCY) for cell in paced]),
        _table(results, cost, [(cell, cell.title, COST) for cell in paced]),
        _table(results, other, [line for cell in cells if cell not in paced for line in _other_lines(cell)]),
        "".join(f"- {line[:400]}\n" for line in (*report.failures(results), *results.notes)),
    ]
    return "\n".join(part for part in parts if part)


def _other_lines(cell: Cell) -> list[Line]:
    if cell.name in OTHER:
        return [(cell, *OTHER[cell.name])]
    if cell.name.startswith("fail-"):
        return [(cell, f"{cell.title}: new ring / delivery stall, s", ("detected", "stood"))]
    return [
        (cell, f"{cell.title}: {KINDS[name].title}, {KINDS[name].unit}".rstrip(", "), (name,))
        for name in report.figures_of(cell.name)
        if name in KINDS
    ]


def _table(results: Results, caption: str, lines: Sequence[Line]) -> str:
    keys = [key for key in results.rounds if any(key.cell == cell.name for cell, _, _ in lines)]
    if not keys:
        return ""
    columns = list(dict.fromkeys((key.engine, key.client) for key in keys))
    heads = [engine if client == LIBCPG else f"{engine}, {client}" for engine, client in columns]
    rows = [
        [str(nodes), title, *(_field(results, Key(cell.name, nodes, *column), names) for column in columns)]
        for nodes in sorted({key.nodes for key in keys})
        for cell, title, names in lines
    ]
    return f"{caption}\n\n{report.aligned([['nodes', 'work', *heads], *rows])}"


def _field(results: Results, key: Key, names: Sequence[str]) -> str:
    found = medians(results.figures(key))
    if not found:
        return "failed" if results.failures(key) else ""
    scale = 1000 if names == LATENCY else 1
    text = " / ".join(report.number(found[name] / scale) if name in found else "-" for name in names)
    # Costs omit their ratios for brevity. Times to form are not comparable, because corosync's starts are staggered.
    ratios = {} if names == COST or key.cell == "form" else report.ratios(results, key)
    shown = " / ".join(f"{ratios[name]:.2f}" for name in names if name in ratios)
    return f"{text} ({shown})" if shown else text


def write_markdown(file: Path, table: str, content: str) -> None:
    """Replace the text between the table's markers. If the file has none, append them with the text."""
    begin, end = (f"<!-- benchmark {table}: {word} -->" for word in ("begin", "end"))
    document = file.read_text() if file.exists() else ""
    if begin not in document or end not in document:
        document += f"\n{begin}\n{end}\n"
    file.write_text(report.put_between_marks(document, content, begin, end))
