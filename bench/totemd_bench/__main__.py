"""Benchmark totemd against corosync, alternating the same workloads on one host.

Start with --table main, which `make bench` runs: encrypted clusters under mixed traffic, with delay and loss.

Nodes run in network namespaces on one bridge, with the same corosync.conf (--transport) and the same libcpg client;
totemd's native socket is also measured. One ring runs at a time. Needs root, corosync, libcpg-dev, libquorum-dev, gcc
and nftables. Plots need matplotlib; --work files needs etcd-server, grpcio and protobuf.
"""

import signal

if __name__ == "__main__":
    # Nothing can catch KeyboardInterrupt during the imports. `main` restores the handler.
    signal.signal(signal.SIGINT, signal.SIG_DFL)

import argparse
import os
import shutil
import sys
from collections.abc import Sequence
from dataclasses import fields, replace
from importlib.util import find_spec
from pathlib import Path
from typing import Any

from totemd_bench import parts, plots, record, report, subjects, tables
from totemd_bench.plan import (
    BASELINE,
    BIG,
    CELLS,
    DETECT,
    DETECTING,
    DETECTING_QUICK,
    ETCD,
    FILES,
    IDEAL,
    LIBCPG,
    QUICK,
    WORKS,
    WRITING,
    Engine,
    Options,
    choose,
    engine_named,
)
from totemd_bench.stage import RingError, installed
from totemd_bench.suite import Results, Suite

EXIT_OK, EXIT_FAILED, EXIT_USAGE, EXIT_INTERRUPTED = 0, 1, 64, 130

CLIENTS = (LIBCPG, "native", "python")

EPILOG = f"""\
workloads (each is a group of test cases, called cells, which can also be selected by name):
{chr(10).join(f"  {work:12}{', '.join(cell.name for cell in CELLS.values() if cell.work == work)}" for work in WORKS)}

tables (a client sleeps on every node; Poisson arrivals, 32 B to 1 kB, two groups):
  --table main    against corosync on knet (aes256, sha256), with default settings: totemd with the same file, where
                  the token orders (knet), and a managed cluster with `direct_token: yes`. The subject sequencer adds
                  that to corosync's file.
                  A p99 needs 2000 messages. --engine before=... adds that build to the first three parts.
                  Its parts, with their minutes without and with that build:
                    latency     3, 8 and 10 nodes, with delay and loss   12, 19
                    latency-32  32 nodes                                 11, 17
                    throughput  and idle costs, 3 and 32 nodes           11, 18
                    failover    a lost host, under three sets of timers  14
                    scarce      slow ports and CPU quotas                4
  --table cost    throughput, idle CPU and memory of the builds given with --engine; 80 s for each build
  --table udp     totemd against corosync, both on unencrypted udp; about 4 minutes

networks:
  CELL/DELAYms or CELL/DELAYms/LOSS% runs a cell with that one-way delay and loss per frame and receiver, as in
  all-100/2ms/0.1%. Segmentation offload needs Linux 6.2 there.
  port/SPEEDmbit/QUEUEk: one node sends messages of 1 MB at once, and the last node's port has that speed and queue.
  state/SPEEDmbit/QUEUEk: every node sends 2 MB at once, and all ports are slow.

timers:
  fail-off/coefficient-125 gives all daemons `token_coefficient: 125`. fail-off/1s gives corosync's file `token: 1000`
  and `token_coefficient: 0`, and a managed cluster `silence: 1000`. The other failures and quota take these too.

examples:
  ... --table main --part latency --json latency.json    one part
  ... --report latency.json failover.json --markdown report.md
                                                         one report of several parts
  ... --table main --subjects managed --nodes 8 --work all-100/2ms/0.1%
                                                         one cell; --engine, given twice, compares two builds
  ... --table main --subjects managed --nodes 64 --work form,all-100,fail-kill,fail-off
  ... --table main --nodes 4 --work port/5mbit/1024k,quota/1s
                                                         a slow port, and a split under CPU quotas
  ... --table cost --engine old=/opt/old/bin/python --engine new=.venv-compiled/bin/python
  make bench BENCH_ARGS=--quick
  ... --nodes 3 --work latency,rate-64 --rounds 5        a few cells, with more rounds
  ... --nodes 3 --work 512@2000,all:512@0                cells given as BYTES@MESSAGES_PER_SECOND (0: unlimited)
  ... --engine pure=.venv/bin/python --engine compiled=/opt/t/bin/python --work rate
                                                         two builds of totemd and corosync in one run
  ... --engine sealed+totemd=.venv/bin/python --python .venv/bin/python
                                                         the cost of encryption
  ... --work detect --nodes 3,8 --failures 50            failure detection time (not run by default)
  ... --work fail-off --python .venv/bin/python --engine before=@47938df
                                                         an earlier commit against the current one
  ... --work files                                       the shared files against etcd (not run by default)
  ... --work files --python .venv/bin/python --engine before=@e84ac978
                                                         and their plain reads and writes against that commit
  ... --json run.json --plots pictures --markdown report.md
  ... --report run.json --markdown report.md   show an earlier run; nothing is measured

A failure is detected once all survivors list only each other. The last node, the representative and its successor
fail in turn, while one survivor sends 20 messages a second; each failure is a round. A p99 needs 100 failures.
Healthy nodes are disturbed for less than it takes to be evicted: their daemon or host is paused, their link goes
down, or packets are dropped, all on top of a constant 1 % loss.

Message rates are totals over all senders. Latency runs from before the client's multicast to the delivery, at
the sender itself and on the node that is the last to deliver. "1 MB" is {BIG} bytes in one cpg_mcast_joined. The
loss workload drops multicasts, at each receiver; the cell lossy, where the nodes send in turn, drops any packet.
Leave, join and kill affect one node. CPU time covers only the daemons.

A figure is the median of its rounds; every round is in the JSON. A round whose client fails, or whose nodes do not
deliver the same messages in the same order, counts as failed. An interrupted run reports its partial results.
"""


class _Parser(argparse.ArgumentParser):
    def error(self, message: str) -> Any:
        self.print_usage(sys.stderr)
        print(f"totemd_bench: {message} (see --help)", file=sys.stderr)
        sys.exit(EXIT_USAGE)


def _parser() -> argparse.ArgumentParser:
    parser = _Parser(
        prog="totemd_bench",
        description=__doc__,
        epilog=EPILOG,
        formatter_class=argparse.RawDescriptionHelpFormatter,
        allow_abbrev=False,
    )
    plain = Options()
    what = parser.add_argument_group("what is measured")
    what.add_argument("--table", choices=subjects.SUBJECTS, help="run a table (see below); other options narrow it")
    what.add_argument(
        "--subjects",
        metavar="S,S",
        help="columns of the table (default: all but sequencer); "
        + "; ".join(f"{table}: {','.join(names)}" for table, names in subjects.SUBJECTS.items()),
    )
    what.add_argument("--part", type=_parts, default=(), metavar="P,P", help="parts of the main table (default: all)")
    what.add_argument("--nodes", type=_numbers, metavar="N,N", help=f"default {','.join(map(str, plain.nodes))}")
    what.add_argument(
        "--work",
        type=_cells,
        dest="cells",
        metavar="WORK,CELL",
        help="default: all but mixed, scarce, detect and files",
    )
    what.add_argument(
        "--clients",
        type=_clients,
        metavar="C,C",
        help="libcpg,native,python (default: the first two; libcpg in a table)",
    )
    what.add_argument("--quick", action="store_true", help="a short run on 1, 3 and 8 nodes, at most 5 minutes")
    how = parser.add_argument_group("how")
    how.add_argument("--rounds", type=int, help=f"rounds of each cell (default {plain.rounds})")
    how.add_argument("--once", type=_names, metavar="WORK,CELL", help="run these in the first round only")
    how.add_argument("--seconds", type=float, help=f"sending time per cell (default {plain.seconds:g})")
    how.add_argument("--samples", type=int, help=f"minimum messages per fixed-rate cell (default {plain.samples})")
    how.add_argument("--idle", type=float, dest="idle_s", help=f"seconds of the idle cell (default {plain.idle_s:g})")
    how.add_argument("--failures", type=int, help=f"failures of each kind per round (default {plain.failures})")
    how.add_argument("--cut", type=float, dest="cut_s", help=f"seconds that a link is cut (default {plain.cut_s:g})")
    how.add_argument(
        "--disturbed",
        type=float,
        dest="disturbed_s",
        metavar="S",
        help=f"duration of the cells disturbed and lossy (default {plain.disturbed_s:g})",
    )
    how.add_argument("--tries", type=int, help=f"cold starts of totemd (default {plain.tries})")
    how.add_argument(
        "--corosync-tries",
        type=int,
        dest="baseline_tries",
        help=f"cold starts of corosync (default {plain.baseline_tries})",
    )
    how.add_argument(
        "--bound", type=float, dest="bound_s", help=f"cold start timeout in seconds (default {plain.bound_s:g})"
    )
    how.add_argument(
        "--scheduling",
        choices=("rr", "other"),
        default="rr",
        help="system.sched_rr of both engines (default rr, as in corosync)",
    )
    how.add_argument(
        "--client-scheduling",
        type=_priority,
        dest="client_priority",
        metavar="other|1..99",
        help="other (normal) or a real-time priority (default 1, below the daemons; other with --scheduling other)",
    )
    how.add_argument(
        "--token",
        type=int,
        dest="token_ms",
        metavar="MS",
        help="fixed token timeout (default: corosync's, by ring size)",
    )
    how.add_argument(
        "--silence",
        type=int,
        dest="silence_ms",
        metavar="MS",
        help="totem.silence (default: 1000 for --work detect and the cost table, otherwise totemd's own)",
    )
    how.add_argument(
        "--transport",
        choices=("udp", "udpu", "knet"),
        help=f"for all engines (default {plain.transport}); knet is encrypted for all if any engine is sealed+...",
    )
    how.add_argument("--links", type=int, choices=range(1, 9), metavar="N", help="networks of each ring (default 1)")
    how.add_argument(
        "--budget", type=float, dest="budget_s", metavar="S", help="skip steps that would end after S seconds"
    )
    who = parser.add_argument_group("engines (the daemons to compare)")
    who.add_argument("--python", metavar="PATH", help="interpreter that runs totemd (default: this one)")
    who.add_argument(
        "--engine",
        action="append",
        metavar="LABEL=PATH",
        help="a totemd build, given by its interpreter, or LABEL=@COMMIT, which is installed first; may be repeated; "
        "sealed+LABEL=PATH (or aes128+LABEL ...): with encryption",
    )
    who.add_argument("--without-corosync", action="store_true", help="totemd only; the first engine is the baseline")
    out = parser.add_argument_group("output, besides the tables on stdout")
    out.add_argument(
        "--json", type=Path, metavar="FILE", help="write host details, options and every round, after each step"
    )
    out.add_argument("--plots", type=Path, metavar="DIR", help="latency.png and, without --table, throughput.png")
    out.add_argument(
        "--markdown",
        type=Path,
        metavar="FILE",
        help=f'write the tables, between "{report.BEGIN}" and the end marker if the file has them; '
        'the markers of --table are named "benchmark main" and so on, and it is written after each step',
    )
    out.add_argument(
        "--report",
        type=Path,
        nargs="+",
        metavar="FILE",
        help="show earlier runs as one instead of measuring; a measurement that several have comes from the latest",
    )
    out.add_argument(
        "--without-before", action="store_true", help="with --report: leave a table's earlier build (before) out"
    )
    return parser


def _numbers(text: str) -> list[int]:
    numbers = sorted({int(word) for word in text.split(",")})
    if not 1 <= numbers[0] <= numbers[-1] <= 64:
        raise argparse.ArgumentTypeError("from 1 to 64 nodes")
    return numbers


def _cells(text: str) -> Any:
    try:
        return choose(text.split(","))
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None


def _names(text: str) -> tuple[str, ...]:
    names = tuple(text.split(","))
    if unknown := set(names) - set(WORKS) - set(CELLS):
        raise argparse.ArgumentTypeError(f"no work or cell {', '.join(sorted(unknown))}")
    return names


def _parts(text: str) -> list[str]:
    names = text.split(",")
    if unknown := set(names) - set(parts.PARTS):
        raise argparse.ArgumentTypeError(f"no part {', '.join(sorted(unknown))}; there are {', '.join(parts.PARTS)}")
    return [name for name in parts.PARTS if name in names]


def _priority(text: str) -> int:
    if text == "other":
        return 0
    if not text.isdecimal() or not 1 <= int(text) <= 99:
        raise argparse.ArgumentTypeError("other, or a priority from 1 to 99")
    return int(text)


def _clients(text: str) -> list[str]:
    clients = text.split(",")
    if unknown := set(clients) - set(CLIENTS):
        raise argparse.ArgumentTypeError(f"no client {', '.join(unknown)}; there are {', '.join(CLIENTS)}")
    return clients


def engines(arguments: argparse.Namespace) -> list[Engine]:
    """Return the daemons to benchmark. Raises ValueError."""
    found = [] if arguments.without_corosync else [Engine(BASELINE)]
    if arguments.python or not arguments.engine:
        found.append(Engine("totemd", arguments.python or sys.executable))
    found += map(engine_named, arguments.engine or ())
    if not arguments.without_corosync and any(cell.work == FILES for cell in arguments.cells or ()):
        found.append(ETCD)
    if len({engine.label for engine in found}) != len(found):
        raise ValueError("every engine needs a label of its own")
    if arguments.table:
        names = arguments.subjects.split(",") if arguments.subjects else subjects.usual(arguments.table)
        names = [name for name in names if name != BASELINE or not arguments.without_corosync]
        return subjects.engines(arguments.table, names, [engine for engine in found if engine.python])
    if arguments.subjects:
        raise ValueError("--subjects needs --table")
    return found


def options_of(arguments: argparse.Namespace) -> Options:
    """Build the options from the command line. Raises ValueError."""
    values: dict[str, Any] = dict(QUICK) if arguments.quick else {}
    if arguments.part and (arguments.table != "main" or arguments.cells or arguments.quick):
        raise ValueError("--part needs --table main, without --work and --quick")
    if arguments.table:
        if arguments.transport:
            raise ValueError("--table cannot be combined with --transport")
        cells_given = arguments.cells is not None
        values = tables.defaults(
            arguments.table,
            quick=arguments.quick,
            cells_given=cells_given,
            rounds=arguments.rounds,
            part_names=arguments.part,
        )
    elif arguments.cells and all(cell in choose([DETECT]) for cell in arguments.cells):
        values = dict(DETECTING_QUICK if arguments.quick else DETECTING)
    elif arguments.cells and all(cell.work == FILES for cell in arguments.cells):
        values = dict(WRITING)
    given = vars(arguments)
    values |= {f.name: given[f.name] for f in fields(Options) if given.get(f.name) is not None}
    values["engines"] = engines(arguments)
    values["real_time"] = arguments.scheduling == "rr"
    values.setdefault("client_priority", 1 if arguments.scheduling == "rr" else 0)
    options = Options(**values)
    counts = options.rounds, options.failures, options.tries, options.baseline_tries
    if options.lineups and (unknown := set(options.nodes) - {lineup.nodes for lineup in options.lineups}):
        raise ValueError(f"the table has no ring of {min(unknown)} nodes: select cells for it with --work")
    if "python" in options.clients and any(cell.mixed for cell in options.cells):
        raise ValueError("the python client cannot send mixed traffic: use libcpg or native")
    if options.links > 1 and any(cell.network != IDEAL for cell in options.cells):
        raise ValueError("delay and loss need --links 1: select cells without them with --work")
    unencrypted = options.table not in ("main", "cost") and any(not engine.cipher for engine in options.engines)
    if options.links > 1 and options.transport != "knet" and unencrypted:
        raise ValueError("only knet, and totemd's sealed rings, have several networks (--without-corosync)")
    if min(counts) < 1 or min(options.seconds, options.idle_s, options.cut_s, options.disturbed_s) <= 0:
        raise ValueError("rounds, failures, tries and seconds are positive")
    return options


def missing(options: Options) -> str | None:
    """Describe the missing prerequisites, or return None."""
    if os.geteuid() != 0:
        return "needs root, for network namespaces"
    wanted = ("corosync", "gcc", "ip", "tc", "nft", "nsenter", "unshare", "setpriv", "chrt")
    absent = [program for program in wanted if shutil.which(program) is None]
    headers = [name for name in ("cpg", "quorum") if not Path(f"/usr/include/corosync/{name}.h").exists()]
    absent += [f"lib{name}-dev" for name in headers]
    if ETCD in options.engines:
        absent += [] if shutil.which("etcd") else ["etcd (etcd-server)"]
        has_client = find_spec("grpc") and find_spec("google") and find_spec("google.protobuf")
        absent += [] if has_client else ["grpcio and protobuf (make .venv/bench-installed)"]
    return f"needs {', '.join(absent)}" if absent else None


def show(results: Results, run: dict[str, Any], arguments: argparse.Namespace) -> None:
    """Print the report and write the requested output files."""
    about = record.about(run)
    if table := run["options"].get("table"):
        content = tables.markdown(results, run)
        print(content)
        if arguments.markdown:
            tables.write_markdown(arguments.markdown, table, content)
    else:
        if arguments.markdown:
            report.write_markdown(arguments.markdown, report.markdown(results, about))
        print(report.text(results, about))
    if arguments.plots:
        try:
            if table:
                files = plots.draw_table(tables.current_builds(results, table), arguments.plots)
            else:
                files = plots.draw(results, arguments.plots, "\n".join(about))
            print("pictures:", *files)
        except ImportError:
            print("no pictures: they need matplotlib (make .venv/bench-installed)", file=sys.stderr)


def _show_earlier(arguments: argparse.Namespace) -> int:
    try:
        run = record.merged([record.read(file) for file in arguments.report])
        if arguments.without_before:
            run = record.without_earlier(run)
        show(record.from_json(run), run, arguments)
    except (OSError, ValueError) as error:
        print(f"totemd_bench: {error}", file=sys.stderr)
        return EXIT_FAILED
    return EXIT_OK


def main(words: Sequence[str] | None = None) -> int:
    """Run the benchmark and return the exit status."""
    parser = _parser()
    arguments = parser.parse_args(words)
    if arguments.report:
        return _show_earlier(arguments)
    if arguments.without_before:
        parser.error("--without-before needs --report")
    try:
        options = options_of(arguments)
    except ValueError as error:
        parser.error(str(error))
    if (reason := missing(options)) is not None:
        print(f"totemd_bench: {reason}", file=sys.stderr)
        return EXIT_FAILED
    try:
        options = replace(options, engines=[installed(engine) for engine in options.engines])
        where = record.machine(options)
    except RingError as error:
        print(f"totemd_bench: {error}", file=sys.stderr)
        return EXIT_FAILED
    for number in (signal.SIGINT, signal.SIGTERM):
        # Install the handler even if the shell ignores the signal.
        signal.signal(number, signal.default_int_handler)
    asked = record.options_record(options)

    def save(results: Results) -> None:
        run = record.to_json(results, where, asked)
        if arguments.json:
            record.write(arguments.json, run)
        if arguments.markdown and options.table:
            tables.write_markdown(arguments.markdown, options.table, tables.markdown(results, run))

    # A run that is killed leaves a file that says it is incomplete.
    results = Suite(options, save=lambda partial: save(replace(partial, interrupted=True))).run()
    save(results)
    show(results, record.to_json(results, where, asked), arguments)
    return EXIT_INTERRUPTED if results.interrupted else EXIT_OK


if __name__ == "__main__":
    sys.exit(main())
