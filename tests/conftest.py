"""Settings for all tests."""

import gc
import os
import resource
import sys
from collections.abc import Generator, Iterator
from contextlib import nullcontext
from pathlib import Path
from typing import Any

import pytest
from hypothesis import settings

import bare_host
import compiled_build
import inherited
import lanes
import markers
from reporting import Accelerators, FailuresAtOnce, FileTimes
from totemd_lab import fork_server
from totemd_lab.network.reservations import release_ports
from totemd_lab.released import PREVIOUS_RELEASE, ROOT, NoHistoryError, extract_source
from totemd_lab.requirements import refuse, require

# No deadline: a busy host must not fail a test. Speed is measured in bench/.
settings.register_profile("totemd", deadline=None, print_blob=True)
settings.load_profile("totemd")
settings.register_profile("quick", settings.get_profile("totemd"), max_examples=15)

# Without cached bytecode, each worker would recompile all tests, and each of thousands of programs all of totemd.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
sys.dont_write_bytecode = False

# In any other language, argparse spends half of its time searching the disk for translations.
os.environ["LANGUAGE"] = "C"

# Thousands of tests make a large heap. With the default threshold, the garbage collector rescanned it during test
# collection and in every simulation, which took a quarter of the time.
gc.set_threshold(50_000)


@pytest.fixture(scope="session", autouse=True)
def _ordinary_process(pytestconfig: pytest.Config) -> None:
    """Do not let the tests depend on how pytest was started."""
    inherited.reset()
    if hasattr(pytestconfig, "workerinput"):
        inherited.leave_process_group()


@pytest.fixture(autouse=True)
def _umask_and_file_limit() -> Iterator[None]:
    """Undo what a server's entry point changes when a test calls it in this process."""
    umask, limit = os.umask(0o022), resource.getrlimit(resource.RLIMIT_NOFILE)
    yield
    os.umask(umask)
    resource.setrlimit(resource.RLIMIT_NOFILE, limit)


@pytest.fixture(scope="module", autouse=True)
def _ports() -> Iterator[None]:
    yield
    release_ports()


@pytest.fixture(scope="module", autouse=True)
def _compiled_build() -> Iterator[None]:
    yield
    compiled_build.stop()


@pytest.fixture
def tutorials(request: pytest.FixtureRequest, tmp_path: Path) -> Path:
    """The directory of a manual. The test's parameter says which: "present" or "previous"."""
    if request.param == "present":
        return ROOT / "docs"
    try:
        return extract_source(PREVIOUS_RELEASE, tmp_path, "docs") / "docs"
    except NoHistoryError as error:
        refuse(str(error))


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--rewrite", action="store_true", help="write what happens into tests/scenarios/*.txt")
    parser.addoption("--suite", choices=markers.SUITES, help="run only this suite (tests/lab/markers.py)")
    parser.addoption("--quick", action="store_true", help="a part: no daemons, nothing slow, few examples")
    parser.addoption("--file-times", type=int, metavar="N", help="list the N test files that use the most CPU time")
    parser.addoption("--failures-at-once", action="store_true", help="also print each failure when it happens")


def pytest_configure(config: pytest.Config) -> None:
    config.pluginmanager.register(Accelerators())
    if count := config.getoption("--file-times"):
        config.pluginmanager.register(FileTimes(count))
    if config.getoption("--failures-at-once") and not lanes.is_worker(config):
        config.pluginmanager.register(FailuresAtOnce(config))
    if config.getoption("--quick") or (config.getoption("--suite") == "basic" and not os.environ.get("CI")):
        settings.load_profile("quick")
    if config.getoption("--suite") == "basic" and (count := os.environ.get("TOTEMD_EXAMPLES")):
        settings.register_profile("chosen", settings.get_profile("totemd"), max_examples=int(count))
        settings.load_profile("chosen")


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config: pytest.Config, log: object) -> Any:
    return lanes.scheduler(config, log)


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Save each worker from importing files whose tests would all be deselected."""
    if not collection_path.match("test_*.py"):
        return None
    if config.getoption("markexpr") == "gate":
        return not markers.may_be_gated(collection_path) or None
    if (suite := config.getoption("--suite")) in ("basic", "kernels"):
        return markers.suite(markers.of_file(collection_path)) != suite or None
    return None


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    quick, suite = config.getoption("--quick"), config.getoption("--suite")
    left_out = [
        item
        for item, marked in zip(items, map(markers.of_test, items), strict=True)
        if (quick and not markers.is_quick(marked)) or suite not in (None, markers.suite(marked))
    ]
    if left_out:
        config.hook.pytest_deselected(items=left_out)
        gone = set(left_out)
        items[:] = [item for item in items if item not in gone]
    # Sorting also checks the markers, which test_tiers.py thereby does for the files that no worker imports.
    if lanes.is_worker(config) or config.getoption("collectonly"):
        items.sort(key=lanes.turn)


def pytest_collection_finish() -> None:
    """Exempt the collected tests from garbage collection: they live for the whole session."""
    gc.freeze()


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    """This hook runs before the test's time limit starts, and before its fixtures, which also start daemons."""
    lanes.set_priority(item)
    fork_server.enabled = item.get_closest_marker("forked") is not None
    is_basic = markers.suite(markers.of_test(item)) == "basic"
    programs = bare_host.only_standard_programs() if is_basic else nullcontext()
    with lanes.admission(item), programs:
        return (yield)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    require(item)


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> bool | None:
    if not compiled_build.takes(pyfuncitem):
        return None
    compiled_build.run(pyfuncitem)
    return True
