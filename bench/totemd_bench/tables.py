"""The tables of --table: their default options and Markdown form."""

import re
from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from itertools import product
from pathlib import Path
from typing import Any, Final

from totemd_bench import parts, record, report, subjects
from totemd_bench.figures import KINDS, P99_SAMPLES, medians
from totemd_bench.plan import (
    BASELINE,
    HOPS_DELAY_MS,
    IDEAL,
    LIBCPG,
    MANAGED,
    QUOTA,
    SCARCE,
    Cell,
    Options,
    Timers,
    cell_named,
    choose,
)
from totemd_bench.suite import OUT_OF_TIME, Key, Results

THROUGHPUT: Final = ("rate-64", "rate-16k", "all-rate-64", "all-rate-16k")
COSTS: Final = ("idle", *THROUGHPUT, "memory")

SMALL: Final = ("all-100/0.25ms", "one-1000", "all-1000", "all-1000/0.25ms", "all-1000/2ms")

LOSS_MAX: Final = 0.1
"""Rows that lose more than this share against the earlier build are named."""

LATENCY: Final = ("worst_p50", "worst_p99")
BURST: Final = {
    "transfer": "time, s",
    "wire_ratio": "bytes per byte of payload",
    "port_use": "use of the slowest port, %",
    "bystander": "bystanders' longest wait, s",
    "upsets": "changes of ring or quorum",
}
"""The heading of each metric of a slow port."""

FAILURE: Final = {"timeout": "failure timeout, s", "detected": "new ring, s", "stood": "longest gap at a client, s"}
"""The heading of each metric of a failure."""

OTHER: Final = {
    "form": ("time to form, s", ("from_start",)),
    "idle": ("idle CPU, % / RSS, MiB", ("idle_cpu", "rss")),
    "memory": ("peak RSS, MiB", ("peak",)),
}
"""The row title and metrics of cells without messages."""

Line = tuple[Cell, str, Sequence[str]]
"""A row for each ring size: its cell, title and metrics."""


def defaults(
    table: str, *, quick: bool, cells_given: bool, rounds: int | None, part_names: Sequence[str] = ()
) -> dict[str, Any]:
    """Return a table's default options. Cells that the user names run at every size and for every subject."""
    values: dict[str, Any] = {"nodes": (3, 8, 32), "clients": (LIBCPG,), "rounds": 1, "failures": 1, "idle_s": 4.0}
    if table == "main":
        values |= {"cells": choose((*SMALL, *COSTS)), "seconds": 1.5, "samples": P99_SAMPLES}
        if not cells_given and not quick:
            rounds = parts.ROUNDS if rounds is None else rounds
            lineups = parts.lineups(part_names or list(parts.PARTS), rounds)
            values |= {"lineups": lineups, "rounds": rounds, "seconds": parts.SECONDS}
            values["nodes"] = sorted({lineup.nodes for lineup in lineups})
            values["cells"] = choose(name for lineup in lineups for name in lineup.cells)
    elif table == "cost":
        values |= {"nodes": (3,), "cells": choose(COSTS), "rounds": 2, "seconds": 1.5, "silence_ms": 1000}
    else:
        values |= {"cells": choose(["all-100", "one-1000", "all-1000", "bulk"]), "seconds": 4.0, "samples": 2000}
    if quick:
        values |= {"nodes": (3,), "rounds": 1, "seconds": 1.0, "idle_s": 3.0, "samples": 200}
    return values


def current_builds(results: Results, table: str) -> Results:
    """Return the results in the order of the table's columns, without an earlier build that has a successor."""
    order = [BASELINE, *subjects.SUBJECTS[table]]
    earlier = _earlier_builds(results).values()

    def column(key: Key) -> int:
        subject = subjects.subject_of(key.engine)
        return order.index(subject) if subject in order else len(order)

    keys = [key for key in results.rounds if key.engine not in earlier]
    return replace(results, rounds={key: results.rounds[key] for key in sorted(keys, key=column)})


def _earlier_builds(results: Results) -> dict[str, str]:
    """Map the label of each build that has an earlier one to that one's label."""
    labels = dict.fromkeys(key.engine for key in results.rounds)
    pairs = {label: subjects.earlier_label(label) for label in labels}
    return {label: earlier for label, earlier in pairs.items() if earlier != label and earlier in labels}


def markdown(everything: Results, run: dict[str, Any]) -> str:
    """Format a run: latency, throughput, failures, hops, scarcity, and the comparison with an earlier build."""
    results = current_builds(everything, run["options"]["table"])
    cells = choose(key.cell for key in results.rounds)
    paced = [cell for cell in cells if cell.mixed and cell.rate_per_s]
    far = [cell for cell in paced if cell.network.delay_ms >= HOPS_DELAY_MS]
    ports = [cell for cell in cells if cell.burst]
    scarce = [cell for cell in cells if cell.work == SCARCE]
    quotas = [cell for cell in scarce if not cell.burst]
    failures = [cell for cell in cells if cell.name.startswith("fail-")]
    rest = [cell for cell in cells if cell not in scarce + failures and (cell not in paced or cell.network == IDEAL)]
    latencies: list[Line] = [(cell, cell.title, LATENCY) for cell in paced]
    costs = [line for cell in rest for line in _other_lines(cell)]
    latency = "### Latency\n\nMedian / p99, in ms. Delay is one way, and loss is per frame and receiver."
    if any(cell.age_s for cell in paced):
        latency += "\nA settled ring is older than two minutes. Its ratios are to corosync's row for the same work."
    hops = "### Network hops\n\nThe p99 latency divided by the delay."
    other = "### Throughput and costs"
    if any((key.cell, key.engine) == ("form", BASELINE) for key in results.rounds):
        other += "\n\ncorosync's time to form includes a pause between the starts of its daemons."
    sections = [
        "".join(f"- {line}\n" for line in record.about(run)),
        _legend(results, run["options"], has_latency=bool(paced)),
        _table(results, latency, latencies),
        _worst_rows(results, paced),
        _switch_accuracy(results),
        _table(results, other, costs),
        _failures_table(results, failures, run["options"]),
        _table(results, hops, [(cell, cell.title, ("hops_p99",)) for cell in far], with_ratios=False),
        _ports_table(results, ports),
        _table(results, "### CPU quotas", [line for cell in quotas for line in _other_lines(cell)]),
        _against_before(everything, latencies + costs),
        _missing_figures(everything),
    ]
    return "\n".join(section for section in sections if section)


def _legend(results: Results, asked: dict[str, Any], *, has_latency: bool) -> str:
    baseline = BASELINE if report.baseline_of(results) == BASELINE else "the first build or column"
    settings = subjects.legend(asked["table"], [key.engine for key in results.rounds])
    text = f"The columns:\n\n{settings}\nA ratio is the figure divided by that of {baseline}. "
    text += "Clients use libcpg unless marked native. A single sender is the node with the middle id.\n"
    if has_latency:
        text += (
            "Latency is taken at the worst node, from the time a message was due. Poisson arrivals, 32 B to 1 kB, "
            f"two groups; rates are totals. Each round of a row has at least {asked['samples']} messages.\n"
        )
    return text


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
    if cell.base_name == QUOTA:
        return [(cell, f"{cell.title}: until one stable ring, s", ("healed",))]
    if cell.name in OTHER:
        return [(cell, *OTHER[cell.name])]
    if cell.base_name in (*THROUGHPUT, "bulk"):
        if cell.size_bytes < 1024:
            return [(cell, f"{cell.title}, messages/s", ("rate",))]
        return [(cell, f"{cell.title}, MB/s", ("throughput",))]
    return [
        (cell, f"{cell.title}: {KINDS[name].title}, {KINDS[name].unit}".rstrip(", "), (name,))
        for name in report.figures_of(cell.name)
        if name in KINDS
    ]


def _against_before(results: Results, lines: Sequence[Line]) -> str:
    """Give the earlier build's figures, each build's ratios to them, and the rows that have become worse."""
    earlier = _earlier_builds(results)
    columns = list(dict.fromkeys(earlier.values()))
    measured = [key for key in results.rounds if key.engine in columns]
    sizes = sorted({key.nodes for key in measured})
    clients = dict.fromkeys(key.client for key in measured)
    rows = []
    losses = []
    for nodes, (cell, title, names), client in product(sizes, lines, clients):
        fields = [_field(results, Key(cell.name, nodes, label, client), names) for label in columns]
        if not any(fields):
            continue
        work = _with_client(title, client)
        for label, before in earlier.items():
            ours = Key(cell.name, nodes, label, client)
            ratios = report.ratios_between(results, ours, replace(ours, engine=before))
            text = " / ".join(_ratio_text(ratios[name]) for name in names if name in ratios)
            text = text or ("failed" if results.failures(ours) else "")
            fields.append(text)
            if results.failures(ours) or any(_has_lost(name, ratios[name]) for name in names if name in ratios):
                losses.append(f"- {label}, {nodes} nodes, {work}: {text}\n")
        rows.append([str(nodes), work, *fields])
    if not rows:
        return ""
    heads = ["nodes", "work", *columns, *(f"{label}, ratio" for label in earlier)]
    caption = "### Ratios to the earlier build\n\nBoth builds were measured in the same run."
    if any(subjects.subject_of(label) in (subjects.KNET, subjects.UDP) for label in columns):
        caption += " Where the token orders, the earlier one has `direct_token: no`."
    verdict = f"Worse by more than {100 * LOSS_MAX:g} %, or with a failed round:"
    verdict += f"\n\n{''.join(losses)}" if losses else " none of these rows.\n"
    return f"{caption}\n\n{report.aligned([heads, *rows])}\n{verdict}"


def _has_lost(figure: str, ratio: float) -> bool:
    return ratio > 1 + LOSS_MAX if KINDS[figure].lower_is_better else ratio < 1 - LOSS_MAX


def _failures_table(results: Results, cells: Sequence[Cell], asked: dict[str, Any]) -> str:
    """Give each engine a row of its own, which names its timers."""
    options = Options(token_ms=asked["token_ms"], silence_ms=asked["silence_ms"])
    rows = []
    for nodes, cell in product(sorted({key.nodes for key in results.rounds}), cells):
        for key in (key for key in results.rounds if (key.nodes, key.cell) == (nodes, cell.name)):
            timers = options.timers(cell.tuning, managed=subjects.subject_of(key.engine) == MANAGED)
            if key.engine == BASELINE:
                timers = replace(timers, silence_ms=None)
            row = [str(nodes), cell.title, key.engine, _timers_text(timers)]
            row += [_field(results, key, (name,)) for name in FAILURE]
            row += [_ratio_field(results, key, ("detected",)), _rounds_field(results, [key])]
            rows.append(row)
    if not rows:
        return ""
    heads = ["nodes", "failure", "daemon", "timers in its file", *FAILURE.values(), "new ring, ratio", "rounds"]
    caption = (
        "### The time to lose a host\n\nThe failure timeout is how long a host may be silent: "
        "corosync's token timeout, and the value that totemd reports.\n"
        "A managed cluster's default is 1 s, or 5 s in a virtual machine, whatever the coefficient.\n"
        "The longest gap can be shorter than the time until the new ring, "
        "because the sequencer goes on ordering the survivors' messages until the token is overdue."
    )
    return f"{caption}\n\n{report.aligned(_without_empty_columns([heads, *rows]))}"


def _timers_text(timers: Timers) -> str:
    values = {"token": timers.token_ms, "token_coefficient": timers.coefficient_ms, "silence": timers.silence_ms}
    written = [f"`{name}: {value}`" for name, value in values.items() if value is not None]
    return ", ".join(written) or "none"


def _rounds_field(results: Results, keys: Sequence[Key]) -> str:
    counts = {len(results.rounds[key]) for key in keys if key in results.rounds}
    return " or ".join(map(str, sorted(counts)))


def _table(results: Results, caption: str, lines: Sequence[Line], *, with_ratios: bool = True) -> str:
    """Format a column of figures for each engine, and then a column of ratios for each engine that has any."""
    measured = [key for key in results.rounds if any(key.cell == cell.name for cell, _, _ in lines)]
    if not measured:
        return ""
    labels = list(dict.fromkeys(key.engine for key in measured))
    sizes = sorted({key.nodes for key in measured})
    clients = dict.fromkeys(key.client for key in measured)
    heads = ["nodes", "work", *labels]
    if with_ratios:
        heads += [f"{label}, ratio" for label in labels]
    rows = [[*heads, "rounds"]]
    for nodes, (cell, title, names), client in product(sizes, lines, clients):
        keys = [Key(cell.name, nodes, label, client) for label in labels]
        if not any(key in results.rounds for key in keys):
            continue
        row = [str(nodes), _with_client(title, client)]
        row += [_field(results, key, names) for key in keys]
        if with_ratios:
            row += [_ratio_field(results, key, names) for key in keys]
        rows.append([*row, _rounds_field(results, keys)])
    return f"{caption}\n\n{report.aligned(_without_empty_columns(rows))}"


def _without_empty_columns(rows: list[list[str]]) -> list[list[str]]:
    columns = [column for column in zip(*rows, strict=True) if any(column[1:])]
    return [list(row) for row in zip(*columns, strict=True)]


def _ports_table(results: Results, cells: Sequence[Cell]) -> str:
    """Give each engine a row of its own, because a slow port has too many metrics for one field."""
    rows = []
    for cell in cells:
        keys = [key for key in results.rounds if key.cell == cell.name]
        for key in sorted(keys, key=lambda key: key.nodes):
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
