"""Draws mutants with cosmic-ray's operators."""

import warnings
from collections import Counter, defaultdict
from collections.abc import Iterator
from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from types import CodeType
from typing import Any, NamedTuple

from safety_cores import CORES

SOURCE = Path(__file__).parents[2] / "src" / "totemd"


class Mutant(NamedTuple):
    core: str
    path: str
    line: int
    key: str
    """The file, the function and the changed line. It has no line number, so edits elsewhere leave it alone."""
    source: str

    def compiled(self) -> CodeType | None:
        """Return None for a syntax error: cosmic-ray takes the `*` before keyword parameters for a multiplication."""
        with warnings.catch_warnings(action="ignore"), suppress(SyntaxError):
            return compile(self.source, str(SOURCE / self.path), "exec")
        return None


def draw(count: int, seed: int) -> list[Mutant]:
    """Choose places with equal probability, and then one operator for each.

    Otherwise the eleven replacements of each `+`, most of which fail at once, would dominate. Places are ranked by
    a hash, so a change to the code keeps the rest of the sample.
    """
    # Imported late: the processes that run tests need only the result.
    from cosmic_ray.mutating import mutate_code

    def rank(*names: object) -> bytes:
        return sha256(repr((seed, *names)).encode()).digest()

    places = [
        (rank(path, *name), core, path, name, line, choices)
        for core, (patterns, _) in CORES.items()
        for path in {str(file.relative_to(SOURCE)) for pattern in patterns for file in SOURCE.glob(pattern)}
        for name, line, choices in _places((SOURCE / path).read_text())
    ]
    print(f"Drawing {count} of {len(places)} places")
    mutants = []
    for order, core, path, (scope, _, _, repetition), line, choices in sorted(places)[:count]:
        operator, occurrence = min(choices, key=lambda choice: rank(order, type(choice[0]).__name__))
        original = (SOURCE / path).read_text()
        source = mutate_code(original, operator, occurrence)
        changed = next(new for old, new in zip(original.split("\n"), source.split("\n"), strict=False) if old != new)
        key = f"{path} {scope}{f' ({repetition})' if repetition > 1 else ''}: {' '.join(changed.split())}"
        mutants.append(Mutant(core, path, line, key, source))
    return mutants


def _places(source: str) -> Iterator[tuple[tuple[str, str, str, int], int, list[tuple[Any, int]]]]:
    """Yield each place's name and line, and the operators that apply to it, with cosmic-ray's index of the place."""
    from cosmic_ray.ast import ast_nodes, get_ast
    from cosmic_ray.operators.provider import OperatorProvider

    provider = OperatorProvider()
    # Nearly all decorators are `record` and `property`, without which nothing runs.
    operators = [provider[name]() for name in provider if name != "RemoveDecorator" and not provider[name].arguments()]
    lines = source.split("\n")
    occurrences: Counter[Any] = Counter()
    repetitions: Counter[tuple[str, str, str]] = Counter()
    for node in ast_nodes(get_ast(source)):
        if node.type in ("name", "newline", "trailer") or node in (".", ",", ":", "(", ")", "[", "]", "="):
            continue
        found = defaultdict(list)
        for operator in operators:
            for start, _ in operator.mutation_positions(node):
                found[start].append((operator, occurrences[operator]))
                occurrences[operator] += 1
        if not found or any(map(_is_annotation, _ancestry(node))):
            continue
        names = [each.name.value for each in _ancestry(node) if each.type in ("funcdef", "classdef")]
        for (line, column), choices in found.items():
            text = lines[line - 1]
            name = ".".join(reversed(names)) or "module", text.strip(), f"{node.type} {len(text) - column}"
            repetitions[name] += 1
            yield (*name, repetitions[name]), line, choices


def _ancestry(node: Any) -> Iterator[Any]:
    while node.parent is not None:
        yield node
        node = node.parent


def _is_annotation(node: Any) -> bool:
    before = node.get_previous_sibling()
    return bool(before == "->" or (before == ":" and node.parent.type in ("tfpdef", "annassign")))
