"""The systemd units on this host.

The daemon runs as totemd.service, or as corosync.service after `totemctl replace-corosync`. totemd-files.service
maintains the replica of the shared files, and totemd-services.service runs the highly available services.
"""

from contextlib import suppress
from pathlib import Path
from typing import Final
lazy import shlex
lazy import subprocess

from totemd.errors import MachineError
from totemd.host.paths import path_exists, path_is_dir, path_is_symlink
lazy from totemd.client.protocol import TOTEMD, socket_path
lazy from totemd.ha import holds
lazy from totemd.ha.host_files import DROP_IN, GOING, LEAVE_REASON, read_guards

OWN_UNIT: Final = "totemd.service"
FILES_UNIT: Final = "totemd-files.service"
RUNNER_UNIT: Final = "totemd-services.service"
SHUTDOWN_UNIT: Final = "totemd-services-shutdown.service"
RUNNER_TRIGGER: Final = "totemd-services.path"
REPLACING_UNIT: Final = "corosync.service"
# A regular file at this path overrides the corosync package's unit. Unlike a symbolic link, it survives `systemctl
# disable`.
REPLACING_FILE: Final = Path("/etc/systemd/system") / REPLACING_UNIT
"""The path of the systemd unit file that makes corosync.service run totemd."""

REQUIRING: Final = ("pacemaker.service", "dlm.service", "corosync-qdevice.service", "corosync-notifyd.service")
"""Units that require corosync.service."""
WATCHDOG_USERS: Final = ("pve-ha-crm.service", "pve-ha-lrm.service")
"""Proxmox's HA managers, in the order of their start. They outlive the daemon, and then reset the host."""

_STOPPED_ALONG: Final = "RequiredBy,RequisiteOf,BoundBy,ConsistsOf"
"""The properties that list the units to which systemd passes on a stop."""
_PACEMAKER_DROP_IN: Final = "50-pacemaker.conf"
_MARK: Final = b"# totemd in corosync's place"
_UNIT_DIRECTORIES: Final = (
    "/etc/systemd/system",
    "/run/systemd/system",
    "/usr/local/lib/systemd/system",
    "/usr/lib/systemd/system",
    "/lib/systemd/system",
)


def replaces_corosync(file: Path = REPLACING_FILE) -> bool:
    """Return whether `totemctl replace-corosync` has made corosync.service run totemd."""
    try:
        return not path_is_symlink(file) and file.read_bytes().startswith(_MARK)
    except OSError:
        return False


def advised_unit() -> str:
    """Return the daemon's unit as advice names it. Other nodes are assumed to use the same unit as this host."""
    return daemon_unit().removesuffix(".service")


def daemon_unit() -> str:
    """Return the name of the unit that runs, or would run, the daemon."""
    return REPLACING_UNIT if replaces_corosync() else OWN_UNIT


def left_without_corosync() -> list[str]:
    """Return the running or enabled units that depend on corosync.service, if totemd.service keeps it from starting.

    Raise MachineError if systemd does not answer.
    """
    # Such a file is totemd's replacement, an alias or a mask.
    if not has_unit() or path_exists(REPLACING_FILE) or not _is_in_use(OWN_UNIT):
        return []
    units = set(_properties(REPLACING_UNIT, f"{_STOPPED_ALONG},WantedBy"))
    # A target wants corosync.service only because that is still enabled.
    return sorted(unit for unit in units if not unit.endswith(".target") and _is_in_use(unit))


def dependents(*units: str) -> list[str]:
    """Return the other units that systemd stops with these, and that only an explicit start brings back.

    Raise MachineError if systemd does not answer.
    """
    found = list(units)
    # The list grows during the loop, which thereby reaches indirect dependents.
    for unit in found:
        found.extend(sorted(set(_properties(unit, _STOPPED_ALONG)) - set(found)))
    return [unit for unit in found if unit not in units and _is_started_by_hand(unit)]


def _is_started_by_hand(unit: str) -> bool:
    # A target would also start units that were stopped on purpose.
    if unit.endswith(".target"):
        return False
    # sbd starts only with the daemon, and a transient unit is gone after its stop.
    if "yes" in _properties(unit, "RefuseManualStart,Transient"):
        return False
    # The runner or pacemaker may have moved the unit to another node.
    drop_ins = {Path(file).name for file in _properties(unit, "DropInPaths")}
    return drop_ins.isdisjoint((DROP_IN, _PACEMAKER_DROP_IN))


def _is_in_use(unit: str) -> bool:
    states = _properties(unit, "ActiveState,UnitFileState")
    return not {"active", "activating", "reloading", "enabled", "enabled-runtime"}.isdisjoint(states)


def _properties(unit: str, names: str) -> list[str]:
    """Return the words in the values of a unit's properties."""
    done = systemctl("show", "--value", f"--property={names}", "--", unit)
    if done.returncode:
        raise MachineError(f"systemctl show failed: {done.stderr.strip()}")
    # systemctl quotes a name that has a backslash.
    return shlex.split(done.stdout)


def is_installed(unit: str) -> bool:
    """Return whether a unit file of this name exists in one of systemd's directories."""
    return any(path_exists(Path(directory) / unit) for directory in _UNIT_DIRECTORIES)


def is_masked(unit: str) -> bool:
    """Return whether the unit is masked by `systemctl mask`."""
    file = REPLACING_FILE.with_name(unit)
    return path_is_symlink(file) and file.readlink() == Path("/dev/null")


def has_unit() -> bool:
    """Return whether this host runs systemd and the daemon's unit is installed."""
    return has_systemd() and is_installed(daemon_unit())


def has_systemd() -> bool:
    """Return whether this host was booted with systemd, using the test of sd_booted(3)."""
    return path_is_dir(Path("/run/systemd/system"))


def is_enabled(unit: str) -> bool:
    """Return whether the unit is enabled."""
    return systemctl("--quiet", "is-enabled", unit).returncode == 0


def has_runner(socket: str | None) -> bool:
    """Return whether totemd-services, which runs highly available services, is active for the daemon at `socket`."""
    return _is_active_beside(socket, RUNNER_UNIT)


def expects_runner(socket: str | None) -> bool:
    """Return whether systemd starts totemd-services for the daemon at `socket` as soon as there is a service."""
    return _is_active_beside(socket, RUNNER_TRIGGER)


def _is_active_beside(socket: str | None, unit: str) -> bool:
    is_system_daemon = socket_path(socket) == TOTEMD.socket and has_systemd()
    return is_system_daemon and systemctl("--quiet", "is-active", unit).returncode == 0


def stop_runner(*, is_going: bool = False) -> bool:
    """Stop totemd-services, which first moves its highly available services to other nodes. Return True on success.

    `is_going` says that the daemon stops next. The runner then waits for the nodes that need its vote.
    """
    with suppress(OSError):
        LEAVE_REASON.write_text("the node is shutting down")
        if is_going:
            GOING.touch()
    return has_systemd() and systemctl("--no-ask-password", "stop", RUNNER_TRIGGER, RUNNER_UNIT).returncode == 0


def release_managed_units() -> list[str]:
    """Release the systemd units of highly available services, so that they can be started by hand again.

    This stops totemd-services and removes the drop-in files that control those units. Return a notice for each
    service whose units stay blocked. May raise OSError.
    """
    if stop_runner():
        systemctl("stop", SHUTDOWN_UNIT)
    guarded = read_guards()
    notices = holds.release(guarded)
    if guarded and has_systemd():
        systemctl("daemon-reload")
    return notices


def systemctl(*words: str) -> subprocess.CompletedProcess[str]:
    """Run systemctl(1) with the arguments `words`, and return its exit status and output."""
    return subprocess.run(
        ["systemctl", *words],
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        # Ctrl-C must interrupt only totemctl, which can then restart any units that it has stopped.
        start_new_session=True,
        check=False,
    )
