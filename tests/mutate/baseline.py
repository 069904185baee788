"""Measures what each test costs and reaches in the original code, and from that chooses the tests for a mutant."""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable
from functools import cache, partial
from pathlib import Path
from typing import Any, NamedTuple

import mutant_code
import pytest
from forked_tests import Items, Report, for_each, forked, isolated, run, with_collected
from mutants import Mutant
from safety_cores import CORES, SOURCE, basic_test_files, files_that_test, sources_of
from stored_results import Results, digest, file_of

import markers

LONGEST_TEST_S = 10.0
_IMPORT = "::import"
"""Ends the name of the entry for what importing a test file reaches."""


class Plan(NamedTuple):
    costs_s: dict[str, float]
    """The tests to run, in this order."""
    at_import: bool
    """Whether the mutated line runs during imports, so that replacing its function afterwards is not enough."""
    omitted: int
    """How many tests did not fit into the budget."""


@cache
def _stored(core: str) -> Results:
    """A change outside the core keeps these. If they are out of date, a mutant can only meet too few tests."""
    return Results(f"baseline {core} {digest(SOURCE / path for path in sources_of(core))}")


def _lines_by_path(probes: Iterable[str], core: str) -> dict[str, str]:
    """Return a hexadecimal mask of the lines for each module of the core."""
    masks: dict[str, int] = defaultdict(int)
    for probe in probes:
        path, _, line = probe.partition(":")
        masks[path] |= 1 << int(line)
    return {path: f"{masks[path]:x}" for path in sources_of(core) if path in masks}


def _files(core: str, prefixes: tuple[str, ...]) -> list[str]:
    return [file for file in files_that_test(core) if file.startswith(prefixes)]


def measure(cores: Collection[str], prefixes: tuple[str, ...], jobs: int) -> None:
    """Run the test files of these cores that begin with a prefix, unless their results are stored."""
    files = set()
    for core in cores:
        known = _stored(core).read()
        files.update(file for file in _files(core, prefixes) if file + _IMPORT not in known)
    realtime = basic_test_files(" ".join(core.realtime for core in CORES.values()), realtime=True)

    def counts(item: pytest.Item) -> bool:
        # A harmless mutant can hide a planted fault.
        if "planted" in item.name or {"plant", "planted", "rewritten"} & set(item.function.__code__.co_names):
            return False
        return file_of(item.nodeid) in realtime or not markers.is_realtime(markers.of_test(item))

    def measure_file(items: Items, file: str) -> None:
        reports = [Report(file + _IMPORT, True, 0.0, list(mutant_code.reached))]
        left = {test: LONGEST_TEST_S for test in items if file_of(test) == file and counts(items[test])}
        while left:
            for report in isolated(partial(run, items, left)):
                del left[report.test]
                if report.passed:
                    reports.append(report)
                else:
                    print(f"left out, because it fails or takes too long without a mutant: {report.test}")
        for core in CORES:
            if file in files_that_test(core):
                _stored(core).add({test: [cost_s, _lines_by_path(probes, core)] for test, _, cost_s, probes in reports})

    def measure_files(items: Items, broken: set[str]) -> None:
        for file in sorted(broken):
            print(f"left out, because it cannot be imported: {file}")
        for_each(sorted(files - broken), partial(measure_file, items), jobs)

    def probe_and_measure() -> None:
        paths = [path for core in CORES for path in sources_of(core)]
        probed = {str(SOURCE / path): partial(mutant_code.with_probes, SOURCE / path, path) for path in paths}
        mutant_code.import_instead(probed)
        with_collected(files, measure_files)

    if files:
        print(f"Measuring {len(files)} test files")
        forked(probe_and_measure)


@cache
def _measured(core: str, prefixes: tuple[str, ...]) -> dict[str, Any]:
    files = set(_files(core, prefixes))
    return {test: result for test, result in _stored(core).read().items() if file_of(test) in files}


def plan(mutant: Mutant, prefixes: tuple[str, ...], budget_s: float) -> Plan:
    """Choose among the tests that reach a mutant's statement, by their promise for their cost."""
    measured = _measured(mutant.core, prefixes)
    probe = mutant_code.probe_before((SOURCE / mutant.path).read_text(), mutant.line)
    in_module = {test: int(masks[mutant.path], 16) for test, (_, masks) in measured.items() if mutant.path in masks}
    reaching = {test for test, mask in in_module.items() if probe is None or mask >> probe & 1}
    at_import = probe is None or any(test.endswith(_IMPORT) for test in reaching)
    # Any test of the core may depend on a constant.
    candidates = {test for test, (_, masks) in measured.items() if masks} if at_import else reaching

    core = CORES[mutant.core]
    likeliest = "tests/" + (core.tests or core.realtime).split()[0]
    topics = Path(mutant.path).with_suffix("").parts[-2:]
    cases: Counter[str] = Counter()
    ranks = {}
    for test in sorted(test for test in candidates if not test.endswith(_IMPORT)):
        function = test.partition("[")[0]
        cases[function] += 1
        closeness = test.startswith(likeliest) + sum(topic in function for topic in topics) + 3 * (test in reaching)
        # Each further case of one function adds less.
        ranks[test] = (measured[test][0] + 0.02) * cases[function] ** 0.5 / 3**closeness

    costs_s = {}
    for test in sorted(ranks, key=ranks.__getitem__):
        cost_s = measured[test][0]
        if cost_s <= budget_s:
            costs_s[test] = cost_s
            budget_s -= cost_s
    return Plan(costs_s, at_import, len(ranks) - len(costs_s))
