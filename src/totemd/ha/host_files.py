"""The local files that enforce the decisions of totemd-services, even if that process has died.

/etc/systemd/system/UNIT.d/zz-totemd-service.conf   the guard: lets the unit start only while NAME.owner exists
/etc/systemd/system/UNIT.d/zz-totemd-hold.NAME.conf blocks a unit that has lost its guard (`holds`)
/etc/systemd/system/totemd-services-shutdown.service.d/UNIT.totemd.conf
                                                    keeps up what the unit starts after, while the host shuts down
/etc/systemd/system/totemd-gate-JOB                 holds back a timer's job until its run is committed
/var/lib/totemd-services/supervisors/claims/UNIT    extends the guard or hold to payloads (`runner.supervisors`)
/run/totemd-services/NAME.owner                     exists while this node may start the service NAME
/run/totemd-services/NAME.env                       the environment of the service's units
/run/totemd-services/NAME.resources                 what may be active, and is killed at the deadline
/run/totemd-services/NAME.deadline                  when it is killed, and by how much it was late (`deadlines`)
/run/totemd-services/NAME.kill.frozen               the service has no deadline
/run/totemd-services/IP.address                     totemd-services added this address, and so may remove it
"""

import _thread
import os
import shlex
import signal
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from totemd.ha.mounts.table import mount_point
from totemd.host.guard_files import DROP_IN as DROP_IN
from totemd.host.guard_files import GUARDS
from totemd.host.guard_files import UNITS as UNITS
from totemd.host.paths import find_paths, find_visible_paths, path_exists

HOST_ID: Final = Path("/var/lib/totemd-services/host-id")
"""A random id of this host. /etc/machine-id would not do: hosts that were cloned from one image often share it."""
WARNINGS: Final = HOST_ID.with_name("warnings")
"""The warnings about the services' data that nobody has acknowledged yet."""
RUN: Final = Path("/run/totemd-services")
UNSENT_NOTES: Final = RUN / "unsent-notes"
"""The events that the cluster's history has yet to get."""
LEAVE_REASON: Final = RUN / "leave-reason"
"""Whoever stops the runner may say why here, in a clause that follows "because"."""
GOING: Final = RUN / "going"
"""Whoever stops the runner creates this first if the daemon is to stop too."""
POWEROFF: Final = RUN / "poweroff"
"""Precedes GOING if the host is to stay off."""
ENDING: Final = RUN / "ending"
"""Exists while the whole cluster shuts down, so that a stopped service may stay down for long."""
RESTART_SOCKET: Final = RUN / "restart.sock"
"""A connection announces a restart of the daemon. The runner closes it when its services can outlast that."""
SHUTDOWN_UNIT: Final = "totemd-services-shutdown.service"
GATE_PREFIX: Final = "totemd-gate-"
GATE_SIGNAL: Final = signal.SIGUSR1
HOLD_PREFIX: Final = "zz-totemd-hold."
CLAIMS: Final = Path("/var/lib/totemd-services/supervisors/claims")
LIBVIRT_HOOK: Final = Path("/etc/libvirt/hooks/qemu.d/totemd")
SUPERVISOR_DROP_IN: Final = "zz-totemd-supervisor.conf"
SUPERVISOR_LOCK: Final = _thread.allocate_lock()
"""For the claims, the hook and the supervisors' drop-ins, which the threads of all services share."""

_STOPS_WITH: Final = "StopPropagatedFrom="
_OUTLASTING: Final = "# At a shutdown, these units of the host stop after the runner: "
_HEADING: Final = "# The cluster decides where this unit runs: totemctl service status "


class ServiceFiles:
    """The paths of one service's files in /run."""

    def __init__(self, name: str) -> None:
        self.owner = RUN / f"{name}.owner"
        self.started = RUN / f"{name}.started"
        """Exists once the latest start has gone through all units."""
        self.environment = RUN / f"{name}.env"
        self.resources = RUN / f"{name}.resources"
        self.deadline = RUN / f"{name}.deadline"
        self.frozen = RUN / f"{name}.kill.frozen"
        self.held_up = RUN / f"{name}.held-up"
        """Tells the service's agents when a disk last held up its IO."""

    def remove(self) -> None:
        """Delete them all."""
        files = self.owner, self.started, self.environment, self.resources, self.deadline, self.frozen, self.held_up
        for file in files:
            file.unlink(missing_ok=True)


def active_services() -> list[str]:
    """Return the services that may be active on this host. Raises OSError, which `glob` would hide."""
    return [path.stem for path in RUN.iterdir() if path.suffix == ".resources"] if path_exists(RUN) else []


def update(path: Path, text: str, *, durably: bool = False, executable: bool = False, private: bool = False) -> bool:
    """Replace a file atomically unless it already contains `text`. Return whether it has changed."""
    with suppress(FileNotFoundError):
        if path.read_text(errors="replace") == text:
            return False
    path.parent.mkdir(exist_ok=True)
    new = path.with_name(f".{path.name}.new")
    if private:
        new.unlink(missing_ok=True)
        new.touch(0o600)
    new.write_text(text)
    if executable:
        new.chmod(0o755)
    if durably:
        sync(new)
    new.replace(path)
    if durably:
        sync(path.parent)
        sync(path.parent.parent)
    return True


def sync(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def guard_path(unit: str) -> Path:
    """Return the path of a unit's or template's drop-in."""
    return UNITS / f"{unit}.d" / DROP_IN


def supervisor_drop_in(unit: str) -> Path:
    """Return the path of our drop-in for a unit of docker, podman or libvirt."""
    return guard_path(unit).with_name(SUPERVISOR_DROP_IN)


def hold_path(name: str, unit: str = "*") -> Path:
    """Return the drop-in that blocks a former unit of service `name`, or a shell pattern for all of them."""
    return guard_path(unit).with_name(f"{HOLD_PREFIX}{name}.conf")


def start_by_hand(name: str, units: Sequence[str]) -> str:
    """Return the shell command that starts former units of service `name` on one host."""
    return f"rm -f {hold_path(name)}; systemctl start {shlex.join(units)}"


def holds_of(unit: str) -> list[Path]:
    return list(find_paths(guard_path(unit).parent, f"{HOLD_PREFIX}*.conf"))


def remove_holds(unit: str) -> None:
    for file in holds_of(unit):
        file.unlink(missing_ok=True)


def gate_of(job: str) -> str:
    """Return the name of the unit that holds back a timer's job. It is no instance of a template."""
    return GATE_PREFIX + job.replace("@", r"\x40") + ("" if job.endswith(".service") else ".service")


def _gate_text(name: str) -> str:
    return (
        f"[Unit]\nDescription=Commit of a run of a job of service {name}\nDefaultDependencies=no\n"
        f"ConditionPathExists={RUN}/{name}.owner\nStartLimitIntervalSec=0\n\n"
        "[Service]\nType=oneshot\nExecStart=sleep infinity\n"
        f"SuccessExitStatus={GATE_SIGNAL.name}\nKillSignal={GATE_SIGNAL.name}\nLogLevelMax=notice\n"
    )


def guard_text(
    name: str,
    unit: str,
    *,
    watched: bool,
    after: str = "",
    mounts: Sequence[str] = (),
    outlasting: Sequence[str] = (),
    has_gate: bool = False,
) -> str:
    """Return the drop-in that lets `unit` start only while this node owns service `name`.

    The runner, instead of systemd, restarts a unit that is `watched`. The unit runs only while it has its `mounts`.
    `outlasting` are the units of the host that a shutdown must stop later; `install_guard` arranges that.
    """
    text = f"{_HEADING}{name}\n[Unit]\nConditionPathExists={RUN}/{name}.owner\n"
    # At a host shutdown, systemd leaves the stop to the runner.
    text += f"Before={SHUTDOWN_UNIT}\n"
    if outlasting:
        text += f"{_OUTLASTING}{' '.join(outlasting)}\n"
    if has_gate:
        text += f"Requires={gate_of(unit)}\nAfter={gate_of(unit)}\n"
    if watched:
        text += "StartLimitIntervalSec=0\n"
    for mount in mounts:
        # BindsTo= would make a standby wait for the mount's device. PartOf= also passes on a restart.
        text += f"{_STOPS_WITH}{mount}\n" + ("" if "@." in unit else f"PartOf={mount}\n")
        text += f"After={mount}\nAssertPathIsMountPoint={mount_point(mount).replace('%', '%%')}\n"
    if unit.endswith(".service"):
        # After= keeps the order at a host shutdown. For unit types that start before basic.target it makes a cycle.
        text += f"After={after}\n\n[Service]\nEnvironmentFile=-{RUN}/{name}.env\n"
        # An automatic restart may skip the condition, so it must not follow the kill at a deadline.
        text += "Restart=no\nRestartForceExitStatus=\n" if watched else "RestartPreventExitStatus=SIGKILL\n"
    return text


def _stop_order_path(unit: str) -> Path:
    return UNITS / f"{SHUTDOWN_UNIT}.d" / f"{unit}.totemd.conf"


def install_guard(unit: str, text: str, outlasting: Sequence[str] = ()) -> None:
    """Install a drop-in from `guard_text`, and order SHUTDOWN_UNIT after the units in `outlasting`."""
    # At a shutdown the runner stops the unit with ignore-dependencies, which voids the unit's own After=.
    if outlasting:
        update(_stop_order_path(unit), f"[Unit]\nAfter={' '.join(outlasting)}\n", durably=True)
    else:
        remove_drop_in(_stop_order_path(unit))
    if f"Requires={gate_of(unit)}\n" in text:
        update(UNITS / gate_of(unit), _gate_text(guarded_service(text)), durably=True)
    # After a power cut, a lost guard would let an enabled unit start at boot.
    update(guard_path(unit), text, durably=True)
    remove_holds(unit)


def drop_ins(*, only_visible: bool = False) -> list[Path]:
    """Return the paths of the systemd drop-ins that totemd has installed for highly available services.

    A directory that this user may not read is an error, unless `only_visible` is set.
    """
    find = find_visible_paths if only_visible else find_paths
    return list(find(UNITS, GUARDS))


def read_guards(*, only_visible: bool = False) -> dict[str, str]:
    """Return the text of each installed drop-in, by unit."""
    return {path.parent.stem: path.read_text(errors="replace") for path in drop_ins(only_visible=only_visible)}


def guarded_service(text: str) -> str:
    """Return the name of the service that a drop-in was written for."""
    return text.partition("\n")[0].removeprefix(_HEADING)


def bound_mounts(text: str) -> list[str]:
    """Return the mounts that a drop-in binds its unit to."""
    return [line.removeprefix(_STOPS_WITH) for line in text.splitlines() if line.startswith(_STOPS_WITH)]


def remove_guard(unit: str) -> None:
    """Delete a unit's drop-in, and its claims unless it has a hold. systemd must reload afterwards."""
    with SUPERVISOR_LOCK:
        remove_drop_in(_stop_order_path(unit))
        remove_drop_in(guard_path(unit))
        with suppress(OSError):
            (UNITS / gate_of(unit)).unlink()
        if not holds_of(unit):
            (CLAIMS / unit).unlink(missing_ok=True)
        if path_exists(CLAIMS) and not any(path_exists(guard_path(one)) or holds_of(one) for one in os.listdir(CLAIMS)):
            for path in (LIBVIRT_HOOK, *find_paths(UNITS, f"*.d/{SUPERVISOR_DROP_IN}")):
                remove_drop_in(path)


def remove_drop_in(path: Path) -> None:
    path.unlink(missing_ok=True)
    with suppress(OSError):
        path.parent.rmdir()
