"""Tracebacks of the compiled build name the installed files and the right lines.

tests/test_record_expansion.py checks the position of all other code in these modules.
"""

import ast
import json
import re
import subprocess
import sys
from pathlib import Path

import pytest

from compiling import hot_modules
from totemd_lab.places import PYTHON
from totemd_lab.requirements import require_compiled

SOURCE = Path(__file__).parents[2] / "src"

FRAMES = """
import json, pkgutil, sys, traceback
for name, arguments in json.load(sys.stdin):
    try:
        pkgutil.resolve_name(name)(*eval(arguments))
    except Exception as error:
        frames = traceback.extract_tb(error.__traceback__)[1:]
        print(json.dumps([(one.filename, one.lineno, one.name, one.line) for one in frames]))
"""

pytestmark = [pytest.mark.gate, pytest.mark.slow, pytest.mark.long]


def tracebacks(python, calls):
    """Make each (function name, source of its arguments) call, and return the frames of its error."""
    # In this directory, a relative path would find the source too.
    done = subprocess.run([python, "-c", FRAMES], input=json.dumps(calls), cwd="/", capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    return [json.loads(line) for line in done.stdout.splitlines()]


def checked_functions(tree):
    """Yield (name, definition) of the functions and constructors that reject `object()` before they run."""
    for one in tree.body:
        members = one.body if isinstance(one, ast.ClassDef) and not one.decorator_list else []
        for function in [one, *(each for each in members if getattr(each, "name", "") == "__init__")]:
            if isinstance(function, ast.FunctionDef) and not function.decorator_list:
                types = [ast.unparse(each.annotation) for each in function.args.args if each.annotation]
                checked = any(re.fullmatch(r"int|str|bytes|float|NodeId|(list|dict)\[.*\]", each) for each in types)
                if checked and all(function.args.kw_defaults):
                    yield one.name, function, len(types)


def test_errors_name_the_definition_in_the_installed_file():
    require_compiled()
    calls, expected, modules = [], [], hot_modules(SOURCE / "totemd")
    for path in modules:
        relative, text = path.relative_to(SOURCE), path.read_text()
        module = ".".join(relative.with_suffix("").parts).removesuffix(".__init__")
        for name, function, count in checked_functions(ast.parse(text)):
            calls.append((f"{module}:{name}", f"[object()] * {count}"))
            expected.append((relative, function.lineno, function.name, text.split("\n")[function.lineno - 1].strip()))
    (installed,) = Path(PYTHON).parents[1].glob("lib/python*/site-packages")
    found = [(Path(file).relative_to(installed), *rest) for ((file, *rest),) in tracebacks(PYTHON, calls)]
    assert found == expected
    assert len({file for file, *_ in found}) > len(modules) / 2


def test_errors_from_within_functions_have_the_same_frames_in_both_builds():
    require_compiled()
    calls = [
        (f"totemd.wire.{path.stem}:{one.name}", "[b'']")
        for path in hot_modules(SOURCE / "totemd")
        for one in (ast.parse(path.read_text()).body if path.parent.name == "wire" else ())
        if isinstance(one, ast.FunctionDef)
        and one.name.startswith("decode")
        and [ast.unparse(each.annotation) for each in one.args.args] == ["bytes"]
    ]
    plain, compiled = (
        [[(Path(file).parts[-2:], *rest) for file, *rest in frames] for frames in tracebacks(python, calls)]
        for python in (sys.executable, PYTHON)
    )
    assert compiled == plain
    assert len(plain) >= 3
