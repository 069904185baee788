"""The command line of `make simulate`."""

import sys
from collections.abc import Sequence
from typing import Final

from simulator.command import EXIT_INTERRUPTED, simulate
from totemd.errors import TotemdError
from totemd.presentation.terminal.command_line import EXIT_ERROR, Help, Parser, number, print_error

DESCRIPTION: Final = """\
Simulate one cluster per seed: production code in virtual time, with packet loss, delays, crashes, partitions
and pauses. Every run is checked against the guarantees of the specification.
Needs no daemon, network or privileges."""

EPILOG: Final = """\
Runs are deterministic: they depend only on the seed, --nodes and --faults. After a violation, the fault schedule is
minimized, printed and saved; you can edit it and replay it with --schedule.

FAULTS names one or more fault sets, separated by commas. Incompatible sets are refused.

Fault sets for short runs (seconds), mostly with short timeouts:
  none, loss, partitions, crashes, pauses, interfaces
                       no faults, or only the named kind of fault
  all                  the basic faults: the five kinds above together
  wills, wills-sealed  basic faults; a killed daemon's host sends a crash notice
                       (its "last will"); "-sealed" adds encryption
  links                single knet links fail
  knet, knet-keys      basic faults and failing knet links; knet-keys also
                       changes keys
  sealed               basic faults, with an attacker on an encrypted ring
  managed              basic faults, while the configuration changes
  cluster              basic faults, an attacker and configuration changes
  nodelists, nodelists-sealed
                       basic faults, while the nodelists differ
  device, files, history, programs
                       basic faults, with a quorum device, shared files,
                       event history or busy clients, respectively
  lies                 basic faults; failure detectors accuse healthy nodes
  locks                a lock's holder and other nodes fail (cannot be combined)
  stepout              a lock's holder pauses and steps out (cannot be combined)
  cuts                 links stay cut (a long run if combined)
  machines             hosts lose power or stall (a long run if combined)

Fault sets for long runs (minutes), with production timeouts:
  witness              two nodes and a witness, with faults of all three
  services             highly available services; nodes, runners and units fail
  migration            guests move live amid faults (cannot be combined)
  disturbed            healthy nodes stall or are cut off briefly
                       (cannot be combined)
  sick                 one node is lossy, slow, flapping or half reachable,
                       then healed
  lossy, delayed, flapping
                       packet loss, delay and jitter, or a flapping link at
                       single nodes
  blackhole, stolen, firewall
                       an MTU black hole, an IP address conflict, or a firewall
                       that rejects packets, respectively
  restarts, announced  restarts or announced pauses, while nodes move from one
                       partition to another
  overlap              rejecting firewalls, restarts and announced pauses
  timeouts             timeouts are raised and lowered around partitions; if
                       combined, it is added to the runs of the other sets
  paths                multicast stops, or single unicast paths fail; if
                       combined, it is added to the runs of the other sets
  scarce               slow ports, CPU quotas and lost joins; if combined, it is
                       added to the runs of the other sets
  bulk                 bulk through slow ports; measures waste and waiting
  budgets              one disturbance under CPU quotas; measures the recovery
                       (these two combine only with the sets on-...)
  drbd                 two hosts with a model of DRBD; combines with no other
  admin                nodes join, leave and change; forced quorum, recovery,
                       rolled-back disks, clones; best combined with others
  everything           combines all, wills, cuts, machines, services, lossy,
                       delayed, flapping, blackhole, stolen, overlap
  on-udp, on-udpu, on-knet, on-encrypted, on-managed
                       fix the kind of ring, which otherwise the seed picks

Exit status: 0 no violation, 1 violation, 64 usage error, 130 interrupted.

examples:
  make simulate SIMULATE_ARGS="--seeds 1000 --nodes 2-9"
      simulate 1000 clusters of 2 to 9 nodes
  make simulate SIMULATE_ARGS="--seed 17 --nodes 2-9 --trace -"
      repeat the run with seed 17 and print its trace
  make simulate SIMULATE_ARGS="--schedule simulate-17.txt --trace trace.txt"
      replay a saved schedule and save its trace"""


def build_parser() -> Parser:
    """Return the parser of the simulator's options."""
    parser = Parser(prog="python -m simulator", description=DESCRIPTION, epilog=EPILOG, formatter_class=Help)
    parser.add_argument("--seeds", metavar="N", type=number(1, "count"), help="number of runs (default: 100)")
    parser.add_argument(
        "--seed",
        metavar="S",
        type=number(0, "seed"),
        help="random seed of the first simulation; without --seeds, only this one simulation runs",
    )
    parser.add_argument("--nodes", metavar="A-B", default="2-5", help="cluster sizes, up to 64 (default: 2-5)")
    parser.add_argument(
        "--faults",
        metavar="FAULTS",
        default="all",
        help="comma-separated kinds of faults to inject, as listed below (default: all)",
    )
    parser.add_argument("--schedule", metavar="FILE", help="replay a saved fault schedule")
    parser.add_argument(
        "--trace", metavar="FILE", help="log every simulated packet, timer and event to FILE (- for standard output)"
    )
    parser.add_argument("--jobs", metavar="J", type=number(1, "count"), help="processes (default: one per CPU)")
    parser.add_argument(
        "--keep-going",
        action="store_true",
        help="continue with the remaining simulations after one violates a guarantee",
    )
    parser.add_argument(
        "--no-shrink",
        action="store_true",
        help="after a failed simulation, do not search for a shorter fault schedule that also fails",
    )
    parser.add_argument(
        "--save",
        metavar="FILE",
        help="save the fault schedule of a failed simulation to FILE (default: ./simulate-SEED.txt). For a single "
        "simulation, this option saves the schedule even if the simulation passes",
    )
    parser.add_argument("--json", action="store_true", help="print the result as JSON")
    return parser


def main(argv: Sequence[str] | None = None) -> int:
    """Run the simulations, and return the exit status."""
    try:
        return simulate(build_parser().read_and_warn(argv))
    except TotemdError as error:
        status = int(getattr(error, "exit_status", EXIT_ERROR))
        print_error(str(error), status, as_json=False)
        return status
    except KeyboardInterrupt:
        return EXIT_INTERRUPTED


if __name__ == "__main__":
    sys.exit(main())
