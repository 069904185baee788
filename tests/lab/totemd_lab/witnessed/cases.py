"""The faults that two nodes and a witness must survive, and the checks of what their clients observed."""

import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from dataclasses import dataclass
from itertools import combinations, groupby, pairwise

from totemd_lab.named_hosts import NAMES
from totemd_lab.witnessed.hosts import LOCK_LEASE_S, NODES, WITNESS, Site, other


@dataclass(frozen=True)
class Case:
    """A fault, and the hosts that it affects."""

    fault: Callable[..., AbstractContextManager[None]]
    hosts: tuple[str, ...]


_HOST_FAULTS = {"stop": Site.stopped, "power-off": Site.powered_off, "cut-off": Site.cut_off}
CASES = {
    **{f"{kind}-{name}": Case(fault, (name,)) for kind, fault in _HOST_FAULTS.items() for name in NAMES},
    **{f"cut-{'-'.join(ends)}": Case(Site.link_cut, ends) for ends in combinations(NAMES, 2)},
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


def run_case(site: Site, case: Case) -> Outcome:
    """Inject a fault into a settled cluster, wait for the failover of the lost node's job, and repair the fault."""
    began = time.monotonic()
    with case.fault(site, *case.hosts):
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


def _took_over(site: Site, since: float) -> tuple[str, ...]:
    return tuple(node for node in NODES if site.observed(node, f"job-{other(node)}", since))


def _write_gap_s(site: Site, node: str, start: float, end: float) -> float:
    times = [start, *(at for at, _ in site.observed(node, "write", start) if at < end), end]
    return float(max(later - earlier for earlier, later in pairwise(times)))


def boot_stale_node(site: Site, stale: str) -> None:
    """Let the other node write alone, power it off, and check that `stale` refuses to continue when it boots."""
    site.power_off(stale)
    began = time.monotonic()
    site.wait("the survivor writes alone", lambda: len(site.observed(other(stale), "write", began)) > 3)
    site.power_off(other(stale))
    site.hosts[stale].power_on()
    site.wait("`why` names the override", lambda: "witness takeover" in site.shell(stale, "totemctl why", check=False))
    site.wait_for_client(stale, "quorum")
    # Any restarted node withholds its vote for one lease, so only a longer refusal proves anything.
    time.sleep(site.failure_timeout_s + 2)
    assert not any(quorate for _, _, quorate, _ in site.observed(stale, "quorum", began)), "the stale node had quorum"
    assert not site.observed(stale, "write", began), "the stale node accepted a write"


def violations(site: Site) -> Iterator[str]:
    """Yield each safety violation since the load started. Both nodes must be running."""
    acknowledged = {name for node in NODES for _, name in site.observed(node, "write")}
    for node in NODES:
        site.wait_for_client(node, "write")
        if lost := acknowledged - set(site.shell(node, "totemctl files ls /load").split()):
            yield f"{node} lacks {len(lost)} acknowledged writes, such as {min(lost)}"
        tokens = [token for _, token in sorted(row for each in NODES for row in site.observed(each, f"job-{node}"))]
        if tokens != sorted(tokens):
            yield f"two holders of the lock {node} overlapped"
        claims = [(sent, at) for at, sent, quorate, _ in site.observed(other(node), "quorum") if quorate]
        for start, end in _quorate_alone(site, node):
            if any(start < sent and at < end for sent, at in claims):
                yield f"{other(node)} had quorum while {node} had quorum alone, between {start:.2f} and {end:.2f}"


def _quorate_alone(site: Site, node: str) -> Iterator[tuple[float, float]]:
    """Yield the periods in which all polls of `node` showed quorum in a ring of one."""
    for is_alone, group in groupby(site.observed(node, "quorum"), lambda row: row[2:] == [True, 1]):
        if is_alone:
            polls = list(group)
            yield polls[0][0], polls[-1][1]
