"""Crashes of the runner, for all kinds of round. One must cost no service, and many must move the services."""

from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from random import Random

from totemd_lab.booted import BootedNode
from totemd_lab.judges.services import Violation

RUNNER = "totemd-services.service"
AFTERMATH_S = 13.0
"""Longer than the deadline of any generated service."""

_WAYS = ("--signal=KILL --kill-who=main", "--signal=KILL --kill-who=all", "--signal=ALRM --kill-who=main")
"""As by the OOM killer, together with the dead man's switch, and as by systemd's watchdog."""
_LOOP = "lab-crash-loop.service"


def forget(node: BootedNode) -> None:
    """Act as if the earlier crashes were long ago."""
    node.must("sh", "-c", "echo 0 >/run/totemd-services/crashes")


@contextmanager
def same_processes(node: BootedNode, units: Collection[str]) -> Iterator[None]:
    """Require that none of these units stops or starts."""

    def identities() -> dict[str, list[str]]:
        return {
            unit: [node.property(unit, key) for key in ("ActiveState", "MainPID", "InvocationID")] for unit in units
        }

    before = identities()
    yield
    if (after := identities()) != before:
        raise Violation("disturbed", f"a crash of the runner on {node.name} has turned {before} into {after}")


def crash_once(node: BootedNode, units: Collection[str], random: Random, watch: Callable[[float], object]) -> None:
    """Crash the runner, and require that these units go on."""
    way = random.choice(_WAYS)
    print(f"  systemctl kill {way}", flush=True)
    forget(node)
    with same_processes(node, units):
        node.must("systemctl", "kill", *way.split(), RUNNER)
        watch(AFTERMATH_S)


@contextmanager
def crash_loop(node: BootedNode, random: Random) -> Iterator[None]:
    """Crash each runner soon after its start: before, while or after it takes the services over."""
    life_s = random.choice((0, 0.3, 1, 3))
    print(f"  each runner lives for {life_s} s", flush=True)
    wait = f"until systemctl is-active --quiet {RUNNER}; do sleep 0.1; done; sleep {life_s}"
    loop = f"while true; do {wait}; systemctl kill {random.choice(_WAYS)} {RUNNER}; sleep 0.2; done"
    node.must("systemd-run", "--collect", f"--unit={_LOOP}", "--property=RuntimeMaxSec=300", "sh", "-c", loop)
    yield
    # Fencing may have ended the loop.
    if node.running() and not node.systemctl("stop", _LOOP)[0]:
        # A clean stop ends the time for which services avoid the node.
        node.wait_active(RUNNER)
        node.must("systemctl", "restart", RUNNER)
