"""Debian's pacemaker on a lab node, with private directories."""

import contextlib
import os
import re
import shutil
import signal
from collections.abc import Mapping, Sequence
from pathlib import Path

from totemd_lab.namespaces import NamespaceNode
from totemd_lab.places import Namespace, Process, run

INSTALLED = all(shutil.which(program) for program in ("pacemakerd", "crm_mon", "attrd_updater"))

DIRECTORIES = """\
set -e
mount -t tmpfs lab /var/lib/pacemaker
mount -t tmpfs lab /var/log
own() {{ install -d -o hacluster -g haclient -m "$@"; }}
own 750 /var/lib/pacemaker/cib /var/lib/pacemaker/pengine /var/lib/pacemaker/blackbox /var/lib/pacemaker/cores
own 770 /var/log/pacemaker /run/crm
cibadmin --empty | sed 's,<crm_config/>,{options},' >/var/lib/pacemaker/cib/cib.xml
chown hacluster:haclient /var/lib/pacemaker/cib/cib.xml
chmod 600 /var/lib/pacemaker/cib/cib.xml
"""

CRM_CONFIG = '<crm_config><cluster_property_set id="options">{}</cluster_property_set></crm_config>'

OPTIONS = {"dc-deadtime": "2s"}
"""By default, pacemaker waits 20 s for a designated controller before it elects one."""

PROGRAMS = "/usr/lib/pacemaker/"
ENVIRONMENT = {"PCMK_logfile": "none", "PCMK_logfacility": "none", "PCMK_stderr": "1"}


class Pacemaker:
    """One node's pacemaker instance."""

    def __init__(
        self,
        node: NamespaceNode,
        *,
        options: Mapping[str, str] | None = None,
        environment: Mapping[str, str] | None = None,
        prefix: Sequence[str] = (),
    ) -> None:
        """Start `prefix` + pacemakerd, with further cluster `options` and `environment` variables."""
        self._node = node
        self.log = node.directory / "pacemaker.log"
        properties = {**OPTIONS, **(options or {})}
        pairs = "".join(f'<nvpair id="{name}" name="{name}" value="{value}"/>' for name, value in properties.items())
        run(node.place, ["sh", "-c", DIRECTORIES.format(options=CRM_CONFIG.format(pairs))])
        self._process = Process(node.place, [*prefix, "pacemakerd"], self.log, {**ENVIRONMENT, **(environment or {})})

    def command(self, *argv: str) -> str:
        """Run a pacemaker command on the node and return its output, ignoring the exit status."""
        result = run(self._node.place, argv, check=False)
        return result.stdout + result.stderr

    def online(self) -> list[str]:
        """Return the nodes that pacemaker reports as online, once it has elected a designated controller."""
        text = self.command("crm_mon", "-1")
        found = re.search(r"Online: \[ (.*) \]", text)
        return found[1].split() if found and "Current DC: n" in text else []

    def dc(self) -> str | None:
        """The name of the designated controller, or None during an election."""
        found = re.search(r"Current DC: (n\d+)", self.command("crm_mon", "-1"))
        return found[1] if found else None

    def has_quorum(self) -> bool:
        """Return whether pacemaker reports that its partition has quorum."""
        return "partition with quorum" in self.command("crm_mon", "-1")

    def stop(self) -> int:
        """Shut down pacemaker and its subdaemons, and return the exit status."""
        self._process.signal(signal.SIGTERM)
        return self._process.wait(30)

    def close(self) -> None:
        """Kill all remaining processes, since subdaemons outlive their parent. Idempotent."""
        self._process.close()
        for pid in _parts(self._node):
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)


def _parts(node: NamespaceNode) -> list[int]:
    """Return the pids of pacemaker's daemons in the node's mount namespace."""
    assert isinstance(node.place, Namespace)
    home = os.readlink(f"/proc/{node.place.pid}/ns/mnt")
    found = []
    for directory in Path("/proc").glob("[0-9]*"):
        try:
            if os.readlink(directory / "ns/mnt") == home and PROGRAMS in (directory / "cmdline").read_text():
                found.append(int(directory.name))
        except OSError:
            continue  # the process has exited
    return found
