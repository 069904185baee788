"""Judges the writes that clients report: none that was acknowledged may be lost. Also times writes."""

import json
import threading
import time
from bisect import bisect
from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from itertools import pairwise
from pathlib import Path
from typing import Any

from totemd.client import TotemdClientError, open_files
from totemd_lab.booted import BootedNode

_PAUSE_S = 0.2


def read_reports(file: Path, since: float = 0) -> list[list[Any]]:
    """Return the entries after the time `since` from a chronological log of JSON arrays that start with a time."""
    lines = file.read_text().split("\n")[:-1] if file.exists() else []
    first = bisect(lines, since, key=lambda line: json.loads(line)[0])
    return list(json.loads(f"[{','.join(lines[first:])}]"))


def lost_writes(node: str, acknowledged: Iterable[str], stored: Iterable[str]) -> Iterator[str]:
    """Yield a violation if `node` has not stored all acknowledged writes."""
    if lost := set(acknowledged) - set(stored):
        yield f"{node} lacks {len(lost)} acknowledged writes: {sorted(lost)[:5]}"


def longest_gap_s(times: Iterable[float], start: float, end: float) -> float:
    """Return the longest time without a success between `start` and `end`. `times` begin after `start`."""
    return max(later - earlier for earlier, later in pairwise([start, *(at for at in times if at < end), end]))


@contextmanager
def timed_writes(nodes: Sequence[BootedNode]) -> Iterator[list[float]]:
    """Keep writing a small file on each node. The list gets the seconds that each write took, with its retries."""
    waits_s: list[float] = []
    over = threading.Event()

    def write(node: BootedNode) -> None:
        began = time.monotonic()
        while not over.is_set():
            with suppress(TotemdClientError), open_files(str(node.path("/run/totemd-files/files.sock"))) as files:
                while not over.is_set():
                    files.put(f"/timed-{node.name}", str(began).encode(), timeout_s=5)
                    waits_s.append(time.monotonic() - began)
                    over.wait(_PAUSE_S)
                    began = time.monotonic()
            over.wait(_PAUSE_S)
        waits_s.append(time.monotonic() - began)

    with ThreadPoolExecutor(len(nodes)) as pool:
        writers = [pool.submit(write, node) for node in nodes]
        try:
            yield waits_s
        finally:
            over.set()
    for writer in writers:
        writer.result()
