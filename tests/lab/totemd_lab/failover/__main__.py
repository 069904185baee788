"""Run generated services and events on booted hosts, and judge them from outside. Needs root.

Each round has the next seed and a new cluster, and ends at its first violation. Exits with 1 if any round fails.
A scheduled job logs its runs meanwhile, also with --disk, --latent and --host-tools. In two rounds of four,
hosts have their own disks and run out of memory, tasks or descriptors.
With --disk, each round instead has one of these servers on a shared disk, and a client that writes to it.
With --management, each round combines console, firewall, witness, services and changed nodes, sends operations through
the CLI and the API with lost replies and repeats, and restores a backup in another subnet.
With --host-tools, totemd comes from its package. docker, libvirt, apt, needrestart and timers act on the services,
and resource agents get a wrong parameter or lack a program. Even seeds have watchdogs, and odd seeds switched outlets.
Each host has containers or guests that belong to no service, and engines become slow. `--host-tools payloads` plays
short rounds with units that hide their engine, and one that uses none; two seeds have each of them once.
With --migration, a guest moves live, and each move meets a fault or a command in one of its phases. Such a round
goes on after a violation that has left the guest running.
With --day-two, an administrator changes that guest's definition, images, media, devices or QEMU, before or during a
move or a shutdown. Its memory must never meet another disk, its disk must have one writer, each dry run must be right,
and health must announce each boot. Each event gets a new guest, so a round goes on after a violation.
With --latent, hosts get one or two faults that may show only at the next failover. What status, health and a dry run
predict is compared with what a client gets after a power cut, a drain or a move, and all must be normal a minute after
the faults have ended. Definitions also change during slow starts and stops, and while a host is off.
With --edits, a file of services is edited and applied, often with a mistake. After status 0, the hosts must have all
its units and addresses ten seconds later. After status 1, nothing has changed, or the printed commands bring all back.
"""

import argparse
import os
import signal
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from math import inf
from pathlib import Path
from subprocess import TimeoutExpired

from totemd_lab.booted import Image
from totemd_lab.booted.hardware import REQUIREMENTS, can_limit
from totemd_lab.builds import snapshot
from totemd_lab.failover import jobs, pressure, rounds
from totemd_lab.failover.edits import rounds as edit_rounds
from totemd_lab.failover.edits.files import EDITS
from totemd_lab.failover.graphs import SHAPES
from totemd_lab.failover.host_tools import rounds as tool_rounds
from totemd_lab.failover.host_tools.disk import build_disk
from totemd_lab.failover.host_tools.judge import Tally
from totemd_lab.failover.host_tools.rounds import PAYLOADS
from totemd_lab.failover.host_tools.steps import STEPS as TOOL_STEPS
from totemd_lab.failover.host_tools.workloads import PAYLOAD_WORKLOADS, WORKLOADS, installers
from totemd_lab.failover.latent import judge as latent_judge
from totemd_lab.failover.latent import rounds as latent_rounds
from totemd_lab.failover.management import rounds as management_rounds
from totemd_lab.failover.management.steps import STEPS as MANAGEMENT_STEPS
from totemd_lab.failover.migration import day_two
from totemd_lab.failover.migration import rounds as migration_rounds
from totemd_lab.failover.steps import STEPS
from totemd_lab.failover.storage import rounds as disk_rounds
from totemd_lab.failover.storage.servers import SERVERS
from totemd_lab.failover.storage.steps import STEPS as DISK_STEPS
from totemd_lab.failover.storage.users import USERS
from totemd_lab.judges.services import Violation
from totemd_lab.places import LabError


def _parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m totemd_lab.failover", description=__doc__)
    parser.add_argument("--seconds", type=float, help="start rounds and events for this long (default: one round)")
    parser.add_argument("--seed", type=int, default=0, help="the first round's seed (default: %(default)s)")
    parser.add_argument("--release", default="", metavar="COMMIT", help="run this commit instead of the work tree")
    shortages = f"{{{','.join(pressure.SHORTAGES)}}}[-on-standby][+FAULT], with the faults {', '.join(pressure.FAULTS)}"
    parser.add_argument("--management", action="store_true", help="combine features, operations and a restore")
    modes = f"with --disk: {', '.join([*DISK_STEPS, *jobs.EVENTS])}; with --management: {', '.join(MANAGEMENT_STEPS)}"
    tools = f"let the hosts' own tools act on all workloads, or on some of: {', '.join(WORKLOADS)}"
    parser.add_argument("--host-tools", nargs="*", choices=[*WORKLOADS, PAYLOADS], metavar="NAME", help=tools)
    modes += f"; with --host-tools: {', '.join(TOOL_STEPS)}; with --latent: {', '.join(latent_rounds.EVENTS)}"
    events = [*STEPS, *jobs.EVENTS, f"{shortages}; {modes}"]
    for flag, names, shown in (
        ("--shape", [*SHAPES], [*SHAPES]),
        (
            "--event",
            [
                *STEPS,
                *jobs.EVENTS,
                *pressure.EVENTS,
                *DISK_STEPS,
                *MANAGEMENT_STEPS,
                *TOOL_STEPS,
                *latent_rounds.EVENTS,
            ],
            events,
        ),
        ("--disk", [*SERVERS], [*SERVERS]),
    ):
        parser.add_argument(flag, nargs="+", choices=names, default=(), metavar="NAME", help=f"use: {', '.join(shown)}")
    parser.add_argument("--repeat", type=int, default=1, metavar="N", help="play the events of --event N times")
    parser.add_argument(
        "--pressure", action=argparse.BooleanOptionalAction, help="draw shortages in all rounds, or in none"
    )
    parser.add_argument("--crowd", type=int, choices=range(97), metavar="N", help="add N slow-stopping services")
    users = f"with --disk, the other users of the mount in each event: any or none of {', '.join(USERS)}"
    parser.add_argument("--users", nargs="*", choices=USERS, metavar="NAME", help=users)
    parser.add_argument("--stop-seconds", type=float, metavar="S", help="with --disk, how long a planned stop takes")
    parser.add_argument("--migration", nargs="*", metavar="CASE", help=migration_rounds.HELP)
    parser.add_argument("--day-two", nargs="*", metavar="CASE", help=day_two.HELP)
    parser.add_argument("--latent", nargs="*", metavar="FAULT", help=latent_rounds.HELP)
    parser.add_argument("--edits", nargs="*", choices=EDITS, metavar="EDIT", help=edit_rounds.HELP)
    arguments = parser.parse_args()
    if os.geteuid() != 0:
        parser.error("needs root")
    if arguments.migration is not None:
        _check_migration(parser, arguments, "migration", migration_rounds.select)
        return arguments
    if arguments.day_two is not None:
        _check_migration(parser, arguments, "day_two", day_two.select)
        return arguments
    if arguments.edits is not None:
        if _given(parser, arguments) - {"edits", "seconds", "seed", "release", "repeat"}:
            parser.error("--edits takes only --seconds, --seed, --release and --repeat")
        return arguments
    if arguments.latent is not None:
        _check_latent(parser, arguments)
        return arguments
    plain = [*STEPS, *jobs.EVENTS, *pressure.EVENTS]
    suited = MANAGEMENT_STEPS if arguments.management else [*DISK_STEPS, *jobs.EVENTS] if arguments.disk else plain
    with_tools = arguments.host_tools is not None
    if with_tools:
        suited = TOOL_STEPS
    if unsuited := set(arguments.event) - set(suited):
        parser.error(f"not possible in this kind of round, see --help: {', '.join(sorted(unsuited))}")
    if arguments.management and (arguments.disk or arguments.shape or arguments.pressure or arguments.crowd):
        parser.error("--management excludes --disk, --shape, --pressure and --crowd")
    if with_tools:
        if arguments.management or arguments.disk or arguments.shape or arguments.pressure or arguments.crowd:
            parser.error("--host-tools excludes --management, --disk, --shape, --pressure and --crowd")
        if PAYLOADS in arguments.host_tools and len(arguments.host_tools) > 1:
            parser.error(f"--host-tools {PAYLOADS} excludes other workloads")
        if not tool_rounds.draw(arguments.seed, arguments.host_tools, arguments.event).events:
            parser.error("none of these events suits these workloads")
    if arguments.disk:
        if arguments.shape or arguments.pressure or arguments.crowd:
            parser.error("--disk excludes --shape, --pressure and --crowd")
    elif arguments.users is not None or arguments.stop_seconds is not None:
        parser.error("--users and --stop-seconds need --disk")
    elif not arguments.management and not with_tools and not can_limit():
        lack = f"shortages need {REQUIREMENTS}"
        if arguments.pressure or set(arguments.event) & set(pressure.EVENTS):
            parser.error(lack)
        print(f"Drawing no pressure faults: {lack}")
        arguments.pressure = False
    return arguments


def _given(parser: argparse.ArgumentParser, arguments: argparse.Namespace) -> set[str]:
    return {name for name, value in vars(arguments).items() if value != parser.get_default(name)}


def _check_latent(parser: argparse.ArgumentParser, arguments: argparse.Namespace) -> None:
    if _given(parser, arguments) - {"latent", "event", "seconds", "seed", "release", "repeat"}:
        parser.error("--latent takes only --event, --seconds, --seed, --release and --repeat")
    if unsuited := set(arguments.event) - set(latent_rounds.EVENTS):
        parser.error(f"not possible in this kind of round, see --help: {', '.join(sorted(unsuited))}")
    try:
        drawn = latent_rounds.draw(arguments.seed, arguments.latent, arguments.event)
    except ValueError as error:
        parser.error(str(error))
    if (drawn.needs_disks or not (arguments.latent or arguments.event)) and not can_limit():
        parser.error(f"faults of disks need {REQUIREMENTS}")


def _check_migration(
    parser: argparse.ArgumentParser, arguments: argparse.Namespace, option: str, select: Callable[[str], object]
) -> None:
    if _given(parser, arguments) - {option, "seconds", "seed", "release", "repeat"}:
        parser.error("--migration and --day-two take only --seconds, --seed, --release and --repeat")
    for pattern in getattr(arguments, option):
        if not select(pattern):
            parser.error(f"no such case, see --help: {pattern}")


def _play_migration(
    arguments: argparse.Namespace, image: Image, coverage: migration_rounds.Coverage, seed: int, deadline: float
) -> int:
    drawn = migration_rounds.draw(seed, arguments.migration * arguments.repeat)
    return migration_rounds.play(drawn, image, coverage, deadline)


def _play_day_two(arguments: argparse.Namespace, image: Image, tally: day_two.Tally, seed: int, deadline: float) -> int:
    return day_two.play(day_two.draw(seed, arguments.day_two * arguments.repeat), image, tally, deadline)


def _play_latent(
    arguments: argparse.Namespace, image: Image, tally: latent_judge.Tally, seed: int, deadline: float
) -> int:
    drawn = latent_rounds.draw(seed, arguments.latent, arguments.event * arguments.repeat)
    return latent_rounds.play(drawn, image, tally, deadline)


def _play_edits(
    arguments: argparse.Namespace, image: Image, tally: edit_rounds.Tally, seed: int, deadline: float
) -> int:
    return edit_rounds.play(seed, edit_rounds.draw(seed, arguments.edits * arguments.repeat), image, tally, deadline)


def _play_with_tools(arguments: argparse.Namespace, disk: Path, tally: Tally, seed: int, deadline: float) -> int:
    drawn = tool_rounds.draw(seed, arguments.host_tools, arguments.event * arguments.repeat)
    return tool_rounds.play(drawn, disk, tally, deadline)


def _play(arguments: argparse.Namespace, image: Image, figures: pressure.Figures, seed: int, deadline: float) -> int:
    events = arguments.event * arguments.repeat
    if arguments.management:
        return management_rounds.play(management_rounds.draw(seed, events), image, deadline)
    if arguments.disk:
        # Leave time for each server.
        deadline = min(deadline, time.monotonic() + (arguments.seconds or inf) / len(arguments.disk))
        with_disk = disk_rounds.draw(seed, arguments.disk, events, arguments.users, arguments.stop_seconds)
        return disk_rounds.play(with_disk, image, deadline)
    starved = seed % 4 >= 2 if arguments.pressure is None else arguments.pressure
    drawn = rounds.draw(seed, arguments.shape, events, arguments.crowd, starved=starved)
    return rounds.play(drawn, image, deadline, figures=figures)


def main() -> int:
    arguments = _parse()
    # Remove the hosts and their loop devices also when timeout(1) ends the run.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    passed = []
    failed = []
    with ExitStack() as stack:
        if arguments.migration is not None:
            figures = migration_rounds.Coverage()
            play = partial(_play_migration, arguments, snapshot(stack, arguments.release), figures)
        elif arguments.day_two is not None:
            figures = day_two.Tally()
            play = partial(_play_day_two, arguments, snapshot(stack, arguments.release), figures)
        elif arguments.edits is not None:
            figures = edit_rounds.Tally()
            play = partial(_play_edits, arguments, snapshot(stack, arguments.release), figures)
        elif arguments.latent is not None:
            figures = latent_judge.Tally()
            play = partial(_play_latent, arguments, snapshot(stack, arguments.release), figures)
        elif arguments.host_tools is None:
            figures = pressure.Figures()
            play = partial(_play, arguments, snapshot(stack, arguments.release), figures)
        else:
            figures = Tally()
            names = PAYLOAD_WORKLOADS if PAYLOADS in arguments.host_tools else arguments.host_tools or [*WORKLOADS]
            disk = build_disk(stack, installers(names), arguments.release)
            play = partial(_play_with_tools, arguments, disk, figures)
        began = time.monotonic()
        deadline = began + (arguments.seconds or inf)
        for seed in range(arguments.seed, arguments.seed + (10_000 if arguments.seconds else 1)):
            try:
                passed.append(play(seed, deadline))
            except (Violation, LabError, TimeoutExpired, AssertionError) as error:
                print(f"FAILED: seed {seed}: {error}", flush=True)
                failed.append(seed)
            if time.monotonic() > deadline:
                break
    seconds = time.monotonic() - began
    if not (arguments.disk or arguments.management):
        print(figures)
    print(f"{len(passed)} rounds with {sum(passed)} events passed in {seconds:.0f} s; failed seeds: {failed}")
    return int(bool(failed))


if __name__ == "__main__":
    sys.exit(main())
