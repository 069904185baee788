"""The transient unit in which a guest's receiver waits, outside the runner and outside the guest's service.

A process keeps its limits and environment when it changes units. So this unit gets those of the guest's unit.
"""

import re
import subprocess
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from totemd.admin.service_units import systemctl
from totemd.ha.host_files import SHUTDOWN_UNIT
from totemd.ha.runner import cgroups
from totemd.ha.runner.guests.qemu import runtime
from totemd.ha.runner.guests.qemu.diskless import Immovable

_INHERITED: Final = re.compile(
    r"(Limit|CPU|NUMA|IO|BlockIO|Memory|Allowed|Startup|Tasks|OOM|ManagedOOM|Syslog|Log(Level|Rate)|Environment)\w*"
    r"|(Pass|Unset)Environment|Nice|UMask|Slice|WorkingDirectory|Device(Allow|Policy)|TimerSlackNSec|CoredumpFilter"
    r"|NoNewPrivileges|SupplementaryGroups"
)
_OF_THE_UNIT: Final = re.compile(
    r"(Timeout|Restart|Kill|RuntimeDirectory|Exec(Start|Stop|Reload|Condition)|SendSIG|StartLimit)\w*"
    r"|Type|PIDFile|SuccessExitStatus|IPAccounting"
)
"""Settings that leave QEMU's process as it is."""
_PLAIN_START: Final = re.compile(r"sh -c '.*; exec totemd-services qemu start %i'|totemd-services qemu start %i")
"""The second form is in an administrator's copy of the unit of release 0.4.0."""
_SLICE: Final = r"system-ha\x2dqemu.slice"
"""Where systemd puts the guests' units. Memory stays charged to the unit that has allocated it, and to its slice."""


def name_of(guest: str) -> str:
    return f"ha-qemu-receiver-{guest}.service"


def of_guest(guest: str) -> str:
    """Return the name of the guest's own unit."""
    return f"ha-qemu@{guest}.service"


def inherited(guest: str, unit_files: str) -> list[str]:
    """Return the settings that a receiver takes from the text of the unit and its drop-ins. Raises Immovable."""
    settings = []
    for key, value in _service_settings(unit_files):
        expanded = value.replace("%i", guest)
        is_plain_start = key != "ExecStart" or _PLAIN_START.fullmatch(value)
        if _INHERITED.fullmatch(key) and not re.search("%[A-Za-z%]", expanded):
            settings.append(f"{key}={expanded}")
        elif not (_OF_THE_UNIT.fullmatch(key) and is_plain_start):
            raise Immovable(f"{of_guest(guest)} sets {key}=, which a QEMU that starts outside that unit would lack")
    return settings


def _service_settings(unit_files: str) -> Iterator[tuple[str, str]]:
    section = ""
    uncommented = re.sub(r"(?m)^\s*[#;].*\n?", "", unit_files)
    for line in map(str.strip, uncommented.replace("\\\n", " ").splitlines()):
        key, equals, value = line.partition("=")
        if line.startswith("["):
            section = line
        elif section == "[Service]" and equals:
            yield key.strip(), value.strip()


def read_inherited(guest: str) -> list[str]:
    """Raises Immovable or OSError."""
    shown = systemctl("cat", of_guest(guest))
    if shown.returncode:
        raise OSError(shown.stderr.strip())
    return inherited(guest, shown.stdout)


def start(guest: str) -> None:
    """Return once the keeper takes orders. Raises Immovable or OSError."""
    settings = [
        f"Slice={_SLICE}",
        *read_inherited(guest),
        f"Description=Receiver for the memory of the QEMU guest {guest}",
        "Type=notify",
        f"RuntimeDirectory={runtime.receiver_directory(guest).relative_to('/run')}",
        "RuntimeDirectoryMode=0700",
        # At a host's shutdown, the runner may yet have to resume the guest.
        f"Before={SHUTDOWN_UNIT}",
        "TimeoutStartSec=30s",
        "TimeoutStopSec=2s",
        # This shows its messages in the log of the guest's unit.
        f"LogExtraFields=OBJECT_SYSTEMD_UNIT={of_guest(guest)}",
    ]
    command = ["systemd-run", "--quiet", "--collect", f"--unit={name_of(guest)}"]
    command += (f"--property={setting}" for setting in settings)
    command += ["totemd-services", "qemu", "receive", guest]
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    if done.returncode:
        raise Immovable(f"systemd does not start {name_of(guest)}: {' '.join(done.stderr.split())}")


def stop(guest: str) -> None:
    """End the guest's receiver on this host, if there is one."""
    if runtime.receiver_directory(guest).exists():
        systemctl("stop", "--job-mode=ignore-dependencies", name_of(guest))


def move(pids: Iterable[int], unit: str, member: int) -> None:
    """Move processes into the unit in which the process `member` runs. Raises OSError."""
    directories = cgroups.find([unit])
    if len(directories) != 1:
        raise OSError(f"cannot find the cgroup of {unit}")
    for pid in pids:
        try:
            Path(*directories, "cgroup.procs").write_text(str(pid))
        except ProcessLookupError:
            continue
        # Version 1 has further hierarchies, which a kill does not need.
        for line in _memberships(member) - _memberships(pid):
            _, controllers, path = line.split(":", 2)
            with suppress(OSError):
                Path(f"/sys/fs/cgroup/{controllers.removeprefix('name=')}{path}/cgroup.procs").write_text(str(pid))


def _memberships(pid: int) -> set[str]:
    with suppress(OSError):
        return set(Path(f"/proc/{pid}/cgroup").read_text().splitlines())
    return set()
