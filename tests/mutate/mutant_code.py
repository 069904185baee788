"""Puts changed code into this process, without writing to the source tree."""

import ast
import builtins
import gc
from collections.abc import Iterator, Mapping, Set
from importlib.machinery import SourceFileLoader
from types import CodeType, FunctionType

reached: set[str] = set()
"""The probes that have run, as FILE:LINE. Line 0 stands for any function in the file."""


def import_instead(modules: Mapping[str, CodeType]) -> None:
    """Make later imports of these files use the given code."""
    get_code = SourceFileLoader.get_code
    SourceFileLoader.get_code = lambda loader, name: modules.get(loader.path) or get_code(loader, name)


def with_probes(file: str, source: str, lines: Set[int]) -> CodeType:
    """Compile a module so that it reports when these lines are about to run. Tracing would triple the tests' time."""

    def probe(line: int, beside: ast.stmt) -> ast.stmt:
        call = ast.parse(f"__reached__({f'{file}:{line}'!r})").body[0]
        for node in ast.walk(call):
            ast.copy_location(node, beside)
        return call

    builtins.__reached__ = reached.add
    tree = ast.parse(source)
    nodes = list(ast.walk(tree))
    blocks = [value for node in nodes for _, value in ast.iter_fields(node) if isinstance(value, list)]
    statements = [(each, block) for block in blocks for each in block if isinstance(each, ast.stmt)]
    for line in lines:
        innermost, block = [pair for pair in statements if pair[0].lineno <= line <= pair[0].end_lineno][-1]
        block.insert(block.index(innermost), probe(line, innermost))
    for node in nodes:
        if isinstance(node, ast.FunctionDef):
            node.body.insert(ast.get_docstring(node) is not None, probe(0, node))
    return compile(tree, file, "exec")


def replace_functions(module: CodeType) -> None:
    """Give the functions of an imported module the code that they have in a changed version of it."""
    changed = {code.co_qualname: code for code in _nested(module) if "<" not in code.co_qualname}
    gc.unfreeze()
    for function in gc.get_objects():
        if type(function) is FunctionType and function.__code__.co_filename == module.co_filename:
            function.__code__ = changed.get(function.__code__.co_qualname, function.__code__)
    gc.freeze()


def _nested(code: CodeType) -> Iterator[CodeType]:
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield constant
            yield from _nested(constant)
