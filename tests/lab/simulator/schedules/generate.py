"""Generates a simulation's schedule (its timed faults and client workload) from a random seed."""

from dataclasses import replace
from typing import Final

from simulator.schedules.admin_runs import AdminRun
from simulator.schedules.disturbances import disturbed
from simulator.schedules.drbd_runs import drbd_run
from simulator.schedules.faults import PRESETS, Faults
from simulator.schedules.generator import Generator
from simulator.schedules.lock_runs import LockRun
from simulator.schedules.long_runs import LongRunGenerator
from simulator.schedules.migration_runs import migration_run
from simulator.schedules.path_faults import with_path_faults
from simulator.schedules.scarce_runs import budget_run, bulk_run, with_scarcity
from simulator.schedules.schedule import Schedule
from simulator.schedules.sequencer_faults import with_lost_sequencer
from simulator.schedules.service_runs import ServiceRun, service_run
from simulator.schedules.step_out_runs import StepOutRun
from simulator.schedules.timeout_changes import with_timeout_changes
from simulator.schedules.witness_file_runs import WitnessFileRun
from simulator.schedules.witness_runs import WitnessRun

_SCARCE_SHARES: Final = {"scarce": 1.0, "sometimes scarce": 0.3}
"""The fraction of the seeds that get slow ports, CPU quotas or lost joins."""


def generate(seed: int, nodes: tuple[int, int], faults: Faults) -> Schedule:
    """Generate the faults and workload of a simulation from `seed`. `nodes` is the (min, max) cluster size."""
    if "drbd" in faults.additions:
        return drbd_run(seed)
    if "migration" in faults.additions:
        return migration_run(seed, nodes)
    if "stepout" in faults.additions:
        return StepOutRun(seed, nodes).schedule()
    if faults.additions & {"bulk", "budgets"}:
        return (bulk_run if "bulk" in faults.additions else budget_run)(seed, nodes, faults)
    if "timeouts" in faults.additions:
        return with_timeout_changes(generate(seed, nodes, replace(faults, additions=faults.additions - {"timeouts"})))
    if scarce := faults.additions & _SCARCE_SHARES.keys():
        plain = generate(seed, nodes, replace(faults, additions=faults.additions - scarce))
        return with_scarcity(plain, max(_SCARCE_SHARES[name] for name in scarce))
    if "paths" in faults.additions:
        others = (
            PRESETS["on-udp"] if faults == PRESETS["paths"] else replace(faults, additions=faults.additions - {"paths"})
        )
        return with_path_faults(generate(seed, nodes, others))
    if "admin" in faults.additions:
        base = generate(seed, nodes, replace(faults, additions=frozenset(), witness=False))
        return AdminRun(base, has_witness=faults.witness).schedule()
    if faults.witness:
        return (WitnessFileRun if faults.files else WitnessRun)(seed, faults).schedule()
    if faults.long_run:
        schedule = LongRunGenerator(seed, nodes, faults).schedule()
        return ServiceRun(schedule).mixed(node_faults=False) if faults.services else schedule
    if faults.services:
        return service_run(seed, nodes)
    generator = Generator(seed, nodes, faults)
    if faults.locks or (faults == PRESETS["files"] and seed % 4 == 3 and generator.count > 2):
        return LockRun(seed, generator.count).schedule()
    if faults.disturbed:
        return disturbed(seed, generator.count)
    return with_lost_sequencer(generator.schedule(), faults, generator.token_ms / 1000)
