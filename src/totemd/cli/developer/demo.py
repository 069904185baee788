"""`totemctl demo` (and `make demo`): a narrated run of three real daemons on this host.

The demo needs no root, uses only loopback, and leaves no process or file behind even if it fails.
`totemd.testing` manages the daemons; this module has the scenario.
"""

import contextlib
import hashlib
import io
import json
import sys
import threading
import time
from collections.abc import Callable, Sequence
from typing import Any, Final

from totemd.cli import ctl
from totemd.cli.developer.demo_cluster import Cluster, DemoFailed
from totemd.cli.signals import Interrupted, Signals
from totemd.client import blocking
from totemd.client.blocking import BlockingClient
from totemd.client.errors import TotemdClientError
from totemd.client.records import Delivered, MembersChanged, Membership
from totemd.presentation.terminal.command_line import EXIT_ERROR, print_error
from totemd.testing import ClusterError, ClusterNode

MESSAGES_PER_CLIENT: Final = 300
GROUP: Final = b"demo"

TIME_LIMIT_S: Final = 300.0
"""The time limit for the whole demo. A step that would exceed it fails."""
STEP_LIMIT_S: Final = 90.0
"""Only ends a hang. On a busy host, the daemons can need 20 s just to load their code."""
POLL_S: Final = 0.05


class Narrator:
    """The printer of the demo's step-by-step commentary. It also collects the results for --json output."""

    def __init__(self, signals: Signals, *, as_json: bool) -> None:
        self.signals = signals
        self.as_json = as_json
        self.facts: dict[str, Any] = {}
        self._deadline_s = time.monotonic() + TIME_LIMIT_S

    def say(self, text: str = "") -> None:
        if not self.as_json:
            print(text, flush=True)

    def step(self, title: str) -> None:
        self.say(f"\n== {title}")

    def start(self, *nodes: ClusterNode) -> None:
        """Start daemons of the demo cluster."""
        # Defer Ctrl-C, or it could arrive after a process has started but before it is recorded for cleanup.
        with self.signals.held():
            for node in nodes:
                node.daemon.start()

    def limit_s(self) -> float:
        """Return the timeout for the demo's next step: the limit per step, or the demo's remaining time if less."""
        return max(0.0, min(STEP_LIMIT_S, self._deadline_s - time.monotonic()))

    def wait(self, what: str, done: Callable[[], bool]) -> float:
        """Wait for `done()`, showing progress, and return the seconds taken. Raise DemoFailed on timeout."""
        begin_s = time.monotonic()
        limit_s = self.limit_s()
        next_dot_s = 0.5
        self._write(f"   waiting for {what} ")
        while not done():
            waited_s = time.monotonic() - begin_s
            if waited_s > limit_s:
                self._write("\n")
                raise DemoFailed(f"gave up after {waited_s:.0f} s of waiting for {what}")
            if waited_s > next_dot_s:
                self._write(".")
                next_dot_s += 0.5
            time.sleep(POLL_S)
        took_s = time.monotonic() - begin_s
        self._write(f" {took_s:.1f} s\n")
        return took_s

    def _write(self, text: str) -> None:
        if not self.as_json:
            sys.stdout.write(text)
            sys.stdout.flush()


def run(*, as_json: bool) -> int:
    """Run `totemctl demo`, a narrated demonstration of three daemons on this host.

    Return 0 on success, 1 on failure, or 128 plus the signal number if interrupted.
    """
    begin_s = time.monotonic()
    try:
        with Signals() as signals, contextlib.ExitStack() as cleanup:
            with signals.held():
                cluster = cleanup.enter_context(Cluster())
            narrator = Narrator(signals, as_json=as_json)
            try:
                _run_steps(narrator, cluster)
            except (DemoFailed, TotemdClientError) as error:
                # A dying daemon closes its sockets, which is how we notice, shortly before the process exits.
                time.sleep(0.2)
                raise DemoFailed(f"{error}\n{cluster.log_tails()}") from None
            finally:
                signals.ignore()
    except ClusterError as error:
        print_error(f"the demo FAILED: {error}", EXIT_ERROR, as_json=as_json)
        return EXIT_ERROR
    except Interrupted as interrupt:
        text = f"the demo was interrupted by {interrupt}; everything is cleaned up"
        print_error(text, interrupt.status, as_json=as_json)
        return interrupt.status
    took_s = time.monotonic() - begin_s
    narrator.say(f"\nDone in {took_s:.0f} s. All daemons exited with status 0; no files are left.")
    if as_json:
        print(json.dumps({**narrator.facts, "took_s": round(took_s, 1)}))
    return 0


def _run_steps(narrator: Narrator, cluster: Cluster) -> None:
    narrator.say("totemd lets a group of hosts agree on who is in the group and on the order of their messages.")
    narrator.say(f"In this demo, the nodes are three daemons on this host: {cluster.describe()}.")
    narrator.say("They talk over UDP, on loopback.")
    _form_ring(narrator, cluster)
    _show_total_order(narrator, cluster)
    _crash(narrator, cluster)
    _lose_quorum(narrator, cluster)
    _heal(narrator, cluster)
    _stop(narrator, cluster)


def _form_ring(narrator: Narrator, cluster: Cluster) -> None:
    narrator.step("1. Three daemons start and form one ring")
    narrator.start(*cluster.nodes)
    took_s = narrator.wait("all three nodes to form one ring with quorum", cluster.is_settled)
    narrator.facts["formed_s"] = round(took_s, 2)
    _show_status(narrator, cluster.nodes[0], expected=0)


def _show_total_order(narrator: Narrator, cluster: Cluster) -> None:
    total = MESSAGES_PER_CLIENT * len(cluster.nodes)
    narrator.step(f"2. Three clients multicast {MESSAGES_PER_CLIENT} messages each, all at once")
    narrator.say("   Each node counts the messages that it receives, and hashes them in the order of delivery.")
    senders = SenderGroup(cluster.nodes, narrator.limit_s())
    narrator.wait(f"{total} deliveries on each node", senders.finished)
    for name, (count, digest) in senders.results.items():
        narrator.say(f"   {name:<8} {count} messages, sha256 {digest[:32]}...")
    if len(set(senders.results.values())) != 1:
        raise DemoFailed("the nodes do not agree on the order of messages")
    narrator.say("   All nodes received the same messages in the same order.")
    narrator.facts["order"] = {name: {"messages": n, "sha256": h} for name, (n, h) in senders.results.items()}


def _crash(narrator: Narrator, cluster: Cluster) -> None:
    first, second, victim = cluster.nodes
    narrator.step(f"3. {victim.name} is killed (kill -9 {victim.daemon.pid})")
    took_s = _kill(narrator, victim, [first, second])
    narrator.say(
        f"   {first.name} and {second.name} agree on a membership without {victim.name}, {took_s:.1f} s after the kill."
    )
    narrator.say("   Two of three votes are a majority: the cluster stays quorate.")
    narrator.facts["crash_noticed_s"] = round(took_s, 2)


def _lose_quorum(narrator: Narrator, cluster: Cluster) -> None:
    survivor, victim, _ = cluster.nodes
    narrator.step(f"4. {victim.name} is killed as well (kill -9 {victim.daemon.pid})")
    _kill(narrator, victim, [survivor])
    narrator.wait("the loss of quorum", cluster.is_settled)
    narrator.say("   One vote of three is not a majority: quorum is lost, and `totemctl status` says so.")
    _show_status(narrator, survivor, expected=2)
    narrator.facts["exit_status_without_quorum"] = 2


def _heal(narrator: Narrator, cluster: Cluster) -> None:
    _, second, third = cluster.nodes
    narrator.step(f"5. {second.name} and {third.name} start again")
    narrator.start(second, third)
    narrator.facts["healed_s"] = round(narrator.wait("a whole ring", cluster.is_settled), 2)
    _show_status(narrator, third, expected=0)


def _stop(narrator: Narrator, cluster: Cluster) -> None:
    narrator.step("6. All leave cleanly (SIGTERM)")
    for node in cluster.nodes:
        node.daemon.terminate()
    narrator.wait("the daemons to exit", lambda: not any(node.daemon.running for node in cluster.nodes))
    for node in cluster.nodes:
        if node.daemon.exit_status != 0:
            raise DemoFailed(f"{node.name} exited with status {node.daemon.exit_status}")


def _kill(narrator: Narrator, victim: ClusterNode, survivors: Sequence[ClusterNode]) -> float:
    """Kill the daemon `victim` with SIGKILL, and return the seconds that the others take to form a ring without it."""
    watchers = [MembershipWatcher(survivor, victim.nodeid, narrator.limit_s()) for survivor in survivors]
    begin_s = time.monotonic()
    victim.kill()
    narrator.wait("the others to notice", lambda: all(watcher.finished() for watcher in watchers))
    return max(watcher.seen_s for watcher in watchers) - begin_s


def _show_status(narrator: Narrator, node: ClusterNode, *, expected: int) -> None:
    """Run `totemctl status` and show its output. Raise DemoFailed unless the exit status is `expected`."""
    output = io.StringIO()
    with contextlib.redirect_stdout(output), contextlib.redirect_stderr(output):
        status = ctl.main(["--socket", str(node.socket), "status"])
    narrator.say(f"   $ totemctl status                  # on {node.name}")
    for line in output.getvalue().splitlines():
        narrator.say(f"   {line}".rstrip())
    narrator.say(f"   (exit status {status})")
    if status != expected:
        raise DemoFailed(f"`totemctl status` exited with {status}, expected {expected}")


class Worker:
    """The base class for the demo's client threads, each connected to one of the demo's daemons.

    `finished` raises DemoFailed if the thread has failed.
    """

    def __init__(self, node: ClusterNode, limit_s: float) -> None:
        self.node = node
        self._deadline_s = time.monotonic() + limit_s
        self._failure: Exception | None = None
        self._client = blocking.connect(node.socket, name="demo")
        self._thread = threading.Thread(target=self._run, daemon=True)

    def start(self) -> None:
        self._thread.start()

    def finished(self) -> bool:
        if self._thread.is_alive():
            return False
        if self._failure is not None:
            raise DemoFailed(f"a client of {self.node.name}: {self._failure}")
        return True

    def remaining_s(self) -> float:
        """Return the seconds left until this client thread's deadline. Raise DemoFailed if it has passed."""
        remaining_s = self._deadline_s - time.monotonic()
        if remaining_s <= 0:
            raise DemoFailed("a demo client timed out waiting for its daemon")
        return remaining_s

    def _run(self) -> None:
        try:
            with self._client as client:
                self.work(client)
        except Exception as error:
            self._failure = error

    def work(self, client: BlockingClient) -> None:
        raise NotImplementedError


class MembershipWatcher(Worker):
    """A demo client thread that records the time at which a given node disappears from the ring membership."""

    def __init__(self, node: ClusterNode, gone: int, limit_s: float) -> None:
        super().__init__(node, limit_s)
        self._gone = gone
        self._tracker = self._client.track()
        self.seen_s = 0.0
        self.start()

    def work(self, client: BlockingClient) -> None:
        while True:
            event = self._tracker.next_event(self.remaining_s())
            if isinstance(event, Membership) and event.kind == "regular" and self._gone not in event.members:
                self.seen_s = time.monotonic()
                return


class Sender(Worker):
    """A demo client thread that multicasts messages and hashes the messages that it receives.

    Equal hashes on all nodes show that the delivery order was the same.
    """

    def __init__(self, node: ClusterNode, nodes: int, limit_s: float) -> None:
        super().__init__(node, limit_s)
        self._nodes = nodes
        self.count = 0
        self.digest = hashlib.sha256()

    def work(self, client: BlockingClient) -> None:
        group = client.join(GROUP, timeout_s=self.remaining_s())
        members = 0
        while members < self._nodes:
            event = group.next_event(self.remaining_s())
            if isinstance(event, MembersChanged):
                members = len(event.members)
        for number in range(MESSAGES_PER_CLIENT):
            group.multicast(f"{self.node.name} says {number}".encode(), timeout_s=self.remaining_s())
        while self.count < MESSAGES_PER_CLIENT * self._nodes:
            event = group.next_event(self.remaining_s())
            if isinstance(event, Delivered):
                self.count += 1
                self.digest.update(b"%d %b\n" % (event.nodeid, event.data))


class SenderGroup:
    """A set of demo clients, one per node, that multicast at the same time and record the order of delivery."""

    def __init__(self, nodes: Sequence[ClusterNode], limit_s: float) -> None:
        self._senders = [Sender(node, len(nodes), limit_s) for node in nodes]
        for sender in self._senders:
            sender.start()

    def finished(self) -> bool:
        # Poll every worker, so that a failure is reported even while another worker is still running.
        finished = [sender.finished() for sender in self._senders]
        return all(finished)

    @property
    def results(self) -> dict[str, tuple[int, str]]:
        """For each node's name, the number of messages delivered there and a hash of them in delivery order."""
        return {sender.node.name: (sender.count, sender.digest.hexdigest()) for sender in self._senders}
