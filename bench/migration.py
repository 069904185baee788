"""Measure the pause of a guest in live moves, beside bare QEMU and save and resume (needs root; about 20 minutes).

The guest fills its memory, keeps changing it, writes to its disk, and echoes on one TCP connection. It ticks 100 times
a second. The pause lasts from its last tick on the source to its first on the target; a stall is any other gap in a
move. Bare QEMU migrates between the same booted hosts, with TLS, and with the disk open on both.
TOTEMD_LAB_PYTHON selects the build of totemd.
Exits with 1 if a move is not live, harms the guest or its connection, or if the pauses miss their targets.
"""

import os
import secrets
import signal
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from pathlib import Path
from statistics import median
from typing import NamedTuple

from bench_script import parser_for
from totemd.ha.runner.guests.qemu.transfer import LAST_PAGES_MS
from totemd_lab.booted import NAMES, Image
from totemd_lab.builds import snapshot
from totemd_lab.failover.migration.hosts import GuestHosts
from totemd_lab.failover.migration.monitor import Monitor
from totemd_lab.failover.migration.rounds import move_live, settle
from totemd_lab.judges.guests import check_reports
from totemd_lab.judges.services import Violation
from totemd_lab.judges.writes import longest_gap_s

MEDIAN_MAX_S = 0.5
WORST_MAX_S = 1.0
DIRTY_MIB_PER_S = 4
BARE_PORT = 4444
ABSENT_NETWORK = "203.0.113.0/24"
"""No host has an address there, so a move saves and resumes."""


class Timing(NamedTuple):
    pause_s: float
    stall_s: float
    echo_s: float
    """The client's longest wait, which TCP's retransmission timer rounds up."""
    total_s: float


def time_moves(hosts: GuestHosts, move: Callable[[GuestHosts, str], None], count: int) -> list[Timing]:
    """Move the guest from host to host."""
    timings = []
    for _ in range(count):
        target = NAMES[NAMES.index(hosts.wait_for_guest()) - 1]
        began = time.monotonic()
        move(hosts, target)
        if hosts.wait_for_guest() != target:
            raise Violation("wrong node", f"the guest is not on {target}")
        if not hosts.is_connected():
            raise Violation("broken connection", f"after a move to {target}")
        ended = time.monotonic()
        ticks = [sighting for sighting in hosts.sightings(began) if sighting.ticking]
        before = [tick.at for tick in ticks if target not in tick.ticking]
        after = [tick.at for tick in ticks if target in tick.ticking]
        stall_s = max(longest_gap_s(before, began, before[-1]), longest_gap_s(after, after[0], ended))
        echo_s = longest_gap_s(hosts.echoes(began), began, ended)
        timings.append(Timing(after[0] - before[-1], stall_s, echo_s, after[0] - began))
    check_reports(hosts.reports())
    return timings


def save_and_resume(hosts: GuestHosts, target: str) -> None:
    with closing(Monitor(hosts.node(hosts.wait_for_guest()).out / "qmp")) as source:
        hosts.shell(target, f"totemctl service move vm1 {target}", timeout_s=120)
        assert source.events()[0] == "STOP", "a save begins with a pause"


def start_bare(hosts: GuestHosts, name: str, *options: str) -> None:
    node = hosts.node(name)
    node.must("systemd-run", "--service-type=forking", *hosts.qemu_command.split(), "-daemonize", *options)


def move_bare(hosts: GuestHosts, target: str) -> None:
    (hosts.shared / "keys.psk").write_text(f"qemu:{secrets.token_hex(32)}\n")
    start_bare(hosts, target, "-incoming", "defer")
    with (
        closing(Monitor(hosts.node(hosts.wait_for_guest()).out / "qmp")) as sender,
        closing(Monitor(hosts.node(target).out / "qmp")) as receiver,
    ):
        capabilities = [{"capability": name, "state": True} for name in ("events", "return-path")]
        limits = {"max-bandwidth": 1 << 40, "downtime-limit": LAST_PAGES_MS}
        for qemu, role, command in ((receiver, "server", "migrate-incoming"), (sender, "client", "migrate")):
            qemu.ask("object-add", {"qom-type": "tls-creds-psk", "id": role, "endpoint": role, "dir": "/lab/shared"})
            qemu.ask("migrate-set-capabilities", {"capabilities": capabilities})
            qemu.ask("migrate-set-parameters", {"tls-creds": role, **limits})
            qemu.ask(command, {"uri": f"tcp:{hosts.node(target).address}:{BARE_PORT}"})
        hosts.wait("bare QEMU has migrated", lambda: "completed" in sender.events(), 120)
        # Freeing the memory must not delay the receiver.
        hosts.wait_for_guest()
        sender.ask("quit")


def print_row(memory_mib: int, method: str, timings: list[Timing]) -> None:
    pauses, stalls, echoes, totals = zip(*timings, strict=True)
    figures = f"{median(pauses):.2f} | {max(pauses):.2f} | {max(stalls):.2f} | {max(echoes):.2f} | {median(totals):.1f}"
    print(f"| {memory_mib} | {method} | {len(timings)} | {figures} |", flush=True)


def measure(image: Image, memory_mib: int, moves: int, comparisons: int, journals: Path | None) -> list[float]:
    """Print the rows of one size, and return the pauses of its live moves."""
    first = NAMES[0]
    with ExitStack() as stack:
        hosts = GuestHosts(stack, image, own_mount=False)
        if journals:
            stack.callback(hosts.save_journals, journals / str(memory_mib))
        hosts.add_guest(memory_mib, DIRTY_MIB_PER_S)
        settle(hosts)
        live = time_moves(hosts, move_live, moves)
        print_row(memory_mib, "`service move`", live)
        hosts.shell(first, f"totemctl service set vm1 --migration-network {ABSENT_NETWORK}")
        print_row(memory_mib, "save and resume", time_moves(hosts, save_and_resume, comparisons))
        hosts.check()
        hosts.shell(first, "totemctl service remove vm1")
        start_bare(hosts, first)
        hosts.wait_for_guest()
        hosts.connect()
        print_row(memory_mib, "bare QEMU", time_moves(hosts, move_bare, comparisons))
    return [timing.pause_s for timing in live]


def main() -> int:
    parser = parser_for(__doc__)
    parser.add_argument("--memory", type=int, nargs="+", default=[256, 2048], metavar="MIB", help="default: 256 2048")
    parser.add_argument("--moves", type=int, default=30, help="live moves per size (default: %(default)s)")
    parser.add_argument("--comparisons", type=int, default=3, help="moves of each other kind (default: %(default)s)")
    parser.add_argument("--journals", type=Path, metavar="DIRECTORY", help="save the hosts' journals there")
    arguments = parser.parse_args()
    if min(arguments.moves, arguments.comparisons) < 1:
        parser.error("--moves and --comparisons must be at least 1")
    if not all(16 <= mib <= 2048 for mib in arguments.memory):
        parser.error("--memory must be from 16 to 2048")
    if os.geteuid() != 0:
        parser.error("needs root")
    # Remove the hosts also when timeout(1) ends the run.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    print("| MiB | method | moves | median pause, s | worst, s | worst stall, s | worst echo, s | median move, s |")
    print("|---|---|---|---|---|---|---|---|")
    failures = []
    with ExitStack() as stack:
        image = snapshot(stack)
        for mib in arguments.memory:
            try:
                pauses = measure(image, mib, arguments.moves, arguments.comparisons, arguments.journals)
            except Violation as violation:
                failures.append(f"FAILED with {mib} MiB: {violation}")
                continue
            if median(pauses) > MEDIAN_MAX_S or max(pauses) > WORST_MAX_S:
                failures.append(f"MISSED the target with {mib} MiB: {' '.join(f'{pause:.2f}' for pause in pauses)}")
    for failure in failures:
        print(failure, file=sys.stderr)
    return int(bool(failures))


if __name__ == "__main__":
    sys.exit(main())
