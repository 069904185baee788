"""The local files through which systemd enforces the decisions of totemd-services, even if that process has died.

/etc/systemd/system/UNIT.d/zz-totemd-service.conf   lets the unit start only while NAME.owner exists
/run/totemd-services/NAME.owner                     exists while this node may start the service NAME
/run/totemd-services/NAME.env                       the environment of the service's units
/run/totemd-services/NAME.resources                 what was started, in case the definition has changed since
/run/totemd-services/NAME.kill                      kills the service; systemd runs it when totemd-services exits
/run/totemd-services/NAME.kill.frozen               maintenance mode: systemd skips that script
/run/totemd-services/IP.address                     totemd-services added this address, and so may remove it
"""

import shlex
from collections.abc import Collection, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

RUN: Final = Path("/run/totemd-services")
UNITS: Final = Path("/etc/systemd/system")
DROP_IN: Final = "zz-totemd-service.conf"
"""The file name of totemd's systemd drop-in. It sorts after override.conf, and so takes precedence over it."""

_KILL_ALL_BUT_STOP_COMMAND: Final = """\
kill_all_but_stop_command() {
    systemctl show --property=SubState,ControlPID,ControlGroup "$1" | sort | cut -d= -f2- | {
        read -r cgroup; read -r control; read -r state
        case $state:$cgroup in
        stop:/?* | stop-post:/?* | unmounting:/?*)
            # Each command of a unit has its own session.
            find "/sys/fs/cgroup$cgroup" "/sys/fs/cgroup/systemd$cgroup" -name cgroup.procs -exec cat {} + |
                xargs -r ps -o pid=,sid= | while read -r pid session; do
                [ "$session" = "$control" ] || kill -KILL "$pid"
            done ;;
        *) systemctl kill --signal=KILL "$1" ;;
        esac
    }
}"""


def update(path: Path, text: str) -> bool:
    """Replace a file atomically unless it already contains `text`. Return whether it has changed."""
    with suppress(FileNotFoundError):
        if path.read_text(errors="replace") == text:
            return False
    path.parent.mkdir(exist_ok=True)
    new = path.with_name(f".{path.name}.new")
    new.write_text(text)
    new.replace(path)
    return True


def install_drop_ins(name: str, units: Sequence[str]) -> bool:
    """Install systemd drop-ins that let `units` start only while this node owns service `name`.

    Returns whether systemd must reload.
    """
    changed = False
    for previous, unit in zip(("", *units), units, strict=False):
        text = f"{_heading(name)}[Unit]\nConditionPathExists={RUN}/{name}.owner\nStartLimitIntervalSec=0\n"
        if unit.endswith(".service"):
            # After= keeps the order at a host shutdown. For unit types that start before basic.target it makes a cycle.
            text += f"After={previous}\n\n[Service]\nEnvironmentFile=-{RUN}/{name}.env\n"
            text += "Restart=no\nRestartForceExitStatus=\n"
        changed |= update(UNITS / f"{unit}.d" / DROP_IN, text)
    return changed


def _heading(name: str) -> str:
    return f"# The cluster decides where this unit runs: totemctl service status {name}\n"


def drop_ins() -> list[Path]:
    """Return the paths of the systemd drop-ins that totemd has installed for highly available services."""
    return list(UNITS.glob(f"*.d/{DROP_IN}"))


def remove_drop_ins(keep_units: Collection[str] = (), keep_services: Collection[str] = ()) -> bool:
    """Remove totemd's systemd drop-ins, except those of `keep_units` and `keep_services`.

    Return whether `systemctl daemon-reload` is needed.
    """
    changed, headings = False, tuple(map(_heading, keep_services))
    for path in drop_ins():
        if path.parent.stem not in keep_units and not path.read_text(errors="replace").startswith(headings):
            path.unlink()
            changed = True
            with suppress(OSError):
                path.parent.rmdir()
    return changed


def kill_script(name: str, units: Sequence[str], need_stop_command: Collection[str], ips: Sequence[str]) -> str:
    """Return a shell script that immediately kills a service's systemd `units` and removes its IP addresses.

    `need_stop_command` lists the units that killing alone does not stop, such as mounts. If systemd is already stopping
    such a unit, its stop command is allowed to finish.
    """
    # The script is written in shell because Python would take too long to start.
    lines = [_KILL_ALL_BUT_STOP_COMMAND, "unset NOTIFY_SOCKET", "exec 2>/dev/null", f"rm -f {RUN}/{name}.owner"]
    lines += (f"[ ! -e {RUN}/{ip}.address ] || ip address flush to {ip} &" for ip in ips)
    lines += (f"kill_all_but_stop_command {shlex.quote(unit)} &" for unit in need_stop_command)
    if others := [unit for unit in units if unit not in need_stop_command]:
        lines.append(f"systemctl kill --signal=KILL {shlex.join(others)}")
    lines.append("wait")
    if listed := shlex.join(reversed(units)):
        # A unit that was starting may have launched its main process since the first signal.
        lines += f"systemctl stop --no-block {listed}", f"systemctl kill --signal=KILL --kill-who=main {listed}"
    return "\n".join([*lines, ""])
