"""The systemd units on this host.

The daemon runs as totemd.service, or as corosync.service after `totemctl replace-corosync`. totemd-files.service
maintains the replica of the shared files, and totemd-services.service runs the highly available services.
"""

from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    import subprocess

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
        return not file.is_symlink() and file.read_bytes().startswith(_MARK)
    except OSError:
        return False


def advised_unit() -> str:
    """Return the daemon's unit as advice names it. Other nodes are assumed to use the same unit as this host."""
    return daemon_unit().removesuffix(".service")


def daemon_unit() -> str:
    """Return the name of the unit that runs, or would run, the daemon."""
    return REPLACING_UNIT if replaces_corosync() else OWN_UNIT


def left_without_corosync(system: Path = REPLACING_FILE.parent) -> list[str]:
    """Return the enabled systemd units, such as pacemaker, that cannot start because they require corosync.service.

    This happens if totemd.service is enabled, because it conflicts with corosync.service.
    """
    # An enabled totemd.service keeps corosync.service from starting.
    started = system / "multi-user.target.wants"
    if not (started / OWN_UNIT).is_symlink() or (system / REPLACING_UNIT).exists():
        return []
    return [unit for unit in REQUIRING if (started / unit).is_symlink()]


def is_installed(unit: str) -> bool:
    """Return whether a unit file of this name exists in one of systemd's directories."""
    return any((Path(directory) / unit).exists() for directory in _UNIT_DIRECTORIES)


def is_masked(unit: str) -> bool:
    """Return whether the unit is masked by `systemctl mask`."""
    file = REPLACING_FILE.with_name(unit)
    return file.is_symlink() and file.readlink() == Path("/dev/null")


def has_unit() -> bool:
    """Return whether this host runs systemd and the daemon's unit is installed."""
    return has_systemd() and is_installed(daemon_unit())


def has_systemd() -> bool:
    """Return whether this host was booted with systemd, using the test of sd_booted(3)."""
    return Path("/run/systemd/system").is_dir()


def is_enabled(unit: str) -> bool:
    """Return whether the unit is enabled."""
    return systemctl("--quiet", "is-enabled", unit).returncode == 0


def has_runner(socket: str | None) -> bool:
    """Return whether totemd-services, which runs highly available services, is active for the daemon at `socket`."""
    from totemd.client.protocol import TOTEMD, socket_path

    is_system_daemon = socket_path(socket) == TOTEMD.socket and has_systemd()
    return is_system_daemon and systemctl("--quiet", "is-active", RUNNER_UNIT).returncode == 0


def stop_runner(*, is_going: bool = False) -> bool:
    """Stop totemd-services, which first moves its highly available services to other nodes. Return True on success.

    `is_going` says that the daemon stops next. The runner then waits for the nodes that need its vote.
    """
    from totemd.ha.host_files import GOING, LEAVE_REASON

    with suppress(OSError):
        LEAVE_REASON.write_text("the node is shutting down")
        if is_going:
            GOING.touch()
    return has_systemd() and systemctl("--no-ask-password", "stop", RUNNER_TRIGGER, RUNNER_UNIT).returncode == 0


def release_managed_units() -> list[str]:
    """Release the systemd units of highly available services, so that they can be started by hand again.

    This stops totemd-services and removes the drop-in files that control those units. Return a notice for each
    mount that stays blocked. May raise OSError.
    """
    from totemd.ha.host_files import read_guards
    from totemd.ha.mounts import holds

    if stop_runner():
        systemctl("stop", SHUTDOWN_UNIT)
    guarded = read_guards()
    notices = holds.release(guarded)
    if guarded and has_systemd():
        systemctl("daemon-reload")
    return notices


def systemctl(*words: str) -> "subprocess.CompletedProcess[str]":
    """Run systemctl(1) with the arguments `words`, and return its exit status and output."""
    # Imported here because `totemctl status` loads this module and must start quickly.
    import subprocess

    return subprocess.run(
        ["systemctl", *words],
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        # Ctrl-C must interrupt only totemctl, which can then restart any units that it has stopped.
        start_new_session=True,
        check=False,
    )
