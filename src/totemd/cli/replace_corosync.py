"""`totemctl replace-corosync`: make corosync.service run totemd, or switch it back to corosync."""

import signal
import subprocess
import time
from argparse import Namespace
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from importlib.resources import files
from pathlib import Path
from typing import Any, Final

from totemd.admin.service_units import (
    OWN_UNIT,
    REPLACING_FILE,
    REPLACING_UNIT,
    REQUIRING,
    WATCHDOG_USERS,
    dependents,
    has_systemd,
    is_enabled,
    is_installed,
    is_masked,
    replaces_corosync,
    systemctl,
)
from totemd.cli.corosync_stack import Resources, Votes, check_no_locks, resources, votes
from totemd.daemon.clients.qb_memory import check_semaphore_support
from totemd.daemon.managed.node_files import PUBLIC, write_file
from totemd.daemon.start_files import check_key
from totemd.errors import MachineError, OperatorError
from totemd.host.configuration import DEFAULT_FILE, read_configuration
from totemd.host.paths import path_exists, path_is_file, path_is_symlink
from totemd.presentation.terminal.command import CommandError, print_result, progress

_STOPPED_STATES: Final = ("inactive", "failed")


_USERS: Final = (*REQUIRING, *WATCHDOG_USERS)
"""The units that are stopped while the daemons are switched."""

REJOIN_TIMEOUT_S: Final = 180.0
"""How long to wait for this node, including pacemaker, to rejoin the cluster."""

POLL_S: Final = 0.5


def replace_corosync(arguments: Namespace) -> int:
    """Run `totemctl replace-corosync [--undo] [--now]`."""
    # Every upgrade runs this command on a node that has switched already, and must not fail there.
    if not arguments.undo and not replaces_corosync():
        _check_clients_can_connect()
    change = _restore_corosync if arguments.undo else _install_replacement
    if arguments.now:
        _replace_now(arguments, change)
    else:
        print_result(arguments, **change())
    return 0


def _check_clients_can_connect() -> None:
    """Raise CommandError if the daemon could not serve corosync's libraries on this host."""
    try:
        check_semaphore_support()
    except MachineError as error:
        raise CommandError(
            f"nothing was changed, because pacemaker and corosync's tools could not connect to totemd here: {error}. "
            "Keep corosync on this node"
        ) from None


def _replace_now(arguments: Namespace, change: Callable[[], dict[str, Any]]) -> None:
    """Switch a running node between corosync and totemd.

    Stop the cluster services, call `change` to swap the systemd units, and start the services again.
    """
    if arguments.undo != replaces_corosync():
        raise CommandError(
            f"there is nothing to undo: {REPLACING_UNIT} has not been switched to totemd"
            if arguments.undo
            else f"{REPLACING_UNIT} already runs totemd: there is nothing to do"
        )
    running = [unit for unit in (REPLACING_UNIT, OWN_UNIT, *_USERS) if _runs(unit)]
    before = votes() if running else None
    is_stuck = before is None and arguments.undo and bool(running)
    if before is None and not is_stuck:
        raise CommandError(
            "--now needs a running cluster node, but this node is not in a ring: "
            "run totemctl replace-corosync without --now, then start the services: "
            f"systemctl start {' '.join((REPLACING_UNIT, *filter(is_enabled, _USERS)))}"
        )
    _check_configuration(undo=arguments.undo)
    if not arguments.undo:
        _check_units()
    pacemaker = resources() if "pacemaker.service" in running and not is_stuck else None
    if not arguments.force and before is not None:
        if pacemaker is None and "pacemaker.service" in running:
            raise CommandError(
                "cannot get this node's resources from pacemaker (crm_mon): try again later, or use --force"
            )
        _check_safe_to_stop(before, pacemaker)
        _check_own_unit_unneeded()
    enabled = is_enabled(REPLACING_UNIT) or is_enabled(OWN_UNIT)
    users = (*_USERS, *dependents(REPLACING_UNIT, *_USERS))
    started = [REPLACING_UNIT, *(unit for unit in users if _runs(unit) or (is_stuck and is_enabled(unit)))]
    progress(arguments, f"stopping {', '.join(running)}")
    begun = time.monotonic()
    # Always start the node again, even after an error or after the terminal has gone away.
    with _ignore_termination():
        try:
            _systemctl("stop", *reversed(running))
            change()
            if enabled:
                _systemctl("enable", REPLACING_UNIT)
        finally:
            with suppress(OSError):
                progress(arguments, f"starting {', '.join(started)}")
            _start(started, undo=arguments.undo)
    _wait_for_rejoin(before, pacemaker, undo=arguments.undo)
    away_s = time.monotonic() - begun
    kind = "corosync" if arguments.undo else "totemd"
    text = (
        f"This node now runs the {kind} daemon, and rejoined the cluster after {away_s:.0f} s. Continue with the next "
        "node."
    )
    if pacemaker is not None and pacemaker.maintenance:
        text += (
            "\nAfter the last node, end pacemaker's maintenance mode: "
            "crm_attribute --name maintenance-mode --update false"
        )
    print_result(arguments, text, unit=REPLACING_UNIT, enabled=enabled, away_s=round(away_s, 1), changed=True)


@contextmanager
def _ignore_termination() -> Iterator[None]:
    """Ignore SIGHUP and SIGTERM for the duration of the block."""
    handlers = {number: signal.signal(number, signal.SIG_IGN) for number in (signal.SIGHUP, signal.SIGTERM)}
    try:
        yield
    finally:
        for number, handler in handlers.items():
            signal.signal(number, handler)


def _start(units: list[str], *, undo: bool) -> None:
    try:
        _systemctl("start", *units)
    except CommandError as error:
        back = f"totemctl replace-corosync {'' if undo else '--undo '}--now"
        raise CommandError(f"{error}. See journalctl -u corosync. To switch this node back, run: {back}") from None


def _check_configuration(*, undo: bool) -> None:
    """Raise CommandError if totemd (or corosync, if `undo` is set) would fail to start with the current corosync.conf.

    This is checked before any service is stopped.
    """
    if undo:
        asked = subprocess.run(
            ["corosync", "-t"], stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False
        )
        if asked.returncode:
            raise CommandError(
                f"cannot switch back to corosync: `corosync -t` rejects {DEFAULT_FILE}: "
                f"{(asked.stderr or asked.stdout).strip()}"
            )
        return
    try:
        check_key(read_configuration(DEFAULT_FILE, None))
    except (OperatorError, MachineError) as error:
        raise CommandError(
            f"nothing was changed, because totemd cannot start with this configuration: {error}"
        ) from None


def _check_safe_to_stop(before: Votes, pacemaker: Resources | None) -> None:
    """Raise CommandError if briefly stopping this node would affect quorum, DLM or pacemaker resources."""
    if before.quorate and not before.others_keep_quorum:
        raise CommandError(
            f"the other nodes would lose quorum without this node: {before.total} votes are present including "
            f"this node's, and quorum needs {before.quorum}. Bring all nodes back first, or use --force"
        )
    check_no_locks()
    if pacemaker is not None:
        pacemaker.check_resources_unaffected()


def _check_own_unit_unneeded() -> None:
    """Raise CommandError if a running unit would stop with totemd.service, which cannot start after the switch."""
    # If corosync.service is an alias of that unit, its dependents are listed for both.
    stranded = set(dependents(OWN_UNIT)) - set(dependents(REPLACING_UNIT))
    if units := sorted(filter(_runs, stranded)):
        raise CommandError(
            f"nothing was changed, because {OWN_UNIT} would be masked, and is needed by {', '.join(units)}. "
            "Change that dependency to Wants=, or use --force"
        )


def _wait_for_rejoin(before: Votes | None, pacemaker: Resources | None, *, undo: bool) -> None:
    """Wait until this node is back in the cluster after being switched between corosync and totemd.

    `before` and `pacemaker` are the quorum state and pacemaker's state from before the switch. The node is back when
    votes, quorum and online nodes have recovered to those levels. Raise CommandError on timeout.
    """
    if before is None:
        before = Votes(total=0, quorum=0, own=0, quorate=False, survives_alone=False)
    deadline = time.monotonic() + REJOIN_TIMEOUT_S
    while time.monotonic() < deadline:
        now = votes()
        if now is not None and (now.quorate or not before.quorate) and now.total >= before.total:
            seen = None if pacemaker is None else resources()
            if pacemaker is None or (seen is not None and seen.online >= pacemaker.online):
                return
        time.sleep(POLL_S)
    back = "totemctl replace-corosync --now" + ("" if undo else " --undo")
    raise CommandError(
        f"this node has not rejoined the cluster after {REJOIN_TIMEOUT_S:.0f} s: "
        "see journalctl -u corosync -u pacemaker. "
        "Do not switch another node until this one has rejoined. "
        f"To switch this node back, run: {back}"
    )


def _check_units() -> None:
    """Raise CommandError if totemd's unit is not installed, or a custom corosync.service would be overwritten."""
    if not is_installed(OWN_UNIT):
        raise CommandError(f"{OWN_UNIT} is not installed: run make install in totemd's source tree")
    if not replaces_corosync() and path_exists(REPLACING_FILE) and not path_is_symlink(REPLACING_FILE):
        raise CommandError(
            f"{REPLACING_FILE} is a custom unit that this command would overwrite: move it out of the way first"
        )


def _install_replacement() -> dict[str, Any]:
    _check_units()
    if not replaces_corosync():
        _check_stopped()
    # Rewrite the unit even if it exists, because an upgrade may have changed it. A running daemon is unaffected.
    unit = files("totemd.cli").joinpath(REPLACING_UNIT).read_bytes()
    changed = not path_is_file(REPLACING_FILE) or REPLACING_FILE.read_bytes() != unit
    write_file(REPLACING_FILE, unit, PUBLIC)
    if not is_masked(OWN_UNIT):
        changed = True
        enabled = is_enabled(OWN_UNIT)
        _systemctl("disable", OWN_UNIT)
        _systemctl("mask", OWN_UNIT)
        if enabled:
            _systemctl("enable", REPLACING_UNIT)
    _reload_units()
    enabled = is_enabled(REPLACING_UNIT)
    if _runs(REPLACING_UNIT):
        text = (
            f"totemd is already running as {REPLACING_UNIT} and was not restarted. If you have upgraded totemd, "
            "restart that unit: systemctl restart corosync"
        )
    else:
        next_step = f"systemctl {'start' if enabled else 'enable --now'} corosync"
        text = (
            f"{REPLACING_UNIT} will run totemd from its next start. Start it with pcs or crmsh as usual, or run: "
            f"{next_step}"
        )
        if not path_exists(Path(DEFAULT_FILE)):
            text += f"\nUntil {DEFAULT_FILE} exists, systemd skips the unit without an error."
    return {"text": text, "unit": REPLACING_UNIT, "enabled": enabled, "changed": changed}


def _restore_corosync() -> dict[str, Any]:
    if not replaces_corosync():
        raise CommandError(f"{REPLACING_UNIT} does not run totemd, so there is nothing to undo")
    _check_stopped()
    # Otherwise the next boot would start corosync's daemon, which the user has not asked for.
    _systemctl("disable", REPLACING_UNIT)
    _systemctl("unmask", OWN_UNIT)
    REPLACING_FILE.unlink()
    _reload_units()
    text = f"""\
{REPLACING_UNIT} is corosync's own unit again, and is disabled. To start a daemon now and at boot, run either
  systemctl enable --now totemd
or
  systemctl enable --now corosync"""
    return {"text": text, "unit": OWN_UNIT, "enabled": False, "changed": True}


def _check_stopped() -> None:
    """Raise CommandError if corosync.service or totemd.service is running."""
    # The unit files can be swapped only while both services are stopped.
    for unit in (REPLACING_UNIT, OWN_UNIT):
        if _runs(unit):
            raise CommandError(
                f"{unit} is running: first stop the cluster services on this node with "
                f"`pcs cluster stop`, `crm cluster stop` or `systemctl stop {unit}`"
            )


def _runs(unit: str) -> bool:
    return has_systemd() and _systemctl("show", "--value", "--property=ActiveState", unit) not in _STOPPED_STATES


def _reload_units() -> None:
    if has_systemd():
        _systemctl("daemon-reload")


def _systemctl(*words: str) -> str:
    """Run systemctl and return its output. Raise CommandError if it fails."""
    done = systemctl(*words)
    if done.returncode:
        raise CommandError(f"systemctl {' '.join(words)} failed: {done.stderr.strip()}")
    return done.stdout.strip()
