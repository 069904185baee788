"""Runs simulations on the compiled build, which TOTEMD_LAB_PYTHON names.

A worker has imported totemd as plain Python, which tests that patch it need. So it passes each simulation's id to a
second pytest, which imports the compiled build and lives as long as the tests of one file.
"""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

import markers

BUILD = "TOTEMD_LAB_PYTHON"

_child: subprocess.Popen[str] | None = None


def takes(item: pytest.Function) -> bool:
    """Return whether a test runs on the compiled build. A patch would have no effect on calls within that build."""
    marked = markers.of_test(item)
    patches = "plain" in marked or "monkeypatch" in item.fixturenames
    return bool(os.environ.get(BUILD)) and "simulation" in marked and markers.suite(marked) == "system" and not patches


def run(item: pytest.Function) -> None:
    """Run a test on the compiled build, and fail unless it passes there."""
    global _child
    if _child is None:
        environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
        (packages,) = Path(environment.pop(BUILD)).parents[1].glob("lib/python*/site-packages")
        environment["PYTHONPATH"] = str(packages)
        command = [sys.executable, __file__, str(item.path)]
        _child = subprocess.Popen(command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
    try:
        print(item.nodeid, file=_child.stdin, flush=True)
        answer = _child.stdout.readline()
        assert answer, f"the compiled build's pytest has exited with status {_child.wait()}"
    except BaseException:
        # After a timeout, the late answer would be taken for that of the next test.
        stop()
        raise
    if problems := json.loads(answer):
        pytest.fail("\n".join(["on the compiled build:", *problems]), pytrace=False)


def stop() -> None:
    """End the second pytest, if there is one."""
    global _child
    if _child is not None:
        _child.kill()
        _child.communicate()
        _child = None


class Child:
    """The plugin of the second pytest. It answers each id with the reports of the phases that did not pass."""

    def __init__(self) -> None:
        self.ids, self.answers = os.fdopen(os.dup(0)), os.fdopen(os.dup(1), "w")
        os.dup2(2, 1)
        self.problems: list[str] = []

    def pytest_runtestloop(self, session: pytest.Session) -> bool:
        items = {item.nodeid: item for item in session.items}
        # Without items the file could not be imported, which pytest prints when it exits.
        for line in self.ids if items else ():
            self.problems = []
            session.ihook.pytest_runtest_protocol(item=items[line.removesuffix("\n")], nextitem=None)
            print(json.dumps(self.problems), file=self.answers, flush=True)
        return True

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if not report.passed:
            self.problems.append(report.longreprtext + report.capstdout)


if __name__ == "__main__":
    sys.exit(pytest.main(["-qq", "-p", "no:cacheprovider", sys.argv[1]], plugins=[Child()]))
