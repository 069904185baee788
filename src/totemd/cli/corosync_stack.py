"""Cluster state as reported by the corosync and pacemaker tools, which work with both corosync and totemd."""

import os
import re
import subprocess
from pathlib import Path
from typing import Final
from xml.etree import ElementTree

from totemd.diagnosis.names import counted
from totemd.host.paths import path_is_dir
from totemd.presentation.terminal.command import CommandError
from totemd.record import record

TOOL_TIMEOUT_S: Final = 30.0

LOCKSPACES: Final = Path("/sys/kernel/dlm")
"""The sysfs directory with one subdirectory per DLM lockspace."""


@record
class Votes:
    """The vote counts and quorum state of this node's partition, as reported by corosync's tools."""

    total: int
    quorum: int
    own: int
    quorate: bool
    survives_alone: bool
    """Whether two_node is set, so that either node keeps quorum on its own."""

    @property
    def others_keep_quorum(self) -> bool:
        """Whether the other nodes would keep quorum if this node were stopped."""
        others = self.total - self.own
        # A lone node has no peer to keep quorum, and with two_node it regains quorum only with its peer.
        return others > 0 and (self.survives_alone or others >= self.quorum)


@record
class Resources:
    """The state of the cluster as reported by pacemaker."""

    online: frozenset[str]
    """The names of the online nodes."""
    maintenance: bool
    """Whether maintenance mode is on, so that resources keep running when pacemaker stops."""
    here: int
    """The number of pacemaker resources running on this node."""

    def check_resources_unaffected(self) -> None:
        """Raise CommandError if stopping pacemaker on this node would stop resources."""
        if self.here and not self.maintenance:
            raise CommandError(
                f"cannot restart the daemon: pacemaker would stop {counted(self.here, 'resource')} running on "
                "this node. Enable maintenance mode first: crm_attribute --name maintenance-mode --update "
                "true (with pcs: pcs property set maintenance-mode=true)"
            )


def votes() -> Votes | None:
    """Return the votes from corosync-quorumtool, or None if no daemon answers.

    Raise CommandError if the tool is not installed.
    """
    text = _tool_output("corosync-quorumtool", "-s")
    numbers = {name: int(number) for name, number in re.findall(r"^(Total votes|Quorum): +(\d+)", text, re.MULTILINE)}
    own = re.search(r"^ *\w+ +(\d+) .*\(local\)", text, re.MULTILINE)
    flags = re.search(r"^Flags: +(.*)", text, re.MULTILINE)
    if len(numbers) < 2 or own is None or flags is None:
        return None
    words = flags[1].split()
    return Votes(numbers["Total votes"], numbers["Quorum"], int(own[1]), "Quorate" in words, "2Node" in words)


def resources() -> Resources | None:
    """Return pacemaker's state, or None if it does not answer. Raise CommandError if its tools are missing."""
    name = _tool_output("crm_node", "--name").strip()
    try:
        report = ElementTree.fromstring(_tool_output("crm_mon", "--one-shot", "--output-as=xml"))
    except ElementTree.ParseError:
        return None
    nodes = {node.get("name", ""): node for node in report.iterfind("./nodes/node")}
    options = report.find("./summary/cluster_options")
    if name not in nodes or options is None:
        return None
    return Resources(
        online=frozenset(name for name, node in nodes.items() if node.get("online") == "true"),
        maintenance=options.get("maintenance-mode") == "true",
        here=int(nodes[name].get("resources_running", "0")),
    )


def check_no_locks(directory: Path = LOCKSPACES) -> None:
    """Raise CommandError if this node has DLM lockspaces. They would not survive a restart of corosync or totemd."""
    held = sorted(path.name for path in directory.iterdir()) if path_is_dir(directory) else []
    if held:
        raise CommandError(
            f"cannot restart the daemon while this node has DLM lockspaces ({', '.join(held)}). First stop "
            "the services that use them (GFS2, OCFS2, shared LVM): run `pcs node standby` with "
            "maintenance mode off"
        )


def _tool_output(*command: str) -> str:
    try:
        done = subprocess.run(
            command,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=TOOL_TIMEOUT_S,
            check=False,
            env={**os.environ, "LC_ALL": "C"},
        )
    except FileNotFoundError:
        raise CommandError(f"{command[0]} is not installed; it is needed to check the cluster's state") from None
    except subprocess.TimeoutExpired:
        return ""
    return done.stdout
