"""Plots of latency and throughput by ring size."""

import math
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

lazy import matplotlib
lazy from matplotlib import pyplot
lazy from matplotlib.figure import Figure

from totemd_bench.figures import KINDS, medians
from totemd_bench.plan import CELLS, LIBCPG, Cell, choose
from totemd_bench.subjects import CAPTIONS
from totemd_bench.suite import Key, Results

LATENCY: Final = (
    ("latency-100", "own_p50"),
    ("latency-100", "far_p50"),
    ("latency-1000", "own_p50"),
    ("latency-1000", "far_p50"),
    ("latency-1000", "own_p99"),
    ("latency-1000", "far_p99"),
)
THROUGHPUT: Final = (
    ("rate-64", "rate"),
    ("all-rate-64", "rate"),
    ("rate-16k", "throughput"),
    ("all-rate-16k", "throughput"),
    ("rate-1m", "throughput"),
    ("loss-rate-16k", "throughput"),
)
PICTURES: Final = {"latency": LATENCY, "throughput": THROUGHPUT}


def draw(results: Results, directory: Path, caption: str) -> list[Path]:
    """Write the plots that have data and return their paths. Raises ImportError without matplotlib."""
    matplotlib.use("Agg")
    directory.mkdir(parents=True, exist_ok=True)
    files = []
    for name, panels in PICTURES.items():
        shown = [(cell, figure) for cell, figure in panels if any(key.cell == cell for key in results.rounds)]
        if not shown:
            continue
        columns = 2 if len(shown) > 1 else 1
        lines = (len(shown) + columns - 1) // columns
        canvas, axes = pyplot.subplots(lines, columns, figsize=(5.5 * columns, 3.2 * lines), squeeze=False)
        for axis, (cell, figure) in zip(axes.flat, shown, strict=False):
            _panel(axis, results, cell, figure)
        for axis in list(axes.flat)[len(shown) :]:
            axis.set_visible(False)
        canvas.suptitle(caption, fontsize=7)
        canvas.tight_layout()
        files.append(directory / f"{name}.png")
        canvas.savefig(files[-1], dpi=110)
        pyplot.close(canvas)
    return files


def draw_table(results: Results, directory: Path) -> list[Path]:
    """Plot a table's latency by ring size, with a panel for each row that has all sizes. Otherwise like `draw`."""
    paced = [cell for cell in choose(key.cell for key in results.rounds) if cell.mixed and cell.rate_per_s]
    most = max([2, *(len(_sizes(results, cell)) for cell in paced)])
    cells = [cell for cell in paced if len(_sizes(results, cell)) == most]
    if not cells:
        return []
    columns = min(3, len(cells))
    lines = math.ceil(len(cells) / columns)
    canvas = Figure(figsize=(4.5 * columns, 0.6 + 2.5 * lines), layout="constrained")
    names = {cell.name for cell in cells}
    engines = list(dict.fromkeys(key.engine for key in results.rounds if key.cell in names))
    for number, cell in enumerate(cells, 1):
        _latency_panel(canvas.add_subplot(lines, columns, number), results, cell, engines)
    handles = canvas.axes[0].get_legend_handles_labels()
    canvas.legend(*handles, loc="outside upper center", ncols=len(engines), fontsize=8)
    directory.mkdir(parents=True, exist_ok=True)
    file = directory / "latency.png"
    canvas.savefig(file, dpi=100)
    return [file]


def _sizes(results: Results, cell: Cell) -> list[int]:
    return sorted({key.nodes for key in results.rounds if key.cell == cell.name})


def _latency_panel(axis: Any, results: Results, cell: Cell, engines: Sequence[str]) -> None:
    sizes = _sizes(results, cell)
    for number, engine in enumerate(engines):
        name = CAPTIONS.get(engine, engine)
        found = [medians(results.figures(Key(cell.name, nodes, engine, LIBCPG))) for nodes in sizes]
        for share, style in (("p50", "o-"), ("p99", "^--")):
            values = [one.get(f"worst_{share}", math.nan) / 1000 for one in found]
            axis.plot(sizes, values, style, color=f"C{number}", markersize=4, label=f"{name}, {share}")
    axis.set(xscale="log", yscale="log", xlabel="nodes", ylabel="latency, ms")
    axis.set_xticks(sizes, [str(nodes) for nodes in sizes])
    axis.minorticks_off()
    axis.yaxis.get_major_locator().set_params(subs=(1, 3), numticks=20)
    axis.yaxis.set_major_formatter("{x:g}")
    axis.set_title(cell.title, fontsize=9)
    axis.grid(alpha=0.3)


def _panel(axis: Any, results: Results, cell: str, figure: str) -> None:
    sizes = sorted({key.nodes for key in results.rounds})
    for engine, client in dict.fromkeys((key.engine, key.client) for key in results.rounds if key.cell == cell):
        points = []
        for key in results.rounds:
            if (key.cell, key.engine, key.client) != (cell, engine, client):
                continue
            values = [one[figure] for one in results.figures(key) if figure in one]
            if values:
                points.append((key.nodes, medians(results.figures(key))[figure], min(values), max(values)))
        points.sort()
        if not points:
            continue
        nodes, middle, low, high = zip(*points, strict=True)
        errors = [[m - v for m, v in zip(middle, low, strict=True)], [v - m for m, v in zip(middle, high, strict=True)]]
        axis.errorbar(nodes, middle, yerr=errors, marker="o", capsize=2, label=f"{engine} ({client})")
    axis.set_xscale("log", base=2)
    axis.set_xticks(sizes, [str(nodes) for nodes in sizes])
    axis.set_xlabel("nodes")
    axis.set_ylim(bottom=0)
    axis.set_ylabel(KINDS[figure].unit)
    axis.set_title(f"{CELLS[cell].title}: {KINDS[figure].title}", fontsize=9)
    axis.grid(alpha=0.3)
    axis.legend(fontsize=7)
