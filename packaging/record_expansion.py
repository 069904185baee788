"""Rewrites a module for mypyc, which compiles plain classes well but does not understand the decorator `@record`.

Each record becomes a plain class. Its generated methods take the lines of its docstring and fields, so all other code
keeps its line numbers, and tracebacks match the shipped source. Calls at the end of the module add what needs no speed.

mypyc would also run a `lazy` import at once, so only the type checker gets to see it.
"""

import ast
from typing import Final

SUBCLASSABLE: Final = ("RingId", "Seal", "SyncEngine")
"""Public classes from which plain Python must be able to inherit."""

_ALLOW_SUBCLASSES: Final = "@mypyc_attr(allow_interpreted_subclasses=True)"
# mypy accepts these names before their import, because nothing evaluates them earlier at run time.
_IMPORTS: Final = (
    "from typing import TYPE_CHECKING, ClassVar",
    "if TYPE_CHECKING: from mypy_extensions import mypyc_attr",
    "from totemd.record import complete_compiled",
)


class CannotExpand(Exception):
    """A class has a form that the expansion does not support."""


def expand_records(source: str) -> str:
    """Return the module `source` with each `@record` class expanded in place. Raise CannotExpand."""
    tree = ast.parse(source)
    lines = [*source.split("\n"), ""]
    ending: list[str] = []
    changed = _hide_lazy_imports(tree, lines)
    for node in ast.walk(tree):
        if not isinstance(node, ast.ClassDef):
            continue
        decorators = [_ALLOW_SUBCLASSES] if node.name in SUBCLASSABLE else []
        first = node.decorator_list[0].lineno if node.decorator_list else node.lineno
        if is_record(node):
            if node.bases or node.col_offset or len(node.decorator_list) > 1:
                raise CannotExpand(f"the record {node.name} must be at top level, without a base or another decorator")
            head = _head(node)
            fields = [one for one in head if isinstance(one, ast.AnnAssign)]
            expanded = [*decorators, f"class {node.name}:", *(f"    {line}" for line in _members(node.name, fields))]
            _overwrite(lines, first, head[-1].end_lineno or 0, expanded, node.name)
            declaration = "\n".join([f"class {node.name}:", *(f"    {ast.unparse(one)}" for one in head)])
            ending.append(f"complete_compiled({node.name}, {declaration!r}, globals(), {bool(decorators)})")
            changed = True
        elif decorators:
            _overwrite(lines, first, first, [*decorators, lines[first - 1]], node.name)
            changed = True
    return "\n".join([*lines, *_IMPORTS, *ending, ""]) if changed else source


def _hide_lazy_imports(tree: ast.Module, lines: list[str]) -> bool:
    """Put each lazy import in `lines` under TYPE_CHECKING. Return whether there was one."""
    imports = [node for node in tree.body if isinstance(node, ast.Import | ast.ImportFrom) and node.is_lazy]
    evaluated = _evaluated_names(tree)
    for node in imports:
        if needed := _bound_names(node) & evaluated:
            raise CannotExpand(f"the lazy import {min(needed)} may serve only annotations: import it in the function")
        lines[node.lineno - 1] = "if TYPE_CHECKING: " + lines[node.lineno - 1].removeprefix("lazy ")
    return bool(imports)


def _evaluated_names(node: ast.AST) -> set[str]:
    """Return the names that `node` uses outside annotations and type aliases, unless their function imports them."""
    if isinstance(node, ast.Name):
        return {node.id}
    if isinstance(node, ast.TypeAlias):
        return set()
    annotation = getattr(node, "annotation", None) or getattr(node, "returns", None)
    names = {
        name for child in ast.iter_child_nodes(node) if child is not annotation for name in _evaluated_names(child)
    }
    if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
        return names.difference(*map(_bound_names, ast.walk(node)))
    return names


def _bound_names(node: ast.AST) -> set[str]:
    """Return the names that `node` binds if it is an import."""
    aliases = node.names if isinstance(node, ast.Import | ast.ImportFrom) else []
    return {alias.asname or alias.name.partition(".")[0] for alias in aliases}


def is_record(node: ast.ClassDef) -> bool:
    """Return whether a class has the decorator `@record`."""
    return any(isinstance(one, ast.Name) and one.id == "record" for one in node.decorator_list)


def _head(node: ast.ClassDef) -> list[ast.stmt]:
    """Return the docstrings and fields with which a record's body begins."""
    count = next((at for at, one in enumerate(node.body) if not isinstance(one, ast.AnnAssign | ast.Expr)), None)
    head = node.body[:count]
    if not head or any(isinstance(one, ast.AnnAssign) for one in node.body[len(head) :]):
        raise CannotExpand(f"the record {node.name} must begin with its docstring and all its fields")
    return head


def _members(name: str, fields: list[ast.AnnAssign]) -> list[str]:
    """Return the members of a record that must be compiled, each on one line."""
    names = tuple(ast.unparse(field.target) for field in fields)
    parameters = ", ".join(["self", *map(ast.unparse, fields)])
    settings = "; ".join(f"self.{one} = {one}" for one in names) or "pass"
    equal = " and ".join(f"self.{one} == other.{one}" for one in names) or "True"
    same_class = f"isinstance(other, {name})" + (" and type(self) is type(other)" if name in SUBCLASSABLE else "")
    # Without a trailing comma, a single field is hashed alone, as in `record`.
    values = ", ".join(f"self.{one}" for one in names)
    return [
        f"__match_args__: ClassVar[tuple[str, ...]] = {names!r}",
        f"def __init__({parameters}) -> None: {settings}",
        f"def __eq__(self, other: object) -> bool: return ({equal}) if {same_class} else NotImplemented",
        f"def __hash__(self) -> int: return hash(({values}))",
    ]


def _overwrite(lines: list[str], first: int, last: int, new: list[str], name: str) -> None:
    """Replace the lines `first` to `last`, counted from 1. If `new` is longer, also use an empty line on each side."""
    start, end = first - 1, last
    if end - start < len(new) and start and not lines[start - 1].strip():
        start -= 1
    if end - start < len(new) and not lines[end].strip():
        end += 1
    if end - start < len(new):
        raise CannotExpand(f"the class {name} needs a docstring, and an empty line before it")
    lines[start:end] = new + [""] * (end - start - len(new))
