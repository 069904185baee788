"""The state of totemd's own systemd units, from files alone: the sandboxed daemon cannot ask systemd."""

import os
import re
from contextlib import suppress
from pathlib import Path
from typing import Final

from totemd.host.paths import find_visible_paths, path_is_dir
from totemd.host.processes import cgroup_processes, is_frozen
from totemd.host.shortage.crashes import recent_crashes
from totemd.host.web.failure import published_failure

OTHER_UNITS: Final = tuple(f"totemd-{name}.service" for name in ("files", "files-mount", "services", "web", "alerts"))
DAEMON_UNITS: Final = ("totemd.service", "corosync.service")

_SETTINGS: Final = Path("/etc/systemd/system"), Path("/run/systemd/system")


def own_units() -> list[dict[str, object]]:
    """Return the state of the daemon's unit and of the others; none if the caller is not the daemon's unit."""
    if (own := _own_cgroup()) is None:
        return []
    wanted = {link.name for directory in _SETTINGS for link in find_visible_paths(directory, "*.wants/*.service")}
    return [
        {
            "name": name,
            "startup": _startup(name, name in wanted),
            "state": _state(str(own.with_name(name))),
            "crashes": recent_crashes(Path("/run", name.removesuffix(".service"))),
            "error": published_failure() if name == "totemd-web.service" else "",
        }
        for name in (own.name, *OTHER_UNITS)
    ]


def _own_cgroup() -> Path | None:
    with suppress(OSError):
        groups = Path("/proc/self/cgroup").read_text()
        for mount, hierarchy in (("", "0:"), ("/unified", "0:"), ("/systemd", r"\d+:name=systemd")):
            if found := re.search(rf"^{hierarchy}:(/.*)$", groups, re.MULTILINE):
                path = Path(f"/sys/fs/cgroup{mount}{found[1]}")
                if path.name in DAEMON_UNITS and path_is_dir(path):
                    return path
    return None


def _startup(name: str, is_wanted: bool) -> str:
    if any(os.path.realpath(directory / name) == os.devnull for directory in _SETTINGS):
        return "masked"
    return "enabled" if is_wanted else "disabled"


def _state(cgroup: str) -> str:
    if not cgroup_processes(cgroup):
        return "stopped"
    return "frozen" if is_frozen(cgroup) else "running"
