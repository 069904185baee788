"""Keeps results in build/mutate for as long as their tests stay the same."""

import json
import re
from collections.abc import Iterable
from functools import cache
from hashlib import sha256
from pathlib import Path
from typing import Any

from safety_cores import TESTS

DIRECTORY = TESTS.parent / "build" / "mutate"


def digest(files: Iterable[Path]) -> str:
    return sha256(b"".join(file.read_bytes() for file in sorted(files))).hexdigest()[:12]


def file_of(test: str) -> str:
    return test.partition("::")[0]


@cache
def _helpers(file: Path) -> list[Path]:
    """Return the modules of the tests and of the simulator that a file uses directly."""
    candidates = [directory / "conftest.py" for directory in file.parents if TESTS in directory.parents]
    for module, names in re.findall(r"^(?:from|import) ([\w.]+)(?: import (.*))?", file.read_text(), re.MULTILINE):
        for root in (file.parent, TESTS / "lab"):
            path = root / module.replace(".", "/")
            candidates += [path.with_suffix(".py"), *(path / f"{name}.py" for name in names.split(", "))]
    return [candidate for candidate in candidates if candidate.is_file()]


@cache
def _version(test_file: str) -> str | None:
    files = [TESTS.parent / test_file]
    if not files[0].is_file():
        return None
    for file in files:
        files += set(_helpers(file)).difference(files)
    return digest(files)


class Results:
    """A result for each test, in a file to which forked processes append."""

    def __init__(self, name: str) -> None:
        self._path = DIRECTORY / f"{sha256(name.encode()).hexdigest()[:16]}.jsonl"
        self._path.touch()

    def add(self, results: dict[str, Any]) -> None:
        rows = [[test, _version(file_of(test)), result] for test, result in results.items()]
        # One write, so that the lines of several processes do not mix.
        with self._path.open("ab", buffering=0) as file:
            file.write(json.dumps(rows).encode() + b"\n")

    def read(self) -> dict[str, Any]:
        """Return the results of the tests that have not changed since, nor have their helpers."""
        *complete, _ = self._path.read_text().split("\n")
        rows = (row for line in complete for row in json.loads(line))
        return {test: result for test, version, result in rows if version == _version(file_of(test))}
