"""Differential testing: run the same script on a corosync cluster and on a totemd cluster.

The outputs are compared as text after expected differences have been masked. Every mask states its reason.
"""

import contextlib
import difflib
import os
import re
import subprocess
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

from totemd_lab.configuration import RingSettings
from totemd_lab.namespaces import NamespaceCluster, NamespaceNode
from totemd_lab.places import SLOWNESS, LabError, Place, run
from totemd_lab.upstream import ATTEMPTS, aborted, lies_aborted
from totemd_lab.waiting import wait_until, waiting_is_vain_if

SUBJECT = os.environ.get("TOTEMD_LAB_SUBJECT", "T")
"""The kind of daemon compared with corosync. "C" compares corosync with itself, to reveal test noise."""

NODES = 3
SETTINGS = RingSettings(token_ms=800, token_coefficient_ms=0)
PATIENCE_S = 15.0


@dataclass(frozen=True)
class Mask:
    """An allowed difference: matches of `pattern` are replaced ("$" matches at the end of each line)."""

    pattern: str
    replacement: str | Callable[[re.Match[str]], str]
    reason: str


def masked(text: str, masks: Iterable[Mask]) -> str:
    """Apply the masks to the text."""
    for mask in masks:
        text = re.sub(mask.pattern, mask.replacement, text, flags=re.MULTILINE)
    return text


def difference(expected: str, got: str) -> str:
    """Return a unified diff of corosync's and totemd's output; empty if they are equal."""
    lines = difflib.unified_diff(expected.splitlines(), got.splitlines(), "corosync", "totemd", lineterm="", n=4)
    return "\n".join(lines)


class Side:
    """One of the two clusters: a formed ring that serves corosync's IPC sockets."""

    def __init__(self, directory: Path, kind: str, settings: RingSettings) -> None:
        self._directory = directory
        self._settings = settings
        self.kind = kind
        self._generation = 0
        self.lab = self._new_lab()

    def _new_lab(self) -> NamespaceCluster:
        self._generation += 1
        lab = NamespaceCluster(self._directory / f"{self.kind}{self._generation}", self.kind * NODES, self._settings)
        try:
            lab.start()
            wait_ready(lab)
        except BaseException:
            lab.close()
            raise
        return lab

    def play(self, script: Callable[[NamespaceCluster], str]) -> str:
        """Run a script. Retry on a new cluster if corosync aborts because of its own bug."""
        for _ in range(ATTEMPTS - 1):
            try:
                with waiting_is_vain_if(lambda: lies_aborted(self.lab)):
                    self.repair()
                    return self._anonymous(script(self.lab))
            except Exception:
                if not aborted(self.lab):
                    raise
            self.lab.close()
            self.lab = self._new_lab()
        return self._anonymous(script(self.lab))

    def repair(self) -> None:
        """Restart the nodes that an earlier script left stopped."""
        missing = [node for node in self.lab.nodes if not node.running()]
        if missing:
            self.lab.start(missing)
            wait_ready(self.lab)

    def _anonymous(self, text: str) -> str:
        return text.replace(str(self.lab.directory), "DIRECTORY")

    def close(self) -> None:
        self.lab.close()


def _last_pid() -> int:
    return int(Path("/proc/loadavg").read_text().split()[-1])


class Beside:
    """The two clusters, and the comparison."""

    def __init__(self, directory: Path, settings: RingSettings = SETTINGS) -> None:
        self.real = Side(directory / "real", "C", settings)
        try:
            self.subject = Side(directory / "subject", SUBJECT, settings)
        except BaseException:
            self.real.close()
            raise

    def compare(self, script: Callable[[NamespaceCluster], str], masks: Sequence[Mask] = ()) -> None:
        """Run the script on both clusters. Raises AssertionError with a diff if the outputs differ."""
        for _ in range(2):
            first_pid = _last_pid()
            expected = masked(self.real.play(script), masks)
            got = masked(self.subject.play(script), masks)
            found = difference(expected, got)
            # Members are listed by pid, so their order differs if the kernel's pids wrap around on one side.
            if not found or _last_pid() >= first_pid:
                break
        if found:
            raise AssertionError(f"not the same:\n{found}")

    def close(self) -> None:
        """Remove both clusters."""
        self.real.close()
        self.subject.close()


def wait_ready(lab: NamespaceCluster) -> None:
    """Wait until the running nodes form one ring and each serves its IPC sockets."""
    lab.wait_formed()

    def served(node: NamespaceNode) -> bool:
        return tool(node, ["corosync-quorumtool", "-s"]).status == 0

    if not wait_until(lambda: all(map(served, lab.running())), PATIENCE_S):
        raise LabError(f"corosync-quorumtool is not served:\n{lab.describe()}")


@dataclass(frozen=True)
class Output:
    """A command's exit status and output."""

    status: int
    out: str
    err: str

    def __str__(self) -> str:
        parts = [f"status {self.status}\n"]
        parts += [f"{name}:\n{text}" for name, text in (("out", self.out), ("err", self.err)) if text]
        return "".join(part if part.endswith("\n") else part + "\n" for part in parts)


def tool(node: NamespaceNode, argv: Sequence[str], text_in: str = "", timeout_s: float = 20.0) -> Output:
    """Run a command to completion in the node's namespaces."""
    result = run(node.place, argv, text_in=text_in, check=False, timeout_s=timeout_s)
    return Output(result.returncode, result.stdout, result.stderr)


class Located(Protocol):
    """Anything that has a `place` in which commands can run."""

    @property
    def place(self) -> Place: ...


class Watch:
    """A long-running command with captured output and a pipe for input."""

    def __init__(self, node: Located, argv: Sequence[str], output: Path, *, errors: bool = True) -> None:
        self._output = output
        with output.open("wb") as file:
            self._popen = subprocess.Popen(
                node.place.command(["stdbuf", "-oL", *argv]),
                stdin=subprocess.PIPE,
                stdout=file,
                stderr=subprocess.STDOUT if errors else subprocess.DEVNULL,
            )
        self.pid = self._popen.pid
        self._marks: dict[str, int] = {}

    def text(self) -> str:
        """Return the output so far."""
        return self._output.read_text(errors="replace")

    def say(self, line: str) -> None:
        """Write a line to the command's stdin."""
        assert self._popen.stdin is not None
        self._popen.stdin.write(f"{line}\n".encode())
        self._popen.stdin.flush()

    def wait_for(self, pattern: str, timeout_s: float = PATIENCE_S, reader: str = "") -> str:
        """Wait for new output that matches, and return the match. Raises LabError on timeout.

        The next search by the same `reader` starts after the match.
        """
        mark = self._marks.setdefault(reader, 0)
        matched = ""

        def found() -> bool:
            nonlocal matched
            match = re.compile(pattern, re.MULTILINE).search(self.text(), mark)
            if match is not None:
                self._marks[reader] = match.end()
                matched = match[0]
            return match is not None

        if not wait_until(found, timeout_s, 0.01):
            raise LabError(f"nothing printed that matches {pattern!r}: ...{self.text()[mark:]!r}")
        return matched

    def wait(self) -> int:
        """Wait for the command to exit; return its status (negative: killed by that signal)."""
        try:
            return self._popen.wait(PATIENCE_S * SLOWNESS)
        except subprocess.TimeoutExpired:
            raise LabError(f"does not end: {self.text()[-1000:]}") from None

    def kill(self) -> None:
        """SIGKILL. Idempotent."""
        self._popen.kill()
        self._popen.wait()
        if self._popen.stdin is not None:
            with contextlib.suppress(BrokenPipeError):
                self._popen.stdin.close()
