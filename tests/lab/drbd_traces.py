"""Checks the simulator's model of DRBD against the kernel logs of two real hosts.

The check searches for one run of the model that gives both logs: the same states, freezes, new generations and handler
calls, in the same order on each host. It may choose what the environment chooses: commands, power cuts, and when
packets arrive or a connection breaks. The handlers' exit statuses come from the logs.
Logs show no writes, so these are not checked.
"""

import copy
import re
from collections.abc import Callable, Iterator, Mapping

from simulator.drbd.kernel import Disk, Kernel, Link, State, pair

Event = State | str
SEARCH_MAX = 200_000

_CHANGE = re.compile(r"\b(role|peer|conn|disk|pdsk|susp)\( (\w+) -> (\w+) \)")
_HELPER = re.compile(
    r"helper command: \S+ (fence-peer|unfence-peer|after-resync-target|split-brain) \S+(?: exit code (\d+))?"
)
_LINKS = {
    **Link.__members__,
    **dict.fromkeys(
        ("Unconnected", "Timeout", "BrokenPipe", "NetworkFailure", "ProtocolError", "TearDown"), Link.WFConnection
    ),
    "Disconnecting": Link.StandAlone,
    "WFSyncUUID": Link.WFBitMapT,
}
_DISKS = {**Disk.__members__, "Attaching": Disk.Diskless, "Failed": Disk.Diskless}


def events(text: str) -> list[Event]:
    """Return the events in a kernel log, from when both disks are first up to date."""
    found: list[Event] = []
    state = State()
    for line in text.splitlines():
        new = {name: value for name, _, value in _CHANGE.findall(line)}
        before, state = (
            state,
            State(
                _LINKS[new.get("conn", state.link.name)],
                _DISKS[new.get("disk", state.disk.name)],
                _DISKS[new.get("pdsk", state.peer_disk.name)],
                new["role"] == "Primary" if "role" in new else state.primary,
                new["peer"] == "Primary" if "peer" in new else state.peer_primary,
            ),
        )
        if state != before:
            found.append(state)
        if "susp" in new:
            found.append("frozen" if new["susp"] == "1" else "thawed")
        elif "drbd: initialized" in line:
            state = State()
            found.append("boot")
        elif "Forced to consider local data" in line:
            found.insert(-1, "force")
        elif ": new current UUID" in line:
            found.append("new generation")
        elif helper := _HELPER.search(line):
            if helper[2] is None:
                found.append(helper[1])
            elif helper[1] == "fence-peer":
                found.append(f"exit {helper[2]}")
    start = pair()[0].state
    assert start in found, f"the log never shows {start}"
    found = found[found.index(start) + 1 :]
    # A first resync has ended with that state.
    return found[1:] if found[:1] in (["unfence-peer"], ["after-resync-target"]) else found


class _Host:
    """A model kernel, and how much of its host's log it has reproduced."""

    def __init__(self, kernel: Kernel, log: list[Event]) -> None:
        self.kernel, self.log = kernel, log
        self.position = 0
        self.handlers: tuple[int, ...] = ()

    @property
    def expected(self) -> Event:
        return self.log[self.position] if self.position < len(self.log) else "end"

    def steps(self) -> Iterator[Callable[[_Host], object]]:
        """Yield what the environment may do next."""
        kernel, state, expected = self.kernel, self.kernel.state, self.expected
        if expected == "boot":
            yield lambda host: host.boot()
        elif expected == "force":
            yield lambda host: host.force()
        elif expected == "fence-peer" and kernel.needs_consent and not state.primary:
            yield lambda host: host.kernel.log.append("fence-peer")
        elif isinstance(expected, str) and expected.startswith("exit"):
            for index in range(len(self.handlers)):
                yield lambda host, index=index: host.exit(index)
        elif isinstance(expected, State):
            if state.link == Link.StandAlone:
                yield lambda host: host.kernel.up(attach=expected.disk != state.disk)
                yield lambda host: host.kernel._set(disk=Disk.Inconsistent)  # drbdadm invalidate
            elif state.link == Link.WFConnection or kernel.in_step:
                yield lambda host: host.kernel.disconnect()
            if state.link >= Link.WFReportParams:
                yield lambda host: host.kernel.lose_connection()
            if expected.primary != state.primary:
                yield lambda host: host.kernel.demote() if state.primary else host.kernel.promote()
            for step in (Kernel.connect, Kernel.finish_resync, Kernel.detach, Kernel.outdate):
                yield lambda host, step=step: step(host.kernel)
        if kernel.inbox:
            yield lambda host: host.kernel.receive()

    def boot(self) -> None:
        self.position += 1
        self.handlers = ()
        self.kernel.power_off()

    def force(self) -> None:
        """Run `drbdadm primary --force` on a disconnected host, which the simulator never does."""
        self.position += 1
        self.kernel._set(primary=True, disk=Disk.UpToDate, peer_disk=Disk.Outdated)
        self.kernel._new_generation()

    def exit(self, index: int) -> None:
        self.kernel.fence_peer_exited(int(str(self.expected).split()[1]), self.handlers[index])
        self.position += 1
        self.handlers = self.handlers[:index] + self.handlers[index + 1 :]

    def agrees(self) -> bool:
        """Take the model's new events, and return whether the log has them, unless it is cut short there."""
        while self.kernel.log:
            event = self.kernel.log.pop(0)
            if event == self.expected:
                self.position += 1
            elif self.expected not in ("boot", "end"):
                return False
            if event == "fence-peer":
                self.handlers += (self.kernel.connections,)
        return True

    def key(self) -> tuple[object, ...]:
        values = (value for value in vars(self.kernel).values() if not isinstance(value, Kernel | list))
        return self.position, self.handlers, *self.kernel.inbox, *values


def _copied(hosts: list[_Host]) -> list[_Host]:
    first, second = hosts = [copy.copy(host) for host in hosts]
    for host in hosts:
        host.kernel = copy.copy(host.kernel)
        host.kernel.log, host.kernel.inbox = [], list(host.kernel.inbox)
    first.kernel.peer, second.kernel.peer = second.kernel, first.kernel
    return hosts


def check(logs: Mapping[str, str]) -> int:
    """Assert that the model can reproduce the logs of two hosts, given by name. Return the number of events."""
    wanted = [events(text) for text in logs.values()]
    # Either host may be the one that wins a tie.
    stack = [[_Host(*each) for each in zip(kernels, wanted, strict=True)] for kernels in (pair(), pair()[::-1])]
    best, seen = stack[0], set()
    while stack and len(seen) < SEARCH_MAX:
        hosts = stack.pop()
        if all(host.expected == "end" for host in hosts):
            return sum(map(len, wanted))
        best = max(best, hosts, key=lambda each: sum(host.position for host in each))
        for index, host in enumerate(hosts):
            for step in host.steps():
                after = _copied(hosts)
                step(after[index])
                if all(each.agrees() for each in after) and (key := (after[0].key(), after[1].key())) not in seen:
                    seen.add(key)
                    stack.append(after)
    places = (
        f"{name} #{host.position}: from {host.kernel.state} to {'; '.join(map(str, host.log[host.position :][:4]))}"
        for name, host in zip(logs, best, strict=True)
    )
    raise AssertionError("the model of DRBD cannot follow the kernels:\n" + "\n".join(places))
