"""Sweep over the faults of one node on real daemons: are the healthy nodes unharmed, and does quorum never overlap?

    python bench/sick_node.py [PATTERN ...] [--seed S] [--jobs 4] [--json FILE]        # root
    python bench/sick_node.py --list
    python bench/sick_node.py 'loss/*' '*/knet/*' --rounds 2

Each case starts a new ring (udp, udpu, knet or managed; 3 or 5 nodes) in network namespaces. A client on every node
sends five agreed messages a second (16 bytes to 4 kB, so some fill whole packets) and records deliveries, memberships
and quorum events with the time. With --heavy, messages have up to 300 kB and 30 % are safe: they need several token
rotations. Cases are named KIND/RING/NODES/ROUND. The seed chooses the faulty node and the fault's values.

loss, delay, flapping, mtu, stolen
    With `silence: 1000`, one node suffers 10 to 100 % loss, a delay of 0.1 to 2 s each way, flapping with a period of
    0.3 to 10 s, an MTU black hole, or a stolen address, and is then healed. Required until the node is back: no healthy
    node loses quorum (quorum_losses) or installs a ring that lacks a healthy node (exclusions). From 15 s after the
    fault began until it heals, 95 % of the healthy nodes' messages reach all healthy nodes within 1 s (timely_share).
    The node is back by itself (back_s) within the duration of the fault plus 30 s.
silent-node, silent-switch
    With `token: 30000` and no `silence`, nothing passes for 20 s. Required: no membership change, no loss of quorum.
firewall, restart, restart-both, pause
    Two of three nodes try to form a quorum while the third still counts on one of their votes (totemd_sick/cases.py).
    Required: the two end up quorate and the third inquorate in a ring of its own (settled_s).

Required in every case: no daemon ends, and no node claims quorum while another does so in a later ring without it
(overlap_s). Times are taken by the clients, so an overloaded host can show an overlap of some milliseconds.

The exit status is 1 if a case misses a requirement or cannot be set up; its logs and recordings are kept.
"""

import argparse
import ctypes
import json
import multiprocessing
import os
import secrets
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from dataclasses import asdict, replace
from fnmatch import fnmatch
from pathlib import Path
from typing import Any

from bench_script import parser_for
from totemd.client.errors import TotemdClientError
from totemd_lab.fork_server import PR_SET_PDEATHSIG
from totemd_lab.places import LabError
from totemd_sick.cases import GRACE_S, Case, Limits, Result
from totemd_sick.plan import sweep


def bind_to_parent() -> None:
    """Make a worker, and with it its daemons, end with the main process, which alone handles Ctrl-C."""
    ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
    signal.signal(signal.SIGINT, signal.SIG_IGN)


def run_case(named: tuple[str, Case]) -> dict[str, Any]:
    """Play one case in a worker process; return its row of the report."""
    name, case = named
    directory, began, error = Path(tempfile.mkdtemp(prefix="totemd-sick-")), time.monotonic(), None
    try:
        result = case.run(directory, Limits())
    except (LabError, TotemdClientError, subprocess.TimeoutExpired) as failure:
        result, error = Result(missed=["setup"]), str(failure)
    if not result.missed:
        shutil.rmtree(directory)
    return {
        "name": name,
        "fault": describe(case),
        **asdict(result),
        "error": error,
        "seconds": round(time.monotonic() - began, 1),
        "kept": str(directory) if result.missed else None,
    }


def describe(case: Case) -> str:
    return f"node {case.victim}: {case.fault}"


def print_row(row: dict[str, Any], progress: str) -> None:
    verdict = f"MISSED {', '.join(row['missed'])}; see {row['kept']}" if row["missed"] else "ok"
    figures = " ".join(f"{name}={'never' if value is None else value}" for name, value in row["figures"].items())
    print(f"{progress} {row['name']} ({row['fault']}): {verdict}\n    {row['error'] or figures}", flush=True)


def parse_options() -> tuple[argparse.Namespace, dict[str, Case]]:
    """The options, and the cases that they select."""
    parser = parser_for(__doc__)
    parser.add_argument("patterns", nargs="*", metavar="PATTERN", help="a kind, or a glob for names (default: all)")
    parser.add_argument("--list", action="store_true", help="print the selected cases and exit")
    parser.add_argument("--seed", default=secrets.token_hex(4), help="default: a new one, which is printed")
    parser.add_argument("--rounds", type=int, default=1, help="2 or more cover both sizes of each ring (default: 1)")
    parser.add_argument("--fault-seconds", type=float, default=30.0, help="how long a node is sick (default: 30)")
    parser.add_argument("--heavy", action="store_true", help="send large and safe messages too")
    parser.add_argument("--jobs", type=int, default=4, help="cases that run at the same time (default: 4)")
    parser.add_argument("--json", type=Path, metavar="FILE", help="write the results to this file")
    options = parser.parse_args()
    if options.jobs < 1 or options.rounds < 1:
        parser.error("--jobs and --rounds must be at least 1")
    if options.fault_seconds < GRACE_S + 5:
        parser.error(f"--fault-seconds must be at least {GRACE_S + 5:g}: the first {GRACE_S:g} s are not measured")
    cases = sweep(options.seed, options.rounds, options.fault_seconds)
    cases = {name: replace(case, setup=replace(case.setup, heavy=options.heavy)) for name, case in cases.items()}
    selected: set[str] = set()
    for pattern in options.patterns or ["*"]:
        names = {name for name in cases if fnmatch(name, pattern) or name.startswith(f"{pattern}/")}
        if not names:
            parser.error(f"no case matches {pattern!r}: see --list")
        selected |= names
    if os.geteuid() != 0 and not options.list:
        parser.error("network namespaces need root")
    return options, {name: case for name, case in cases.items() if name in selected}


def main() -> int:
    options, cases = parse_options()
    print(f"seed {options.seed}, {len(cases)} cases", flush=True)
    if options.list:
        print(*(f"{name:28} {describe(case)}" for name, case in cases.items()), sep="\n")
        return 0
    rows, began = [], time.monotonic()
    # Processes, because the lab starts its children from the main thread only.
    with multiprocessing.get_context("fork").Pool(options.jobs, bind_to_parent) as pool:
        for row in pool.imap_unordered(run_case, cases.items()):
            rows.append(row)
            print_row(row, f"[{len(rows)}/{len(cases)}, {time.monotonic() - began:.0f} s]")
            if options.json:
                options.json.write_text(json.dumps({"seed": options.seed, "cases": rows}, indent=2) + "\n")
    missed = sum(bool(row["missed"]) for row in rows)
    print(f"{len(rows) - missed} of {len(rows)} cases meet the requirements (seed {options.seed})")
    return 1 if missed else 0


if __name__ == "__main__":
    sys.exit(main())
