"""Safety margin of watchdog fencing: pacemaker with diskless sbd on totemd and on corosync (root).

Each run has three nodes in network namespaces, a 5 s watchdog and a stonith-watchdog-timeout of 10 s. The node with the
resource fails. The margin is the resource's start on another node minus its stop, or the watchdog reset, on the old
one; a negative margin is an overlap. The watchdog is a plain file, and nothing here can reboot the host.

Faults: "cut" takes the node's network away, "slow-stop" does the same to a resource that needs a minute to stop, and
"crash" is kill -9 of the daemon. With "-dc" the node is also pacemaker's designated controller.

Exit status 1: totemd has an overlap, or a margin smaller than corosync's by more than the tolerance, or a run failed.
"""

import argparse
import json
import os
import shutil
import sys
import tempfile
import time
from concurrent.futures import ProcessPoolExecutor
from dataclasses import asdict, dataclass, replace
from pathlib import Path

from bench_script import parser_for
from totemd_lab.namespaces import NamespaceCluster
from totemd_lab.places import LabError
from totemd_lab.stack import pacemaker, sbd
from totemd_lab.stack.fencing import Failover, Fault, measure_failover, ring_settings

SLOW_STOP_S = 60
FAULTS = {
    "cut": Fault(),
    "cut-dc": Fault(on_dc=True),
    "slow-stop": Fault(stop_s=SLOW_STOP_S),
    "slow-stop-dc": Fault(on_dc=True, stop_s=SLOW_STOP_S),
    "crash": Fault(crash=True),
    "crash-dc": Fault(crash=True, on_dc=True),
}
TOKENS_MS = {"default": None, "long": 10000}
SILENCES_MS = {"corosync": None, "totemd": None, "totemd-silence": 1000}
"""The daemons, with the value of totem.silence."""

TOLERANCE_S = 3.5
"""sbd polls, and counts in whole seconds: the time of the reset differs by this much between equal runs."""

STAGGER_S = 2.0
"""Delay between the first parallel runs: only the start of a cluster needs much CPU."""


@dataclass(frozen=True)
class Case:
    """One cell of the matrix."""

    fault: str
    token: str
    daemon: str


Results = dict[Case, Failover | LabError]


def run_case(case: Case, delay_s: float) -> Failover | LabError:
    """Measure one case in a lab of its own, after a delay."""
    time.sleep(delay_s)
    kinds = "CCC" if case.daemon == "corosync" else "TTT"
    settings = ring_settings(TOKENS_MS[case.token], SILENCES_MS[case.daemon])
    try:
        with (
            tempfile.TemporaryDirectory(prefix="fencing-") as name,
            NamespaceCluster(Path(name), kinds, settings) as lab,
        ):
            return measure_failover(lab, FAULTS[case.fault])
    except LabError as error:
        return error


def run_cases(cases: list[Case], jobs: int) -> Results:
    """Measure the cases, `jobs` at a time, and report progress on standard error."""
    delays_s = [STAGGER_S * index if index < jobs else 0.0 for index in range(len(cases))]
    results: Results = {}
    # Processes, because a lab's children are bound to the thread that starts them.
    with ProcessPoolExecutor(jobs) as pool:
        for case, result in zip(cases, pool.map(run_case, cases, delays_s), strict=True):
            results[case] = result
            outcome = result if isinstance(result, LabError) else f"margin {result.margin_s:.1f} s"
            print(f"[{len(results)}/{len(cases)}] {case.fault} {case.token} {case.daemon}: {outcome}", file=sys.stderr)
    return results


def problem(case: Case, results: Results, tolerance_s: float) -> str | None:
    """Why the case fails the benchmark, or None. corosync is the reference: its own overlaps do not count."""
    result, reference = results[case], results.get(replace(case, daemon="corosync"))
    if isinstance(result, LabError):
        return f"run failed: {str(result).splitlines()[0]}"
    if case.daemon == "corosync":
        return None
    if result.margin_s < 0:
        return "overlap"
    if isinstance(reference, Failover) and result.margin_s < reference.margin_s - tolerance_s:
        return f"margin {reference.margin_s - result.margin_s:.1f} s smaller than corosync's"
    return None


def _times(result: Failover | LabError) -> dict[str, float | None]:
    return {} if isinstance(result, LabError) else {**asdict(result), "margin_s": result.margin_s}


def _print_table(results: Results, problems: dict[Case, str | None]) -> None:
    print(f"{'fault':14}{'token':9}{'daemon':15}{'stopped':>9}{'reset':>9}{'started':>9}{'margin':>9}  (seconds)")
    for case, result in results.items():
        cells = "".join(f"{'-':>9}" if value is None else f"{value:9.1f}" for value in _times(result).values())
        print(f"{case.fault:14}{case.token:9}{case.daemon:15}{cells}  {problems[case] or ''}".rstrip())


def _parser() -> argparse.ArgumentParser:
    parser = parser_for(__doc__)
    for option, choices, meaning in (
        ("--faults", FAULTS, "see above"),
        ("--tokens", TOKENS_MS, "long is 'token: 10000'"),
        ("--daemons", SILENCES_MS, "totemd-silence has 'silence: 1000'"),
    ):
        parser.add_argument(option, nargs="+", choices=choices, default=list(choices), help=f"{meaning} (default: all)")
    parser.add_argument("--jobs", type=int, default=5, help="runs at a time (default: %(default)s)")
    parser.add_argument(
        "--tolerance",
        type=float,
        default=TOLERANCE_S,
        metavar="SECONDS",
        help="how much smaller than corosync's a margin may be (default: %(default)s, sbd's polling jitter)",
    )
    parser.add_argument("--json", action="store_true", help="print the results as JSON")
    return parser


def main() -> int:
    """Run the selected cases and print the results. Returns the exit status."""
    parser = _parser()
    options = parser.parse_args()
    if options.jobs < 1:
        parser.error(f"invalid --jobs {options.jobs}: expected 1 or more")
    if os.geteuid() != 0 or not pacemaker.INSTALLED or shutil.which("corosync") is None:
        parser.error("needs root, and Debian's corosync, pacemaker and pacemaker-cli-utils")
    try:
        sbd.unpack()
    except LabError as error:
        parser.error(str(error))
    cases = [Case(f, t, d) for f in options.faults for t in options.tokens for d in options.daemons]
    results = run_cases(list(dict.fromkeys(cases)), options.jobs)
    problems = {case: problem(case, results, options.tolerance) for case in results}
    if options.json:
        rows = [{**asdict(case), **_times(result), "problem": problems[case]} for case, result in results.items()]
        print(json.dumps({"tolerance_s": options.tolerance, "cases": rows}, indent=2))
    else:
        _print_table(results, problems)
    return int(any(problems.values()))


if __name__ == "__main__":
    sys.exit(main())
