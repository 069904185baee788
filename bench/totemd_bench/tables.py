"""The tables of --table: their subjects, default options and Markdown form."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from totemd_bench import record, report
from totemd_bench.figures import KINDS, P99_SAMPLES, medians
from totemd_bench.plan import BASELINE, CELLS, IDEAL, LIBCPG, MANAGED, Cell, Engine, Network, cell_named, choose
from totemd_bench.suite import Key, Results

SUBJECTS: Final = {"main": (MANAGED, "knet", BASELINE), "cost": (MANAGED, "knet"), "udp": ("udp", BASELINE)}
"""corosync runs last, so that its stalls in the largest ring cannot use up the time of the others."""

NETWORKS: Final = tuple(Network(delay_ms, loss_percent) for loss_percent in (0.0, 0.1) for delay_ms in (0.25, 2.0))
THROUGHPUT: Final = ("rate-64", "rate-16k", "all-rate-64", "all-rate-16k")

MAIN: Final[Mapping[str, Sequence[int]]] = {
    **{CELLS[name].on(network).name: () for network in NETWORKS for name in ("one-100", "all-100")},
    # In a ring of 32, these rows would measure two saturated CPUs.
    **{CELLS["all-1000"].on(network).name: (3, 8) for network in NETWORKS},
    "all-100/0.25ms/1%": (8,),
    **dict.fromkeys(THROUGHPUT, (3, 8)),
    **dict.fromkeys(("form", "idle", "one-1000", "rate-16k", "memory"), ()),
    "fail-off": (32,),
}
"""The cells of the main table, and the ring sizes to which each is limited, if any."""

LEGEND: Final = {
    "main": "corosync and the knet column use knet with aes256 and sha256; a managed cluster uses encrypted multicast.",
    "cost": "A managed cluster uses encrypted multicast, and knet uses aes256 and sha256.",
    "udp": "Both daemons use unencrypted udp multicast.",
}

LATENCY: Final = ("worst_p50", "worst_p99")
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


def defaults(table: str, *, quick: bool, cells_given: bool) -> dict[str, Any]:
    """Return a table's default options. Cells that the user names run at every size and for every subject."""
    values: dict[str, Any] = {"nodes": (3, 8, 32), "clients": (LIBCPG,), "rounds": 1, "failures": 1, "idle_s": 4.0}
    if table == "main":
        values |= {"cells": choose(MAIN), "seconds": 2.0, "samples": P99_SAMPLES, "silence_ms": 1000}
        if not cells_given:
            only_at = {name: sizes for name, sizes in MAIN.items() if sizes}
            # corosync needs 50 s to notice a failure among 32 nodes.
            values |= {"only_at": only_at, "totemd_only": ("fail-off",), "failures": 3}
    elif table == "cost":
        cells = choose(["idle", *THROUGHPUT, "memory"])
        values |= {"nodes": (3,), "cells": cells, "rounds": 2, "seconds": 1.5, "silence_ms": 1000}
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
                label = f"{subject}:{build.label}" if len(builds) > 1 else subject
                found.append(replace(build, label=label, setup=subject))
    return found


def markdown(results: Results, run: dict[str, Any]) -> str:
    """Format a run: latency on networks with delay, other work on them, and everything without delay."""
    cells = choose(key.cell for key in results.rounds)
    delayed = [cell for cell in cells if cell.network != IDEAL]
    paced = [cell for cell in delayed if cell.mixed and cell.rate_per_s]
    baseline = BASELINE if report.baseline_of(results) == BASELINE else "the first build or column"
    legend = f"{LEGEND[run['options']['table']]}\nRatios to {baseline} are in parentheses. "
    legend += "Clients use libcpg unless marked native. A single sender is the node with the middle id.\n"
    if any(cell.mixed and cell.rate_per_s for cell in cells):
        legend += (
            "Latency is taken at the worst node, from the time a message was due. Poisson arrivals, 32 B to 1 kB, "
            f"two groups; rates are totals. Each row has at least {run['options']['samples']} messages.\n"
        )
    latency = "Latency, p50 / p99 in ms. Delay is one way; loss is per frame and receiver."
    ideal = "Without delay or loss."
    if any((key.cell, key.engine) == ("form", BASELINE) for key in results.rounds):
        ideal += " corosync's time to form includes a pause between the starts of its daemons."
    parts = [
        "".join(f"{line}\n" for line in record.about(run)),
        legend,
        _table(results, latency, [(cell, cell.title, LATENCY) for cell in paced]),
        _worst_rows(results, paced),
        _table(results, "Other work.", [line for cell in delayed if cell not in paced for line in _other_lines(cell)]),
        _switch_accuracy(results),
        _table(results, ideal, [line for cell in cells if cell not in delayed for line in _other_lines(cell)]),
        "".join(f"- {line[:400]}\n" for line in (*report.failures(results), *results.notes)),
    ]
    return "\n".join(part for part in parts if part)


def _row_name(key: Key) -> str:
    return f"{key.nodes} nodes, {cell_named(key.cell).title}"


def _column_name(engine: str, client: str) -> str:
    return engine if client == LIBCPG else f"{engine}, {client}"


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
                lines.append(f"- Worst {share} ratio of {_column_name(*column)}: {ratio:.2f} ({row}).\n")
        if failed := [_row_name(key) for key in ratios if results.failures(key)]:
            lines.append(f"- Failed rows of {_column_name(*column)}: {'; '.join(failed)}.\n")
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
        return [
            (cell, f"{cell.title}: p50 / p99, ms", LATENCY),
            (cell, f"{cell.title}: CPU per delivery, us", ("cpu_per_message",)),
        ]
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
    columns.sort(key=lambda column: column[0] != BASELINE)
    heads = [_column_name(*column) for column in columns]
    rows = [
        [str(nodes), title, *(_field(results, Key(cell.name, nodes, *column), names) for column in columns)]
        for nodes in sorted({key.nodes for key in keys})
        for cell, title, names in lines
        if any((key.cell, key.nodes) == (cell.name, nodes) for key in keys)
    ]
    return f"{caption}\n\n{report.aligned([['nodes', 'work', *heads], *rows])}"


def _field(results: Results, key: Key, names: Sequence[str]) -> str:
    found = medians(results.figures(key))
    if not found:
        return "failed" if results.failures(key) else ""
    scale = 1000 if names == LATENCY else 1
    text = " / ".join(report.number(found[name] / scale) if name in found else "-" for name in names)
    # Times to form are not comparable, because corosync's starts are staggered.
    ratios = {} if key.cell == "form" else report.ratios(results, key)
    shown = " / ".join(_ratio_text(ratios[name]) for name in names if name in ratios)
    return f"{text} ({shown})" if shown else text


def _ratio_text(ratio: float) -> str:
    return f"{ratio:.2f}" if ratio >= 0.01 else "<0.01"


def write_markdown(file: Path, table: str, content: str) -> None:
    """Replace the text between the table's markers. If the file has none, append them with the text."""
    begin, end = (f"<!-- benchmark {table}: {word} -->" for word in ("begin", "end"))
    document = file.read_text() if file.exists() else ""
    if begin not in document or end not in document:
        document += f"\n{begin}\n{end}\n"
    file.write_text(report.put_between_marks(document, content, begin, end))
