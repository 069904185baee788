"""Generates the faults for two hosts with DRBD (see `sim/drbd`).

Every action is `drbd_FAULT N SECONDS`: the fault hits node N, and is repaired after SECONDS. Times count from when the
service first runs with a ready standby. In some runs, a state change of DRBD can trigger the next fault early.

    move          the service stops, if it runs there
    power         a power cut
    shutdown      the service stops, DRBD is taken down, and the host powers off
    cable         the host loses both the cluster and the replication link
    partition     the same, but both hosts reach the witness, and N asks for its vote first
    link          the replication link breaks; each side notices by itself, or not at all if it is brief
    disconnect    `drbdadm disconnect`, and later `drbdadm connect`
    address       the replication link breaks, and the host loses its address there
    rot           a block changes by itself, and a verify finds it; after SECONDS, the administrator follows the advice
    witness       the witness is down
    disk          the disk is detached after an IO error, and returns with its old data at a reset
    hang          the disk completes no request, and the host cannot boot
    kill          the running handlers are killed
    store         the host cannot use the shared files
    lossy         its writes to the shared files commit late, and half of the replies are lost
    stray         whenever the disk is cut off, someone tries `drbdadm primary`, and writes if that succeeds
"""

from random import Random
from typing import Final

from simulator.schedules.schedule import DRBD_VERBS, Action, NetworkPath, Schedule

RECOVERY_S: Final = 300.0
"""The time in which the service must run again. It allows for many slow steps in a row."""


def drbd_run(seed: int) -> Schedule:
    """Generate one lasting fault, or several that overlap each other and the recoveries."""
    random = Random(f"drbd {seed}")
    # With few kinds of fault in a run, their rare combinations come up more often.
    verbs = random.sample([verb for verb in DRBD_VERBS if verb != "drbd_partition"], random.randint(1, 5))
    verbs += ["drbd_power", "drbd_link"]
    if seed % 6 == 2:
        # The vote matters when one of those two has left a disk behind.
        verbs.append("drbd_partition")
    actions = []
    at_s = 0.0
    for _ in range(random.randint(2, 24)):
        at_s = round(at_s + 20 * random.random() ** 3, 2)
        verb, node = random.choice(verbs), random.randint(1, 2)
        both = verb in ("drbd_power", "drbd_shutdown", "drbd_store") and random.random() < 0.25
        for each in (1, 2) if both else (node,):
            actions.append(Action(at_s, verb, each, (f"{0.1 + 40 * random.random() ** 4:.2f}",)))
    if seed % 10 == 0:
        actions = [Action(actions[0].at_s, verbs[0], node, (f"{RECOVERY_S + 30:g}",))]
    calm_s = max(action.at_s + float(action.arguments[0]) for action in actions)
    return Schedule(seed, 2, (1, 1), NetworkPath(), (), (), tuple(actions), calm_s)
