"""Run scripts of commands on a cluster's nodes and produce transcripts that can be compared."""

import re
import shlex
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

from totemd_lab.beside import PATIENCE_S, Output, Watch, tool
from totemd_lab.namespaces import NamespaceCluster, NamespaceNode
from totemd_lab.places import LabError
from totemd_lab.waiting import wait_until


@dataclass(frozen=True)
class Run:
    """A script step that runs a command on a node and records its output."""

    command: str
    node: int = 1
    until: str = ""
    """Repeat the command until its output matches this pattern: earlier steps may reach other nodes late."""


@dataclass(frozen=True)
class Do:
    """A script step that acts on the cluster without adding to the transcript."""

    action: Callable[[NamespaceCluster], None]


Step = Run | Do
Script = Sequence[Step]


def runs(*commands: str, node: int = 1) -> Script:
    """Return a script that runs the commands on one node."""
    return [Run(command, node) for command in commands]


def transcript(lab: NamespaceCluster, script: Script) -> str:
    """Play the script. Returns the commands, what they printed and their statuses."""
    parts: list[str] = []
    for step in script:
        if isinstance(step, Do):
            step.action(lab)
        else:
            parts.append(f"n{step.node}$ {step.command}\n{_run(lab, step)}")
    return "\n".join(parts)


def _run(lab: NamespaceCluster, step: Run) -> Output:
    node = lab.node(step.node)
    output = tool(node, shlex.split(step.command))

    def seen() -> bool:
        nonlocal output
        if re.search(step.until, output.out + output.err, re.MULTILINE):
            return True
        output = tool(node, shlex.split(step.command))
        return False

    if step.until and not wait_until(seen, PATIENCE_S):
        raise LabError(f"{step.command} never shows {step.until!r}:\n{output}")
    return output


def edit(pattern: str, replacement: str) -> Do:
    """Change every node's corosync.conf."""

    def change(lab: NamespaceCluster) -> None:
        for node in lab.nodes:
            text = node.conf.read_text()
            changed = re.sub(pattern, replacement, text, count=1, flags=re.MULTILINE)
            assert changed != text, pattern
            node.conf.write_text(changed)

    return Do(change)


def restore() -> Do:
    """Restore every node's original corosync.conf."""

    def write(lab: NamespaceCluster) -> None:
        for node in lab.nodes:
            lab.configure(node, lab.settings)

    return Do(write)


RELOADED = re.compile(r"Config reload requested by node|the configuration was (?:not )?reloaded")


def reload(nodeid: int = 1) -> Script:
    """Reload the configuration on all nodes and wait for each, so that the reload cannot pick up a later edit."""
    before: dict[int, int] = {}

    def reloads(node: NamespaceNode) -> int:
        return len(RELOADED.findall(node.log_text()))

    def count(lab: NamespaceCluster) -> None:
        before.update({node.nodeid: reloads(node) for node in lab.nodes})

    def wait(lab: NamespaceCluster) -> None:
        if not wait_until(lambda: all(reloads(node) > before[node.nodeid] for node in lab.nodes), PATIENCE_S):
            raise LabError(f"not everywhere reloaded:\n{lab.describe()}")
        for node in lab.nodes:
            # corosync logs the reload before it reads the file, and answers no request until it is done.
            tool(node, ["corosync-cmapctl", "-g", "totem.version"])

    return [Do(count), Run("corosync-cfgtool -R", nodeid), Do(wait)]


def leave_and_return(
    lab: NamespaceCluster, nodeid: int, left: Callable[[], object], back: Callable[[], object]
) -> None:
    """Stop a node and restart it. The callbacks `left` and `back` wait until each change has been observed."""
    lab.node(nodeid).stop()
    lab.wait_formed()
    left()
    lab.start([lab.node(nodeid)])
    lab.wait_formed()
    back()


def watching(node: NamespaceNode, command: str, directory: Path) -> Watch:
    """Start a tool that prints events continuously."""
    return Watch(node, shlex.split(command), directory / "watch")
