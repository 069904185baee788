"""Finds the source files that a type checker reads for some modules: all that they import, directly or not."""

import ast
from collections.abc import Iterable, Iterator
from pathlib import Path


def import_closure(source: Path, modules: Iterable[Path]) -> set[Path]:
    """Return the files `modules`, their packages, and everything below `source` that these import.

    Imports inside functions and under conditions count too.
    """
    found: set[Path] = set()
    pending = [module.relative_to(source).with_suffix("").parts for module in modules]
    seen: set[tuple[str, ...]] = set()
    while pending:
        name = pending.pop()
        if not name or name in seen:
            continue
        seen.add(name)
        pending.append(name[:-1])
        for file in _files(source.joinpath(*name)):
            found.add(file)
            pending += _imported(file, file.parent.relative_to(source).parts)
    return found


def _files(stem: Path) -> list[Path]:
    """Return the sources and stubs of the module or package at `stem`."""
    candidates = [stem.with_suffix(".py"), stem.with_suffix(".pyi"), stem / "__init__.py", stem / "__init__.pyi"]
    return [file for file in candidates if file.is_file()]


def _imported(file: Path, package: tuple[str, ...]) -> Iterator[tuple[str, ...]]:
    """Yield each dotted name that `file` imports, whether or not it is a module."""
    for node in ast.walk(ast.parse(file.read_bytes(), file)):
        if isinstance(node, ast.Import):
            for alias in node.names:
                yield tuple(alias.name.split("."))
        elif isinstance(node, ast.ImportFrom):
            parent = package[: len(package) + 1 - node.level] if node.level else ()
            if node.module:
                parent += tuple(node.module.split("."))
            for alias in node.names:
                yield (*parent, alias.name)
