"""The command-line entry point of `totemd-services`, the process that runs highly available services."""

import atexit
import gc
import os
import signal
import socket
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final

from totemd.admin.service_units import RUNNER_UNIT, release_managed_units, stop_runner, systemctl
from totemd.errors import OperatorError
from totemd.ha.core.model.templates import unescape
from totemd.ha.host_files import RESTART_SOCKET, RUN
from totemd.ha.runner import cgroups
from totemd.ha.runner.deadman import Deadman, replace_switch
from totemd.ha.runner.watchdog import DEVICE, Watchdog
from totemd.host.service_manager import notify_service_manager
from totemd.presentation.terminal.command_line import EXIT_ERROR, Help, Parser, WrongUsage, prepare_streams
lazy from totemd.ha.agents import ocf
lazy from totemd.ha.runner.guests import containers
lazy from totemd.ha.runner.guests.qemu import lifecycle
lazy from totemd.ha.runner.process import serve
lazy from totemd.ha.storage import lvm
lazy from totemd.ha.storage.drbd import commands
lazy from totemd.host.loop import run_trio
lazy from totemd.host.shortage.crashes import note_clean_stop, note_start

EXAMPLES: Final = """\
examples:
  # Show which of the cluster's services run on this node
  systemctl status totemd-services
  # On a host that is no longer in its cluster, let the units start again
  totemd-services cleanup

systemd starts totemd-services as soon as a service is defined. Manage services with `totemctl service`.

Exit status: 0 success, 1 error, 64 usage error"""

HOLD_TIMEOUT_S: Final = 10.0
"""Shorter than the stop timeout of the daemon's unit."""

_COMMANDS: Final = {
    "run": "run this node's services (for use by systemd only)",
    "stop": "move services to other nodes, and stop totemd-services until totemd starts again",
    "hold": "let services outlast a restart of totemd that is about to begin (for use by systemd only)",
    "kill": "kill the services of a dead totemd-services at their deadline (for use by systemd only)",
    "container": "start a container, or clean up after it (for use by systemd only)",
    "qemu": "start or stop a virtual machine (for use by systemd only)",
    "drbd": "keep this host's disk after a DRBD verify (the other actions are for use by systemd and DRBD only)",
    "lvm": "activate or deactivate a volume group (for use by systemd only)",
    "ocf": "run a resource agent (for use by systemd only)",
    "cleanup": "stop totemd-services and delete the guards, so that units can start here even if they run elsewhere",
}


def build_parser() -> Parser:
    """Return the parser of the command line."""
    description = "Run the cluster's highly available services on this node."
    parser = Parser(prog="totemd-services", description=description, epilog=EXAMPLES, formatter_class=Help)
    commands = parser.add_subparsers(dest="command", metavar="COMMAND", required=True)
    for name, text in _COMMANDS.items():
        commands.add_parser(name, help=text, description=f"{text.capitalize()}.", formatter_class=Help)
    commands.choices["run"].add_argument(
        "--watchdog-device",
        metavar="PATH",
        type=Path,
        default=DEVICE,
        help=f"the watchdog device, for services with watchdog fencing (default: {DEVICE})",
    )
    lvm, ocf = commands.choices["lvm"], commands.choices["ocf"]
    lvm.add_argument("action", choices=("start", "stop"), help="what to do")
    lvm.add_argument("name", metavar="GROUP", type=unescape, help="the volume group")
    ocf.add_argument("action", choices=("start", "stop", "ended"), help="what to do")
    ocf.add_argument("name", metavar="NAME", help="the resource that /agents/NAME.ocf defines")
    container = commands.choices["container"]
    container.add_argument("action", choices=("start", "clean"), help="what to do")
    container.add_argument("kind", choices=("nspawn", "podman"), help="the program that runs the container")
    container.add_argument("name", metavar="NAME", help="the container that /guests/NAME.KIND defines")
    qemu = commands.choices["qemu"]
    qemu.add_argument(
        "action", choices=("start", "stop", "leave", "migrate", "receive"), metavar="ACTION", help="one of %(choices)s"
    )
    qemu.add_argument("name", metavar="NAME", help="the guest that /guests/NAME.qemu defines")
    drbd = commands.choices["drbd"]
    drbd.add_argument(
        "action",
        choices=("start", "stop", "fence-peer", "unfence-peer", "local-io-error", "keep"),
        metavar="ACTION",
        help="one of %(choices)s; `keep`, on the owner, overwrites the blocks that differ on the other server",
    )
    drbd.add_argument("name", metavar="RESOURCE", nargs="?", help="the resource (default: $DRBD_RESOURCE)")
    return parser


def main() -> int:
    """Run `totemd-services` and return its exit status."""
    prepare_streams()
    try:
        arguments = build_parser().read_and_warn()
        if os.geteuid():
            raise OperatorError("this command needs root")
        if arguments.command == "run":
            _run(arguments.watchdog_device)
        elif arguments.command == "stop":
            _extend_stop_timeout()
            # systemd sets the variable for the daemon's stop command.
            stop_runner(is_going="SERVICE_RESULT" in os.environ)
        elif arguments.command == "hold":
            _announce_restart()
        elif arguments.command == "lvm":
            (lvm.start if arguments.action == "start" else lvm.stop)(arguments.name)
        elif arguments.command == "ocf":
            _run_agent(arguments.action, arguments.name)
        elif arguments.command == "container":
            (containers.start if arguments.action == "start" else containers.clean_up)(arguments.kind, arguments.name)
        elif arguments.command == "qemu":
            lifecycle.main(arguments.action, arguments.name)
        elif arguments.command == "drbd":
            return _drbd(arguments.action, arguments.name or os.environ.get("DRBD_RESOURCE", ""))
        elif arguments.command == "kill":
            _clean_up()
        else:
            for notice in release_managed_units():
                print(f"totemd-services: {notice}")
    except WrongUsage as error:
        print(f"{error.usage}totemd-services: {error}", file=sys.stderr)
        return error.exit_status
    except (OSError, OperatorError) as error:
        print(f"totemd-services: {error}", file=sys.stderr)
        return EXIT_ERROR
    return 0


def _run(device: Path) -> None:
    # The unit keeps the deadlines in force if the runner dies, and ensures that a host has only one runner.
    if systemctl("show", "--value", "--property=MainPID", RUNNER_UNIT).stdout.strip() != str(os.getpid()):
        raise OperatorError(f"this command works only under systemd's supervision; use: systemctl start {RUNNER_UNIT}")
    # A collection writes to every object, which would unshare the pages that the dead man's switch inherits.
    gc.collect()
    gc.freeze()
    deadman = Deadman()
    note_start(RUN)
    run_trio(serve, Watchdog(device), deadman)


def _clean_up() -> None:
    if "SERVICE_RESULT" not in os.environ:
        raise OperatorError("only systemd runs this command; to stop a service, use: totemctl service stop")
    replace_switch()
    # Only systemd knows of every clean stop: a runner that still waits for the daemon dies of the signal.
    if os.environ["SERVICE_RESULT"] == "success":
        note_clean_stop(RUN)


def _drbd(action: str, name: str) -> int:
    # DRBD sends no writes to the peer while it waits for this handler, whose result it ignores.
    if action == "unfence-peer" and os.fork():
        return 0
    return commands.main(action, unescape(name))


def _run_agent(action: str, instance: str) -> None:
    unit = f"ha-ocf@{instance}.service"
    if action == "ended":
        if os.environ.get("EXIT_CODE") not in ("killed", "dumped"):
            return
        # A start that has lost its parent must not outlast the stop.
        for cgroup in cgroups.find([unit]):
            cgroups.kill_each(cgroup)
    name = unescape(instance)
    if action == "start":
        ocf.run(name, lambda: cgroups.processes(unit) - {os.getpid()})
        return
    if action == "ended":
        ocf.wait_for_users(name)
    ocf.stop(name)


def _announce_restart() -> None:
    # The runner may not be running.
    with socket.socket(socket.AF_UNIX) as runner, suppress(FileNotFoundError, ConnectionError, TimeoutError):
        runner.settimeout(HOLD_TIMEOUT_S)
        runner.connect(str(RESTART_SOCKET))
        runner.recv(1)


def _extend_stop_timeout() -> None:
    """Keep extending systemd's stop timeout, so that totemd is not killed while services are still stopping.

    This runs as part of the ExecStop= command of the daemon's unit.
    """
    # A timer, because the host may have no thread to spare.
    signal.signal(signal.SIGALRM, lambda *_: notify_service_manager("EXTEND_TIMEOUT_USEC=15000000", wait_s=0))
    signal.setitimer(signal.ITIMER_REAL, 0.01, 1)
    atexit.register(signal.setitimer, signal.ITIMER_REAL, 0)


if __name__ == "__main__":
    sys.exit(main())
