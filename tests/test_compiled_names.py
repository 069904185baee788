"""mypyc gives each local name one type, although mypy lets every `except ... as NAME` redefine it.

A second exception type under the same name raises TypeError, and only in the compiled build.
"""

import ast
import re
from collections import defaultdict
from pathlib import Path

import compiling

PACKAGE = Path(__file__).parents[1] / "src/totemd"


def conflicts(source):
    """Yield the function and name wherever an exception's name is also used for another type."""
    if not re.search(r" as \w+:", source):
        return
    for function in ast.walk(ast.parse(source)):
        if isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef):
            uses = defaultdict(set)
            for node in ast.walk(function):
                if isinstance(node, ast.ExceptHandler) and node.name:
                    uses[node.name].add(ast.unparse(node.type))
                elif isinstance(node, ast.arg):
                    uses[node.arg].add(None)
                elif isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store):
                    uses[node.id].add(None)
            yield from ((function.name, name) for name, types in uses.items() if len(types) > 1)


def test_a_reused_name_is_found():
    assert list(conflicts("def f():\n try: pass\n except A as e: pass\n except B as e: pass")) == [("f", "e")]


def test_compiled_functions_use_one_name_per_exception_type():
    files = {
        file for pattern in compiling.HOT for each in compiling.alternatives(pattern) for file in PACKAGE.glob(each)
    }
    assert len(files) > 100
    assert [(str(file), *each) for file in sorted(files) for each in conflicts(file.read_text())] == []
