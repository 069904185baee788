"""The split of the tests into two suites: `make test` runs "basic", and `make test-system` runs "system".

The basic suite needs neither root nor system packages, and ends within five minutes on two CPUs. Mark a test `slow` if
it takes more than about two seconds and another test covers the same code in the basic suite.

`make test-gate` runs the system tests that are marked `gate`; see "The two tiers" in CONTRIBUTING.md.
"""

from typing import Final

import pytest

NAMES: Final = ("basic", "system")

SYSTEM_MARKERS: Final = ("root", "corosync", "qdevice", "systemd", "slow")

SYSTEM_PATHS: Final = (
    "tests/chaos/test_chaos.py",
    "tests/compiled/",
    "tests/files/mount/test_mount.py",
    "tests/files/mount/test_mountpoint.py",
    "tests/integration/",
    "tests/knet/test_knet_beside_libknet.py",
    "tests/management/",
    "tests/packaging/",
    "tests/promise/",
    "tests/protocol/test_lease_model.py",
    "tests/sim/",
)
"""Tests that mount, build packages, install earlier releases, need other programs, or run or simulate clusters."""

SLOW_FILES: Final = (
    "tests/alerts/test_alerts_judging.py",
    "tests/cli/cluster/test_cli_cluster_config.py",
    "tests/cli/files/test_cli_files_backup.py",
    "tests/cli/test_cli_demo.py",
    "tests/cli/test_cli_manuals.py",
    "tests/diagnosis/test_causes.py",
    "tests/files/store/test_store_interface.py",
    "tests/files/store/test_store_waiting_reads.py",
    "tests/totem/detector/test_starting_nodes.py",
    "tests/totem/test_lost_token.py",
    "tests/totem/test_totem_consensus_machine.py",
    "tests/totem/test_totem_window_machine.py",
    "tests/web/test_http_api.py",
    "tests/web/test_http_configuration.py",
    "tests/web/test_http_semantics.py",
    "tests/witness/test_witness_files.py",
)
"""Files whose tests are too slow in total for the basic suite, which has other tests of the same packages."""

BASIC_PATHS: Final = (
    "tests/integration/test_loopback.py",
    "tests/sim/test_sim_checkers.py",
    "tests/sim/test_sim_cli.py",
    "tests/sim/test_sim_cold_start.py",
    "tests/sim/test_sim_impairments.py",
    "tests/sim/test_sim_managed.py",
    "tests/sim/test_sim_quorum_checkers.py",
)
"""Exceptions to SYSTEM_PATHS: real daemons on the loopback interface, and the shorter tests of the simulator."""


def is_system_only(path: str) -> bool:
    """Return whether a test file, or a test's id, belongs to the system suite regardless of markers."""
    return path.startswith(SYSTEM_PATHS + SLOW_FILES) and not path.startswith(BASIC_PATHS)


def suite_of(item: pytest.Item) -> str:
    """Return the name of the one suite that runs a test."""
    listed = is_system_only(item.nodeid)
    return "system" if listed or any(item.get_closest_marker(name) for name in SYSTEM_MARKERS) else "basic"
