"""The interface that the lab's four back ends share."""

import json
from abc import ABC, abstractmethod
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from subprocess import CompletedProcess
from typing import Any, Self

from totemd_lab.places import Bridge, LabError, Place, run
from totemd_lab.waiting import wait_until

NAMES = ("hake", "ling", "tope", "pike", "rudd")
"""The node names that the manual uses."""

START_MAX_S = 120.0
"""Time allowed for a busy host to start the daemons, before they can join a ring."""


@dataclass(frozen=True)
class View:
    """A node's view of its cluster."""

    ring: str
    """ "<representative>.<sequence number>", both hexadecimal."""
    members: tuple[int, ...]
    quorate: bool

    @classmethod
    def of(cls, status: Any) -> Self | None:
        """Return the view in totemd's status, or None while there is no status or no settled ring."""
        if not status or status["ring"] is None or status["syncing"]:
            return None
        members = tuple(sorted(member["nodeid"] for member in status["members"]))
        return cls(f"{status['ring']['rep']:x}.{status['ring']['seq']:x}", members, status["quorate"])


class Node(ABC):
    """One member of a cluster. The methods do not wait for the other nodes to react."""

    nodeid: int
    name: str
    address: str
    place: Place
    """Where the node's commands run."""

    @abstractmethod
    def start(self) -> None:
        """Start the node, with the state that it had before."""

    @abstractmethod
    def stop(self) -> object:
        """Shut the node down cleanly."""

    @abstractmethod
    def kill(self) -> None:
        """Crash the node. Its network stays up, so the others can notice at once."""

    @abstractmethod
    def pause(self) -> None:
        """Freeze the node. Its clock and its network stack keep running."""

    @abstractmethod
    def resume(self) -> None:
        """Let a paused node continue."""

    @abstractmethod
    def running(self) -> bool:
        """Return whether the node has been started, and has not ended."""

    @abstractmethod
    def view(self) -> View | None:
        """Return the current view, or None while the daemon is starting, synchronizing or down."""

    @abstractmethod
    def log_text(self, whole: bool = False) -> str:
        """Return the log since the last start, or all of it with `whole`."""

    @abstractmethod
    def _totemctl(self, words: Sequence[str], text_in: str, timeout_s: float) -> CompletedProcess[str]: ...

    @property
    def started(self) -> bool:
        """Whether the daemon has logged anything since its last start."""
        return bool(self.log_text())

    def wait_logged(self, words: str, times: int | None = None, timeout_s: float = 20.0) -> None:
        """Wait for `words` in the log since the last start, exactly `times` times if given.

        A thread writes the log, so a line can lag behind the state that it reports.
        """
        wait_until(lambda: self.log_text().count(words) >= (times or 1), timeout_s)
        found = self.log_text().count(words)
        assert found == (times or found or 1), f"{words!r} was logged {found} times\n{self.log_tail()}"

    def ctl(
        self, *words: str, check: int | None = 0, text_in: str = "", timeout_s: float = 60.0
    ) -> CompletedProcess[str]:
        """Run totemctl on the node. Unless `check` is None, it must exit with that status. It must never crash."""
        done = self._totemctl(words, text_in, timeout_s)
        is_expected = check in (None, done.returncode) and "Traceback (most recent" not in done.stderr
        assert is_expected, f"{self.name}: {words}: {done.returncode}\n{done.stdout}{done.stderr}{self.log_tail()}"
        return done

    def json(self, *words: str, check: int | None = 0) -> Any:
        """Run totemctl with --json, and return the parsed output, or None if there is none."""
        return json.loads(self.ctl("--json", *words, check=check).stdout or "null")

    def log_tail(self, count: int = 25) -> str:
        """Return the last log lines, without those about dropped datagrams, which are many and rarely relevant."""
        lines = [line for line in self.log_text(whole=True).splitlines() if "datagram from" not in line]
        return "\n    ".join([f"--- {self.name}", *lines[-count:]])


class Cluster[N: Node](ABC):
    """Nodes on one network. As a context manager, it removes them at the end. `totemd_lab.faults` breaks it."""

    nodes: list[N]

    @abstractmethod
    def partition(self, *groups: Iterable[N]) -> None:
        """Let nodes reach only their own group; those not listed form one more. This replaces any earlier partition."""

    @abstractmethod
    def close(self) -> None:
        """Kill everything and remove the network. Idempotent."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def heal(self) -> None:
        """End the partition."""
        self.partition()

    def power_off(self, node: N) -> None:
        """Cut a node's power. Its cable goes first, so that dying processes cannot send a crash notice or TCP reset."""
        self.partition([node])
        node.kill()
        self.heal()

    def node(self, key: int | str) -> N:
        """Return the node with this id or name."""
        return {part: node for node in self.nodes for part in (node.nodeid, node.name)}[key]

    def running(self) -> list[N]:
        """Return the nodes that run."""
        return [node for node in self.nodes if node.running()]

    def start(self, nodes: Iterable[N] | None = None) -> object:
        """Start nodes (default: all), without waiting for a ring."""
        for node in self.nodes if nodes is None else nodes:
            node.start()
        return None

    def wait_formed(self, nodes: Sequence[N] | None = None, timeout_s: float = 20.0, *, quorate: bool = False) -> View:
        """Wait until these nodes (default: all running) all report one ring of exactly these nodes, and return it.

        The timeout begins once all their daemons have started. With `quorate`, the ring must have quorum.
        """
        chosen = list(self.running() if nodes is None else nodes)
        expected = tuple(sorted(node.nodeid for node in chosen))
        first, *others = chosen
        formed: View | None = None

        def settled() -> bool:
            # Keep this view: by the next query the ring may be re-forming.
            nonlocal formed
            view = first.view()
            is_expected = view is not None and view.members == expected and view.quorate >= quorate
            if is_expected and all(node.view() == view for node in others):
                formed = view
            return formed is not None or not all(node.running() for node in chosen)

        wait_until(lambda: all(node.started or not node.running() for node in chosen), START_MAX_S)
        wait_until(settled, timeout_s)
        if formed is None:
            raise LabError(f"no ring of {expected} within {timeout_s} s:\n{self.describe()}")
        return formed

    def describe(self, log_lines: int = 25) -> str:
        """Return each node's log tail and view, for a failure message."""
        return "\n".join(
            f"{node.log_tail(log_lines)}\n    {node.view() if node.running() else 'does not run'}"
            for node in self.nodes
        )


class WiredCluster[N: Node](Cluster[N]):
    """A cluster whose nodes have network stacks of their own, and a cable to one switch for each network."""

    bridges: list[Bridge]

    @abstractmethod
    def port(self, node: N) -> str:
        """Return the name of the node's port, which is the same on all switches."""

    @property
    def bridge(self) -> Bridge:
        """The switch of the first network."""
        return self.bridges[0]

    def plug(self, node: N, *, up: bool, link: int = 0) -> None:
        """Connect or disconnect one of the node's cables. The node keeps its address."""
        run(self.bridges[link].place, ["ip", "link", "set", self.port(node), "up" if up else "down"])
