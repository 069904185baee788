"""Test two nodes and a witness on booted hosts with the installed units (needs root; about ten minutes).

Each node runs a writer and a lock holder. Each of the three hosts is stopped, powered off and cut off in turn, and each
of the three links is cut. Finally a stale node boots alone. Exits with 1 if an acknowledged write is lost, both nodes
have quorum apart, a survivor loses its lock or quorum or cannot write for the failure timeout plus 1 s, or the witness
needs 40 MiB.
"""

import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from pathlib import Path

from bench_script import parser_for
from totemd_lab import faults
from totemd_lab.console import steps
from totemd_lab.network.relay import Impairment
from totemd_lab.witnessed.cases import CASES, boot_stale_node, run_case, violations
from totemd_lab.witnessed.hosts import NODES, PAGE, WITNESS, WitnessedPair

MEMORY_MIB_MAX = 40
STALE = "stale"


def measure(site: WitnessedPair, names: Sequence[str]) -> Iterator[str]:
    """Run the named cases, print a table row for each, and yield the failures."""
    peak_mib = site.witness_peak_mib()
    print("| fault | continued | write gap, s | on rejoining, s |\n|---|---|---|---|")
    for name in names:
        if name == STALE:
            boot_stale_node(site, "ling")
            site.node("hake").start()
            site.settle()
            print("| a stale node boots alone | refused | | |", flush=True)
            continue
        seen = run_case(site, CASES[name])
        peak_mib = max(peak_mib, site.witness_peak_mib())
        print(
            f"| {name} | {', '.join(seen.survivors)} | {seen.write_gap_s:.2f} | {seen.rejoin_gap_s:.2f} |", flush=True
        )
        if seen.write_gap_s > site.failure_timeout_s + 1:
            yield f"{name}: writes resumed too late"
        if not seen.kept_locks:
            yield f"{name}: a survivor lost its lock"
        if not seen.kept_quorum:
            yield f"{name}: a survivor lost quorum"
    yield from violations(site)
    writes = sum(len(site.observed(node, "write")) for node in NODES)
    print(f"\n{writes} acknowledged writes; the witness's peak resident memory was {peak_mib:.1f} MiB")
    if peak_mib >= MEMORY_MIB_MAX:
        yield "the witness needs too much memory"


def main() -> int:
    parser = parser_for(__doc__)
    parser.add_argument("--case", nargs="+", choices=[*CASES, STALE], metavar="NAME", help="only these: %(choices)s")
    parser.add_argument("--failure-timeout", type=float, default=1.0, metavar="SECONDS", help="default: %(default)s")
    parser.add_argument(
        "--round-trip",
        type=float,
        default=0.0,
        metavar="MS",
        help="add this latency to the witness's link; skips the faults of the witness and its links",
    )
    parser.add_argument("--journals", type=Path, metavar="DIRECTORY", help="save the hosts' latest journals there")
    arguments = parser.parse_args()
    names = [name for name in arguments.case or [*CASES, STALE] if not (arguments.round_trip and WITNESS in name)]
    with ExitStack() as stack:
        site = WitnessedPair(stack, arguments.failure_timeout)
        if arguments.journals:
            stack.callback(site.save_journals, arguments.journals)
        if arguments.round_trip:
            delay = Impairment(delay_s=arguments.round_trip / 2000)
            stack.enter_context(faults.impaired(site, site.node(WITNESS), delay))
        site.type(steps(PAGE, "Add a witness"))
        site.start_load()
        failed = False
        for failure in measure(site, names):
            print(f"FAILED: {failure}", file=sys.stderr)
            failed = True
    return int(failed)


if __name__ == "__main__":
    sys.exit(main())
