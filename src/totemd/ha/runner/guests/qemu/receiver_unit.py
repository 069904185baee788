"""The transient unit in which a guest's receiver waits, outside the runner and outside the guest's service.

A process keeps its limits and environment when it changes units. So this unit gets those of the guest's unit.
"""

import re
import shlex
import subprocess
import time
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from totemd.admin.service_units import systemctl
from totemd.ha.host_files import SHUTDOWN_UNIT, update
from totemd.ha.runner import cgroups
from totemd.ha.runner.guests.qemu import runtime
from totemd.ha.runner.guests.qemu.diskless import Immovable, Unforeseen
from totemd.host.paths import path_exists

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

END_SCRIPT: Final = "end"
# systemd can kill a unit's processes either at each exit of its main process or never, so this script does it.
_END: Final = """\
case $SERVICE_RESULT in signal | core-dump) exit ;; esac
for signal in TERM 0 0 0 0 0 0 0 0 0 KILL KILL KILL KILL KILL KILL KILL KILL KILL KILL; do
    others=
    while read -r pid; do [ "$pid" = $$ ] || others="$others $pid"; done <{processes}
    [ -n "$others" ] || exit 0
    kill -s $signal $others 2>/dev/null
    sleep 0.2
done
"""
_RESTART_S: Final = 10.0
_POLL_S: Final = 0.05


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
        "TimeoutStopSec=10s",
        # QEMU may have the guest's only memory, so it outlasts a keeper that is killed.
        "Restart=on-abort",
        "StartLimitIntervalSec=0",
        "KillMode=process",
        "OOMPolicy=continue",
        "RuntimeDirectoryPreserve=restart",
        f"ExecStopPost=-/bin/sh {runtime.receiver_directory(guest) / END_SCRIPT}",
        # This shows its messages in the log of the guest's unit.
        f"LogExtraFields=OBJECT_SYSTEMD_UNIT={of_guest(guest)}",
    ]
    command = ["systemd-run", "--quiet", "--collect", f"--unit={name_of(guest)}"]
    command += (f"--property={setting}" for setting in settings)
    command += ["totemd-services", "qemu", "receive", guest]
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    if done.returncode:
        cause = " ".join(done.stderr.split()) or "see its journal on that node"
        raise Unforeseen(f"systemd does not start {name_of(guest)}: {cause}")


def stop(guest: str) -> None:
    """End the guest's receiver on this host, if there is one."""
    if path_exists(runtime.receiver_directory(guest)):
        systemctl("stop", "--job-mode=ignore-dependencies", name_of(guest))
        # A stop between two keepers runs no script.
        for cgroup in cgroups.find([name_of(guest)]):
            cgroups.kill(cgroup)


def write_end_script(guest: str) -> None:
    """Have the unit's processes end with it. Raises OSError."""
    script = _END.format(processes=shlex.quote(str(_process_list(name_of(guest)))))
    update(runtime.receiver_directory(guest) / END_SCRIPT, script)


def processes(guest: str) -> set[int]:
    return cgroups.processes(name_of(guest))


def take_back(guest: str, pids: Collection[int]) -> None:
    """Move processes into the receiver's unit, which may have no cgroup between two keepers. Raises OSError."""
    deadline = time.monotonic() + _RESTART_S
    while True:
        try:
            move(pids, name_of(guest), min(processes(guest), default=0))
        except OSError:
            if time.monotonic() > deadline:
                raise
            time.sleep(_POLL_S)
        else:
            return


def _process_list(unit: str) -> Path:
    directories = cgroups.find([unit])
    if len(directories) != 1:
        raise OSError(f"cannot find the cgroup of {unit}")
    return Path(*directories, "cgroup.procs")


def move(pids: Iterable[int], unit: str, member: int) -> None:
    """Move processes into the unit in which the process `member` runs. Raises OSError."""
    process_list = _process_list(unit)
    for pid in pids:
        try:
            process_list.write_text(str(pid))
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
