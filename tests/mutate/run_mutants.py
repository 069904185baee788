"""Checks that the tests notice random small changes to the safety cores (protocol/, chapter "Proof").

A run that is interrupted continues where it stopped. After a change to a test file, only that file's tests run again.
Delete build/mutate after a change to the tests' helpers.
"""

import argparse
import json
import os
import sys
import tomllib
from collections import Counter
from fnmatch import fnmatch
from functools import cache
from hashlib import sha256
from pathlib import Path
from typing import Any

import mutant_code
import pytest
from forked_tests import forked, run, with_collected
from mutants import SOURCE, Mutant, draw
from safety_cores import CORES

import markers

EQUIVALENT = Path(__file__).with_name("equivalent.toml")
LONGEST_TEST_S = 8.0


@cache
def digest(*files: Path) -> str:
    return sha256(b"".join(file.read_bytes() for file in files)).hexdigest()[:12]


def file_of(test: str) -> Path:
    return Path(test.partition("::")[0])


class Results:
    """A result for each test, in a file to which forked processes append."""

    def __init__(self, directory: Path, name: str) -> None:
        self._path = directory / f"{sha256(name.encode()).hexdigest()[:12]}.jsonl"
        self._path.touch()

    def add(self, test: str, result: Any) -> None:
        with self._path.open("a") as file:
            print(json.dumps([test, digest(file_of(test)), result]), file=file)

    def read(self) -> dict[str, Any]:
        """Return the results of the tests whose files have not changed since."""
        rows = (row for row in map(json.loads, self._path.read_text().splitlines()) if file_of(row[0]).exists())
        return {test: result for test, version, result in rows if version == digest(file_of(test))}


class Trial:
    """The mutants of one core, and its tests."""

    def __init__(self, core: str, mutants: list[Mutant], directory: Path, budget_s: float) -> None:
        self.mutants = [mutant for mutant in mutants if mutant.core == core and mutant.compiled()]
        self._budget_s = budget_s
        self._patterns = {
            str(file): f"{file}::{names or '*'}"
            for files, _, names in (pattern.partition("::") for pattern in CORES[core].tests)
            for file in sorted(Path("tests").glob(files))
            if not markers.is_realtime(markers.of_file(file))
        }
        self._baseline = Results(directory, core)
        self._run_at_import = directory / f"{core}.imported"
        self._outcomes = {mutant: Results(directory, mutant.source) for mutant in self.mutants}

    def caught_by(self, mutant: Mutant) -> str | None:
        return next((test for test, passed in self._outcomes[mutant].read().items() if not passed), None)

    def run(self) -> None:
        forked(self._measure)
        imported = self._run_at_import.read_text().splitlines()
        early = [mutant for mutant in self.mutants if f"{SOURCE / mutant.path}:{mutant.line}" in imported]

        def try_others(items: list[pytest.Item]) -> None:
            for mutant in self.mutants:
                if mutant not in early and (tests := self._remaining(mutant, at_import=False)):
                    self._try(mutant, tests, items)

        forked(with_collected, self._patterns, try_others)
        for mutant in early:
            if tests := self._remaining(mutant, at_import=True):
                forked(self._import_and_try, mutant, tests)

    def _measure(self) -> None:
        """Record each test's CPU time on the original code, and the mutated lines that it reaches."""

        def measure(items: list[pytest.Item]) -> None:
            mutant_code.reached.clear()
            for test, passed, cpu_s in run(items, lambda _: LONGEST_TEST_S):
                assert passed, f"{test} fails without a mutant"
                self._baseline.add(test, [cpu_s, sorted(mutant_code.reached)])
                mutant_code.reached.clear()

        def unmeasured(items: list[pytest.Item]) -> list[pytest.Item]:
            measured = self._baseline.read()
            return [item for item in items if item.nodeid not in measured and self._counts(item)]

        def measure_all(items: list[pytest.Item]) -> None:
            self._run_at_import.write_text("\n".join(mutant_code.reached))
            while not forked(measure, unmeasured(items)):
                too_long = unmeasured(items)[0].nodeid
                print(f"left out for its length: {too_long}")
                self._baseline.add(too_long, [LONGEST_TEST_S, []])

        for path in {mutant.path for mutant in self.mutants}:
            file, lines = SOURCE / path, {mutant.line for mutant in self.mutants if mutant.path == path}
            mutant_code.import_instead({str(file): mutant_code.with_probes(str(file), file.read_text(), lines)})
        assert with_collected(self._patterns, measure_all), "the tests cannot be collected"

    def _counts(self, item: pytest.Item) -> bool:
        # Load can fail a test in real time, and a harmless mutant can hide a planted fault.
        if markers.is_realtime(markers.of_test(item)) or "planted" in item.name:
            return False
        return fnmatch(item.nodeid, self._patterns[str(file_of(item.nodeid))])

    def _remaining(self, mutant: Mutant, at_import: bool) -> dict[str, float]:
        """Return the tests that have yet to run, with their CPU times: the cheapest that fit into the budget."""
        done = self._outcomes[mutant].read()
        if not all(done.values()):
            return {}
        probe = f"{SOURCE / mutant.path}:{0 if at_import else mutant.line}"
        # Any test may depend on a constant. Those that call its module come first.
        candidates = [
            (probe not in reached and cpu_s > 0.05, cpu_s, test)
            for test, (cpu_s, reached) in self._baseline.read().items()
            if probe in reached or (at_import and cpu_s < LONGEST_TEST_S)
        ]
        tests, total_s = {}, 0.0
        for _, cpu_s, test in sorted(candidates):
            total_s += cpu_s
            if total_s <= self._budget_s and test not in done:
                tests[test] = cpu_s
        return tests

    def _import_and_try(self, mutant: Mutant, tests: dict[str, float]) -> None:
        mutant_code.import_instead({str(SOURCE / mutant.path): mutant.compiled()})
        if not with_collected(self._patterns, lambda items: self._try(mutant, tests, items)):
            self._outcomes[mutant].add("tests/conftest.py::import", False)

    def _try(self, mutant: Mutant, tests: dict[str, float], items: list[pytest.Item]) -> None:
        outcomes, by_id = self._outcomes[mutant], {item.nodeid: item for item in items}
        # A test whose id contains a mutated constant has another id now.
        chosen = [by_id[test] for test in tests if test in by_id]

        def until_failure() -> None:
            mutant_code.replace_functions(mutant.compiled())
            for test, passed, _ in run(chosen, lambda test: 3 + 5 * tests[test]):
                outcomes.add(test, passed)
                if not passed:
                    return

        if not forked(until_failure):
            done = outcomes.read()
            outcomes.add(next(f"{item.nodeid} (CPU limit)" for item in chosen if item.nodeid not in done), False)
        print(f"{mutant.path}:{mutant.line}: {self.caught_by(mutant) or 'not caught'}")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--core", action="append", choices=CORES, help="try only this core's part of the sample")
    parser.add_argument("--count", type=int, default=300, help="the size of the sample (default: 300)")
    parser.add_argument("--seed", type=int, default=1, help="selects the sample (default: 1)")
    parser.add_argument("--budget", type=float, default=8, help="CPU seconds of tests for each mutant (default: 8)")
    options = parser.parse_args()
    os.chdir(markers.ROOT)
    sys.stdout.reconfigure(line_buffering=True)
    directory = Path(
        "build/mutate", f"{digest(*sorted(SOURCE.rglob('*.py')))}-{options.seed}-{options.count}"
    ).absolute()
    directory.mkdir(parents=True, exist_ok=True)
    sample = directory / "sample.json"
    if not sample.exists():
        forked(lambda: sample.write_text(json.dumps(draw(options.count, options.seed))))
    mutants = [Mutant(*row) for row in json.loads(sample.read_text())]
    equivalent = tomllib.loads(EQUIVALENT.read_text())

    trials = {core: Trial(core, mutants, directory, options.budget) for core in options.core or CORES}
    for trial in trials.values():
        trial.run()
    verdicts: dict[str, Counter[str]] = {core: Counter() for core in trials}
    for core, trial in trials.items():
        for mutant in sorted(trial.mutants):
            verdict = "caught" if trial.caught_by(mutant) else "equivalent" if mutant.key in equivalent else "survived"
            verdicts[core][verdict] += 1
            if verdict == "survived":
                print(f"survived in line {mutant.line}: {mutant.key}")
    verdicts["total"] = sum(verdicts.values(), Counter())
    for name, of in verdicts.items():
        print(
            f"{name}: {of['caught']} of {of.total()} caught, {of['equivalent']} equivalent, {of['survived']} survived"
        )
    return int(verdicts["total"]["survived"] > 0)


if __name__ == "__main__":
    sys.exit(main())
