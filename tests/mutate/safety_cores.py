"""The code that `make mutate` changes, and the tests that may notice it.

A module belongs here if it decides order, quorum, ownership, fencing, which disk is current, whether a change has
happened, or whether health reports an outage. Never list one that kills processes or opens the watchdog device: its
mutants would run on your machine.
"""

from functools import cache
from pathlib import Path
from typing import NamedTuple

import markers

SOURCE = markers.ROOT / "src" / "totemd"
TESTS = markers.ROOT / "tests"


class Core(NamedTuple):
    """Each field holds patterns of paths, separated by spaces. A directory stands for all that is below it."""

    sources: str
    """In src/totemd."""
    tests: str
    """In tests, the likeliest first. Only basic tests count, and of these only the ones in virtual time."""
    realtime: str = ""
    """Basic tests in real time that count too, because they run the core in their own process."""


def _of_guests(modules: str) -> str:
    return " ".join(f"ha/runner/guests/qemu/{name}.py" for name in modules.split())


_RING_TESTS = "totem scenarios groups node sim"

CORES = {
    "sequencing": Core("totem/sequencing", _RING_TESTS),
    "ordering": Core("totem/ordering", _RING_TESTS),
    "membership": Core("totem/membership totem/ring.py totem/records.py node/held_effects.py", _RING_TESTS),
    "sync": Core("sync node/sync_watchdog.py", "sync services node sim"),
    "lease": Core(
        "totem/detector/lease.py totem/detector/grants.py totem/detector/timeout_change.py services/pauses.py"
        " node/voting.py node/presence.py node/contenders.py node/dismissal.py",
        "totem/detector node sim ipc/native services/test_pauses.py protocol/test_protocol_vectors.py",
    ),
    "votequorum": Core(
        "services/votequorum services/quorum.py node/nodelist/choice.py node/nodelist/in_force.py",
        "services node sim ipc",
    ),
    "access": Core("ipc/native/access.py ipc/native/table.py config/uidgid.py", "ipc config"),
    "standing": Core("node/standing", "node seal sim"),
    "witness": Core("managed/witness*.py node/witness witness/storage.py", "node managed sim", "witness"),
    "changes": Core(
        "services/changes node/replication.py managed/departure.py managed/recovery.py", "services managed node sim"
    ),
    "credentials": Core(
        "managed/key_renewal.py daemon/managed/key_renewal.py services/derived_credentials.py",
        "daemon/managed/test_daemon_key_renewal.py services/test_derived_credentials.py",
    ),
    "tasks": Core("services/tasks.py admin/tasks.py ipc/native/management/tasks.py", "services admin node"),
    "stops": Core("ipc/native/management/stops.py", "ipc/native/test_ipc_stops.py node/test_node_stops.py"),
    "service-file": Core(
        "ha/admin/file_plan.py ha/admin/applying.py ha/admin/handovers.py ha/store/put_back.py",
        "ha/test_ha_service_file.py ha/test_ha_handovers.py ha/test_ha_put_back.py",
    ),
    "join-guards": Core("cli/cluster/guards.py", "ha/test_ha_supervisors.py", "cli/cluster/test_cli_cluster_guards.py"),
    "holds": Core("ha/holds.py", "ha/test_ha_holds.py"),
    "fence-agents": Core("ha/fencing/agent.py", "ha/test_ha_fence_verdicts.py"),
    "resource-agents": Core("ha/agents/ocf.py ha/agents/verdicts.py", "ha/test_ha_agent*.py"),
    "handover": Core(_of_guests("sending resumption"), "ha/test_ha_qemu.py", "ha/test_ha_qemu_handover.py"),
    "guest-records": Core(
        _of_guests("accelerator blueprint hardware running runs state"),
        "ha/test_ha_qemu_runs.py ha/test_ha_qemu.py",
        "ha/test_ha_qemu_hardware.py ha/test_ha_qemu_accelerator.py ha/test_ha_qemu_handover.py",
    ),
    "guest-images": Core(_of_guests("last_writes"), "ha/test_ha_qemu.py", "ha/test_ha_qemu_own_images.py"),
    "guest-claims": Core(_of_guests("admission claims"), "ha/test_ha_qemu.py", "ha/test_ha_qemu_ledger.py"),
    "conditions": Core(
        "ha/runner/hazards/account_ids.py ha/runner/hazards/own_space.py",
        "",
        "ha/test_ha_account_ids.py ha/test_ha_own_space.py",
    ),
    "supervisors": Core(
        "ha/runner/supervisors",
        "ha/test_ha_supervisors.py ha/test_ha_engines.py",
        "ha/test_ha_engines.py",
    ),
    "copy": Core(
        _of_guests("diskless transfer"),
        "ha/test_ha_qemu.py",
        "ha/test_ha_qemu_transfer.py",
    ),
    "version": Core(
        "releases.py services/*version*.py",
        "node services protocol/test_frozen_announcements.py diagnosis/test_health.py",
    ),
    "clocks": Core(
        "elapsed.py files/store/tables/aging.py files/store/tables/redating.py services/grants.py "
        "services/questions/clocks.py",
        "clocks ha/test_ha_qemu.py",
    ),
    "files": Core(
        "files/core files/store/receipts.py files/store/journal.py files/store/marks_file.py"
        " files/store/reads/restart.py files/store/locks/presence.py files/store/conflict_copies.py"
        " files/store/secrets files/store/tables/erasing.py files/erasures.py files/rescued.py"
        " files/store/tables/thinning.py files/store/reads/freshness.py",
        "files sim protocol/test_frozen_announcements.py",
        "files/store",
    ),
    "mount-space": Core(
        "files/mount/reservations.py",
        "files/core/test_files_space.py",
        "files/mount/test_mount_files.py",
    ),
    # ha/core has the lifecycle, the placement, and the model with its conditions, entries and observations.
    "ha": Core(
        "ownership documents.py ha/core ha/deadlines.py ha/runner/activation/presence.py ha/runner/boundary.py"
        " ha/storage/counters.py ha/runner/watches/stall_watch.py node/going.py client/_contending.py",
        "ha/core ha sim node/test_node_stops.py node/test_node_going.py client/test_client_contending.py"
        " admin/test_admin_service_nodes.py diagnosis/test_health_services.py firewall",
        "client/test_client_election.py",
    ),
    "jobs": Core("ha/runner/activation/jobs.py", "ha/test_ha_jobs.py"),
    "used-disks": Core("ha/runner/watches/used_disks.py", "ha/test_ha_used_disks.py"),
    "sources": Core("ha/runner/sources", "ha/test_ha_sources.py ha"),
    "units": Core(
        "ha/runner/scope.py ha/runner/patience.py",
        "ha/test_ha_scope.py ha/test_ha_unit_waits.py ha/test_ha_inventory.py ha/test_ha_stop_order.py",
    ),
    "forecast": Core(
        "ha/forecast",
        "ha/core ha/test_ha_move_commands.py diagnosis/test_health*.py admin/test_admin_service_nodes.py",
    ),
    "diagnosis": Core(
        "diagnosis/causes.py diagnosis/explanation.py diagnosis/hindsight.py diagnosis/health/*checks.py"
        " diagnosis/health/model.py diagnosis/health/registry.py",
        "diagnosis alerts/test_alerts_sequences.py ha/core",
    ),
    "drbd": Core("ha/storage/drbd", "ha/test_*drbd*.py sim/test_*drbd*.py", "ha/test_ha_drbd_store.py"),
}


def matching(root: Path, patterns: str, names: str) -> list[Path]:
    """Return the files that match, in the order of the patterns. `names` selects the files in a directory."""
    files = []
    for pattern in patterns.split():
        for path in sorted(root.glob(pattern)):
            files += sorted(path.rglob(names)) if path.is_dir() else [path]
    return list(dict.fromkeys(files))


def basic_test_files(patterns: str, *, realtime: bool) -> list[str]:
    files = []
    for file in matching(TESTS, patterns, "test_*.py"):
        marked = markers.of_file(file)
        if markers.suite(marked) == "basic" and (realtime or not markers.is_realtime(marked)):
            files.append(str(file.relative_to(markers.ROOT)))
    return files


@cache
def sources_of(core: str) -> list[str]:
    """Return a core's modules, relative to src/totemd."""
    return [str(file.relative_to(SOURCE)) for file in matching(SOURCE, CORES[core].sources, "*.py")]


@cache
def files_that_test(core: str) -> list[str]:
    """Return a core's test files, relative to the repository."""
    virtual = basic_test_files(CORES[core].tests, realtime=False)
    return virtual + basic_test_files(CORES[core].realtime, realtime=True)
