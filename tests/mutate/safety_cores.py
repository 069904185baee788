"""The code that `make mutate` changes, and the tests that may notice it."""

from typing import NamedTuple


class Core(NamedTuple):
    sources: tuple[str, ...]
    """Patterns of paths in src/totemd."""
    tests: tuple[str, ...]
    """Patterns of paths in tests, each optionally followed by `::` and a pattern of test names."""


_STORED = "sim/test_sim_mutations.py::test_a_stored_schedule_*"

CORES = {
    "files": Core(
        ("files/core/**/*.py",),
        (
            "files/core/test_*.py",
            "files/store/test_store_lock_requests.py",
            "sim/test_sim_files.py",
            f"{_STORED}files:*",
        ),
    ),
    "ha": Core(
        ("ha/core/*.py",),
        ("ha/**/test_*.py", "cli/services/test_*.py", "sim/test_sim_long_runs.py::*services*", f"{_STORED}OWN-*"),
    ),
    "lease": Core(
        ("totem/detector/lease.py", "totem/detector/grants.py"),
        ("totem/detector/test_*lease.py", "node/test_node_lease_term.py", "sim/test_sim_restart_in_partition.py"),
    ),
    "votequorum": Core(
        ("services/votequorum/*.py",),
        ("services/test_votequorum_*.py", "node/test_node_ties.py", "ipc/*/test_*quorum*.py", f"{_STORED}votequorum:*"),
    ),
    "sequencer": Core(
        ("totem/sequencing/terms.py", "totem/sequencing/fallback.py"),
        ("totem/sequencing/test_*.py",),
    ),
    "witness": Core(
        ("managed/witness*.py", "node/witness/*.py"),
        (
            "managed/test_managed_witness*.py",
            "node/test_node_witness*.py",
            "sim/test_sim_witness.py",
            f"{_STORED}witness*",
        ),
    ),
}
