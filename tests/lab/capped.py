"""Runs commands and tests with 256 MiB of memory and 5 s of CPU time. As a plugin: `pytest -p capped`."""

import gc
import math
import os
import resource
import signal
import subprocess
import sys
from collections.abc import Generator
from pathlib import Path
from typing import IO, Final

import pytest

MEMORY_MIB: Final = 256
CPU_S: Final = 5

_failures: Final[list[str]] = []

_TOTEMCTL: Final = """
import resource, sys
memory, cpu_s = map(int, sys.argv[1:3])
resource.setrlimit(resource.RLIMIT_DATA, (memory, memory))
resource.setrlimit(resource.RLIMIT_CPU, (cpu_s, cpu_s))
# Bounds the copy of a pipe, which is in memory too.
resource.setrlimit(resource.RLIMIT_FSIZE, (memory, memory))
from totemd.cli.ctl import main
sys.exit(main(sys.argv[3:]))
"""


def totemctl(
    *words: object, stdin: IO[bytes] | None = None, memory_mib: int = MEMORY_MIB, cpu_s: int = CPU_S
) -> subprocess.CompletedProcess[str]:
    """Run a command under the cap. Its standard error is part of `stdout`."""
    command = [sys.executable, "-c", _TOTEMCTL, str(memory_mib << 20), str(cpu_s), *map(str, words)]
    given = stdin or subprocess.DEVNULL
    return subprocess.run(
        command, stdin=given, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=120, check=False
    )


def cap_process(pid: int) -> None:
    """Cap a running server, from now on."""
    ticks = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:13]
    cpu_s = math.ceil(sum(map(int, ticks)) / os.sysconf("SC_CLK_TCK")) + CPU_S
    resource.prlimit(pid, resource.RLIMIT_DATA, (MEMORY_MIB << 20, MEMORY_MIB << 20))
    resource.prlimit(pid, resource.RLIMIT_CPU, (cpu_s, cpu_s))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call() -> Generator[None]:
    """Cap a test. The memory of pytest and of the fixtures counts too."""
    gc.collect()
    before = resource.getrlimit(resource.RLIMIT_DATA)
    resource.setrlimit(resource.RLIMIT_DATA, (MEMORY_MIB << 20, before[1]))
    # This is the clock of RLIMIT_CPU, but counted from now.
    signal.signal(signal.SIGPROF, lambda *_: pytest.fail(f"more than {CPU_S} s of CPU time"))
    signal.setitimer(signal.ITIMER_PROF, CPU_S)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_PROF, 0)
        resource.setrlimit(resource.RLIMIT_DATA, before)


def pytest_runtestloop(session: pytest.Session) -> bool:
    """Run each test in a fork, because the heap that one leaves behind would count against the next."""
    for item in session.items:
        pid = os.fork()
        if pid == 0:
            status = 1
            try:
                item.ihook.pytest_runtest_protocol(item=item, nextitem=None)
                status = int(bool(_failures))
                print(*_failures, sep="\n", end="", flush=True)
            finally:
                os._exit(status)
        session.testsfailed += os.waitpid(pid, 0)[1] != 0
    return True


def pytest_runtest_logreport(report: pytest.TestReport) -> None:
    """Count a skipped test as a failure too."""
    if not report.passed:
        _failures.append(f"\nFAILED {report.nodeid}\n{report.longreprtext}\n")
