"""The plugins that add to pytest's output."""

import os
import sys
from collections import defaultdict

import pytest


def cpu_s() -> float:
    """Return the user and system time of this process and its finished children."""
    return sum(os.times()[:4])


class FailuresAtOnce:
    """Prints each failure when it happens: a long run may be ended before its summary."""

    def __init__(self, config: pytest.Config) -> None:
        self.config = config

    @pytest.hookimpl(trylast=True)
    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.failed:
            terminal = self.config.get_terminal_writer()
            terminal.line(f"\nFAILED {report.nodeid} ({report.when})\n{report.longreprtext}")
            terminal.flush()


class FileTimes:
    """Lists the test files that use the most CPU time. Each report carries that time from its worker.

    A child process counts once it has been waited for. Orphans and the fork server's children are not counted.
    """

    def __init__(self, count: int) -> None:
        self.count = count
        self.last_s = 0.0
        self.wall: dict[str, float] = defaultdict(float)
        self.cpu: dict[str, float] = defaultdict(float)

    def pytest_collection_finish(self) -> None:
        self.last_s = cpu_s()

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self):
        report = yield
        before_s, self.last_s = self.last_s, cpu_s()
        report.cpu_s = self.last_s - before_s
        return report

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self.wall[report.fspath] += report.duration
        # The report of a crashed worker has no CPU time.
        self.cpu[report.fspath] += getattr(report, "cpu_s", 0.0)

    def pytest_terminal_summary(self, terminalreporter) -> None:
        terminalreporter.section(f"all files: {sum(self.cpu.values()):.0f}s CPU, {sum(self.wall.values()):.0f}s wall")
        for file in sorted(self.cpu, key=self.cpu.__getitem__, reverse=True)[: self.count]:
            terminalreporter.line(f"{self.cpu[file]:7.1f}s CPU {self.wall[file]:7.1f}s wall  {file}")


class Accelerators:
    """Says whether the lab's guests have got KVM, if a test has asked. Each report carries that from its worker."""

    def __init__(self) -> None:
        self.names: set[str] = set()

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self):
        report = yield
        qemu = sys.modules.get("totemd_lab.qemu")
        if qemu and qemu.accelerator.cache_info().currsize:
            report.accelerator = qemu.accelerator()
        return report

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if name := getattr(report, "accelerator", ""):
            self.names.add(name)

    def pytest_terminal_summary(self, terminalreporter) -> None:
        if self.names:
            terminalreporter.line(f"the guests' accelerator, unless a test names one: {', '.join(sorted(self.names))}")
