"""The faults that two nodes and a witness must survive, and the checks of what their clients observed."""

import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from dataclasses import dataclass
from itertools import combinations

from totemd_lab import faults
from totemd_lab.booted import NAMES, BootedNode
from totemd_lab.judges.holders import simultaneous
from totemd_lab.judges.writes import longest_gap_s, lost_writes
from totemd_lab.witnessed.hosts import LOCK_LEASE_S, NODES, WITNESS, WitnessedPair, other

Fault = Callable[..., AbstractContextManager[object]]


@dataclass(frozen=True)
class Case:
    """A fault, and the hosts that it affects."""

    fault: Fault
    hosts: tuple[str, ...]


def _stopped(_: WitnessedPair, host: BootedNode) -> AbstractContextManager[None]:
    return faults.units_stopped(host, *(["totemd-witness"] if host.name == WITNESS else ["totemd", "totemd-files"]))


_HOST_FAULTS: dict[str, Fault] = {"stop": _stopped, "power-off": faults.powered_off, "cut-off": faults.cut_off}
CASES = {
    **{f"{kind}-{name}": Case(fault, (name,)) for kind, fault in _HOST_FAULTS.items() for name in NAMES},
    **{f"cut-{'-'.join(ends)}": Case(faults.link_cut, ends) for ends in combinations(NAMES, 2)},
}


@dataclass(frozen=True)
class Outcome:
    """The effect of a fault on the nodes that continued."""

    survivors: tuple[str, ...]
    write_gap_s: float
    """The longest time between two acknowledged writes during the fault."""
    rejoin_gap_s: float
    """The longest such time from the repair until either node could take over again."""
    kept_quorum: bool
    """Whether every poll showed quorum."""
    kept_locks: bool


def run_case(site: WitnessedPair, case: Case) -> Outcome:
    """Inject a fault into a settled cluster, wait for the failover of the lost node's job, and repair the fault."""
    began = time.monotonic()
    with case.fault(site, *map(site.node, case.hosts)):
        if WITNESS in case.hosts:
            survivors: tuple[str, ...] = NODES
            time.sleep(site.failure_timeout_s + LOCK_LEASE_S)
        else:
            site.wait("one node runs both jobs", lambda: _took_over(site, began))
            survivors = _took_over(site, began)
            assert len(survivors) == 1, "both nodes took over"
        for node in survivors:
            site.wait_for_client(node, "write")
        repaired = time.monotonic()
    site.settle()
    return Outcome(
        survivors,
        max(_write_gap_s(site, node, began, repaired) for node in survivors),
        max(_write_gap_s(site, node, repaired, time.monotonic()) for node in survivors),
        all(quorate for node in survivors for _, _, quorate, _ in site.observed(node, "quorum", began)),
        all(len({token for _, token in site.observed(node, f"job-{node}", began - 1)}) == 1 for node in survivors),
    )


def _took_over(site: WitnessedPair, since: float) -> tuple[str, ...]:
    return tuple(node for node in NODES if site.observed(node, f"job-{other(node)}", since))


def _write_gap_s(site: WitnessedPair, node: str, start: float, end: float) -> float:
    return longest_gap_s((at for at, _ in site.observed(node, "write", start)), start, end)


def boot_stale_node(site: WitnessedPair, stale: str) -> None:
    """Let the other node write alone, power it off, and check that `stale` refuses to continue when it boots."""
    faults.power_off(site, site.node(stale))
    began = time.monotonic()
    site.wait("the survivor writes alone", lambda: len(site.observed(other(stale), "write", began)) > 3)
    faults.power_off(site, site.node(other(stale)))
    site.node(stale).start()
    site.wait("`why` names the override", lambda: "witness takeover" in site.shell(stale, "totemctl why", check=False))
    site.wait_for_client(stale, "quorum")
    # Any restarted node withholds its vote for one lease, so only a longer refusal proves anything.
    time.sleep(site.failure_timeout_s + 2)
    assert not any(quorate for _, _, quorate, _ in site.observed(stale, "quorum", began)), "the stale node had quorum"
    assert not site.observed(stale, "write", began), "the stale node accepted a write"


def violations(site: WitnessedPair) -> Iterator[str]:
    """Yield each safety violation since the load started. Both nodes must be running."""
    acknowledged = {name for node in NODES for _, name in site.observed(node, "write")}
    for node in NODES:
        site.wait_for_client(node, "write")
        yield from lost_writes(node, acknowledged, site.shell(node, "totemctl files ls /load").split())
        tokens = [token for _, token in sorted(row for each in NODES for row in site.observed(each, f"job-{node}"))]
        if tokens != sorted(tokens):
            yield f"two holders of the lock {node} overlapped"
        alone = [(at, sent, quorate and size == 1) for at, sent, quorate, size in site.observed(node, "quorum")]
        for period in simultaneous(alone, site.observed(other(node), "quorum")):
            yield f"{other(node)} had quorum while {node} had quorum alone, {period}"
