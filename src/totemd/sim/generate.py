"""The schedule of a seed: picks the generator that fits the fault set."""

from totemd.sim.disturbances import disturbed
from totemd.sim.faults import PRESETS, Faults
from totemd.sim.generator import Generator
from totemd.sim.lock_runs import LockRun
from totemd.sim.long_runs import LongRunGenerator
from totemd.sim.schedule import Schedule


def generate(seed: int, nodes: tuple[int, int], faults: Faults) -> Schedule:
    """Return the schedule of `seed` for a cluster of `nodes[0]` to `nodes[1]` nodes."""
    if faults.long_run:
        return LongRunGenerator(seed, nodes, faults).schedule()
    generator = Generator(seed, nodes, faults)
    if faults.locks or (faults == PRESETS["files"] and seed % 4 == 3 and generator.count > 2):
        return LockRun(seed, generator.count).schedule()
    return disturbed(seed, generator.count) if faults.disturbed else generator.schedule()
