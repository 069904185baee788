"""Settings for all tests."""

import gc
import os
import sys
from collections.abc import Iterator
from typing import Any

import pytest
from hypothesis import settings

import inherited
import lanes
import suites
from file_times import FileTimes
from totemd_lab import copies
from totemd_lab.network.reservations import release_ports

# How long an example takes is the machine's affair (bench/ measures); a busy one must not fail a test.
settings.register_profile("totemd", deadline=None, print_blob=True)
settings.load_profile("totemd")
settings.register_profile("quick", settings.get_profile("totemd"), max_examples=15)

# Each worker would compile all tests, and each of the thousands of programs that they start all of totemd.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
sys.dont_write_bytecode = False

# Six thousand tests are a large heap, which the collector looked through again and again while they were read, and in
# every simulated world: a quarter of the time went there.
gc.set_threshold(50_000)

COPYING = ("tests/integration/test_copies.py", "tests/integration/managed/test_managed_configuration.py")
"""Tests that start totemd's programs as copies (tests/lab/totemd_lab/copies.py). Others also test how they start."""


@pytest.fixture(scope="session", autouse=True)
def _ordinary_process(pytestconfig: pytest.Config) -> None:
    """Do not let the tests depend on how pytest was started."""
    inherited.reset()
    if hasattr(pytestconfig, "workerinput"):
        inherited.leave_process_group()


@pytest.fixture(scope="module", autouse=True)
def _ports() -> Iterator[None]:
    yield
    release_ports()


def pytest_addoption(parser: pytest.Parser) -> None:
    """`pytest tests/scenarios --rewrite`; look at the difference before you keep it."""
    parser.addoption("--rewrite", action="store_true", help="write what happens into tests/scenarios/*.txt")
    parser.addoption("--suite", choices=suites.NAMES, help="run only this suite (tests/lab/suites.py)")
    parser.addoption("--quick", action="store_true", help="a part: no daemons, nothing slow, few examples")
    parser.addoption("--file-times", type=int, metavar="N", help="list the N test files that use the most CPU time")


def pytest_configure(config: pytest.Config) -> None:
    if count := config.getoption("--file-times"):
        config.pluginmanager.register(FileTimes(count))
    if config.getoption("--quick"):
        settings.load_profile("quick")


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config: pytest.Config, log: object) -> Any:
    return lanes.scheduler(config, log)


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    quick, suite = config.getoption("--quick"), config.getoption("--suite")
    left_out = [
        item for item in items if (quick and lanes.takes_long(item)) or suite not in (None, suites.suite_of(item))
    ]
    if left_out:
        config.hook.pytest_deselected(items=left_out)
        gone = set(left_out)
        items[:] = [item for item in items if item not in gone]
    if lanes.is_worker():
        items.sort(key=lanes.turn)


def pytest_collection_finish() -> None:
    """The tests themselves live to the end."""
    gc.freeze()


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_protocol(item: pytest.Item) -> None:
    """Before the fixtures of the test are set up, for they start daemons, too."""
    lanes.set_priority(item)
    copies.enabled = item.nodeid.startswith(COPYING)
