"""The example programs work as described."""

import os
import re
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from totemd_lab.configuration import RingSettings
from totemd_lab.loopback import stores
from totemd_lab.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.forked]

ROOT = Path(__file__).parents[2]
COUNTER = ROOT / "examples" / "replicated_counter.py"


class Counter:
    """The counter example, connected to one node's store."""

    def __init__(self, store, output):
        self.path = output
        self.process = subprocess.Popen(
            [sys.executable, str(COUNTER), str(store.socket)],
            stdin=subprocess.PIPE, stdout=output.open("w"), stderr=subprocess.STDOUT, text=True,
        )  # fmt: skip
        assert self.process.stdin is not None
        self.input = self.process.stdin

    def add(self, number):
        self.input.write(f"{number}\n")
        self.input.flush()

    def says(self, text):
        return [*self.path.read_text().splitlines(), ""][-2:][0] == text

    def close(self):
        self.input.close()
        self.process.kill()
        self.process.wait()


def wait(counters, text):
    found = wait_until(lambda: all(counter.says(text) for counter in counters), 20)
    assert found, [counter.path.read_text() for counter in counters]


@pytest.mark.root
def test_replicas_converge_after_a_partition(make_lab, tmp_path):
    lab = make_lab("TTT", RingSettings(token_ms=600, token_coefficient_ms=0))
    lab.start()
    lab.wait_formed()
    with ExitStack() as stack:
        found = stack.enter_context(stores([node.socket for node in lab.nodes], tmp_path))
        first, second, third = counters = [Counter(store, store.log.with_name("counter")) for store in found]
        for counter in counters:
            stack.callback(counter.close)
        wait(counters, "value: 0")
        third.add(5)
        wait(counters, "value: 5")
        lab.partition(lab.nodes[:2], lab.nodes[2:])
        lab.wait_formed(lab.nodes[:2])
        lab.wait_formed(lab.nodes[2:])
        third.add(100)
        wait([third], "100 is not added: the cluster has no quorum (no_quorum)")
        assert "value: 5 (no_quorum)" in third.path.read_text()
        first.add(2)
        second.add(-1)
        wait([first, second], "value: 6")
        lab.heal()
        wait(counters, "value: 6")


def test_the_readme_example_receives_its_own_message(make_loopback):
    lab = make_loopback(1)
    lab.start()
    lab.wait_formed()
    (program,) = re.findall(r"^```python\n(.*?)^```$", (ROOT / "README.md").read_text(), re.M | re.S)
    with subprocess.Popen(
        [sys.executable, "-u", "-c", program],
        env={**os.environ, "TOTEMD_SOCKET": str(lab.nodes[0].socket)},
        stdout=subprocess.PIPE,
        text=True,
    ) as running:
        try:
            lines = [next(running.stdout) for _ in range(3)]
        finally:
            running.kill()
    assert lines[0].startswith("Status(")
    assert "hello, everybody" in lines[2]
