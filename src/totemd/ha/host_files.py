"""The local files through which systemd enforces the service runner's decisions, even when the runner is gone.

/etc/systemd/system/UNIT.d/zz-totemd-service.conf   lets the unit start only while NAME.owner exists
/run/totemd-services/NAME.owner                     this node may start the service
/run/totemd-services/NAME.env                       the environment of its units
/run/totemd-services/NAME.kill                      a script that ends it, which systemd runs when the runner exits
/run/totemd-services/NAME.kill.frozen               maintenance mode: systemd skips that script
/run/totemd-services/IP.address                     the runner has added this address, so it may remove it
"""

import shlex
from collections.abc import Collection, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

RUN: Final = Path("/run/totemd-services")
UNITS: Final = Path("/etc/systemd/system")
DROP_IN: Final = "zz-totemd-service.conf"
"""This name sorts after an administrator's override.conf, so its settings take precedence."""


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
    """Put the units under the control of service `name`. Return whether systemd must reload."""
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
    """Return all installed drop-ins."""
    return list(UNITS.glob(f"*.d/{DROP_IN}"))


def remove_drop_ins(keep_units: Collection[str] = (), keep_services: Collection[str] = ()) -> bool:
    """Remove all drop-ins except those of the given units and services. Return whether systemd must reload."""
    changed, headings = False, tuple(map(_heading, keep_services))
    for path in drop_ins():
        if path.parent.stem not in keep_units and not path.read_text(errors="replace").startswith(headings):
            path.unlink()
            changed = True
            with suppress(OSError):
                path.parent.rmdir()
    return changed


def kill_script(name: str, units: Sequence[str], ips: Sequence[str]) -> str:
    """Return shell commands that end a service at once. Starting Python would take too long for that."""
    lines = ["unset NOTIFY_SOCKET", f"rm -f {RUN}/{name}.owner"]
    lines += (f"[ ! -e {RUN}/{ip}.address ] || ip address flush to {ip} &" for ip in ips)
    if units:
        commands = (
            "kill --signal=KILL",
            # This also stops mounts and runs the stop commands of oneshot units.
            "stop --no-block",
            # A unit that was starting may have launched its main process since the first signal.
            "kill --signal=KILL --kill-who=main",
        )
        lines += (f"systemctl {command} {shlex.join(reversed(units))} 2>/dev/null" for command in commands)
    return "\n".join([*lines, "wait\n"])
