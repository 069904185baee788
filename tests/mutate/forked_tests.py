"""Collects tests once, and runs them in forked processes with limits that do not depend on the machine's load."""

import os
import resource
import signal
import sys
import time
import traceback
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import pairwise
from typing import Any

import pytest
from _pytest.runner import runtestprotocol
from hypothesis import HealthCheck, Phase, given, settings, strategies

MEMORY_LIMIT = 2 << 30
HUNG_S = 900


def forked(function: Callable[..., object], *arguments: Any) -> bool:
    """Call a function in a child. Return False if it ran out of CPU time; any other failure is an error of the tool."""
    if (pid := os.fork()) == 0:
        try:
            resource.setrlimit(resource.RLIMIT_AS, (MEMORY_LIMIT, MEMORY_LIMIT))
            function(*arguments)
            os._exit(0)
        except Exception:
            traceback.print_exc()
        finally:
            os._exit(1)
    status = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
    if status not in (0, -signal.SIGPROF):
        raise ChildProcessError(f"{function.__name__} ended with status {status}")
    return status == 0


def with_collected(files: Iterable[str], use: Callable[[list[pytest.Item]], None]) -> bool:
    """Pass the tests in these files to `use`. Return False if they cannot be imported."""

    class Plugin:
        @pytest.hookimpl(trylast=True)
        def pytest_configure(self) -> None:
            phases = Phase.explicit, Phase.generate
            settings.register_profile(
                "mutate", deadline=None, derandomize=True, phases=phases, suppress_health_check=list(HealthCheck)
            )
            settings.load_profile("mutate")

        @pytest.hookimpl(tryfirst=True)
        def pytest_runtestloop(self, session: pytest.Session) -> bool:
            if not session.testsfailed:
                # The first example makes Hypothesis scan all modules, which each child would repeat.
                given(strategies.integers())(lambda _: None)()
                with session.config.pluginmanager.getplugin("capturemanager").global_and_fixture_disabled():
                    use(session.items)
            return True

        def pytest_internalerror(self, excrepr: object) -> None:
            print(excrepr, file=sys.__stderr__)

    options = ["-qqq", "--no-summary", "--tb=no", "--capture=sys", "--timeout=0", "-p", "no:cacheprovider"]
    status = pytest.main([*options, *files], [Plugin()])
    if status in (pytest.ExitCode.INTERNAL_ERROR, pytest.ExitCode.INTERRUPTED):
        raise ChildProcessError(f"pytest ended with {status!r}")
    return status == pytest.ExitCode.OK


def run(items: Sequence[pytest.Item], limit_s: Callable[[str], float]) -> Iterator[tuple[str, bool, float]]:
    """Yield each test's id, whether it passed, and its CPU time. A test that exceeds its limit ends the process."""
    for item, following in pairwise([*items, None]):
        started = time.process_time()
        signal.setitimer(signal.ITIMER_PROF, limit_s(item.nodeid))
        signal.alarm(HUNG_S)
        reports = runtestprotocol(item, log=False, nextitem=following)
        signal.setitimer(signal.ITIMER_PROF, 0)
        yield item.nodeid, not any(report.failed for report in reports), time.process_time() - started
