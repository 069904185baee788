"""Runs many command lines of one installed program, without starting Python for each.

    python command_lines.py PROGRAM <LINES

LINES is a JSON list of argument lists. Prints a JSON list of [status, output, errors]. Each command runs in a process
forked from this one, which has already imported the modules.
"""

import gc
import json
import os
import pkgutil
import runpy
import sys
import tempfile
import traceback
from importlib import import_module
from typing import NoReturn

import totemd.cli


def run(program: str, words: list[str]) -> list[int | str]:
    """Run one command line in a child process; return [status, output, errors]."""
    with tempfile.TemporaryFile("w+") as out, tempfile.TemporaryFile("w+") as errors:
        child = os.fork()
        if child == 0:
            os.dup2(out.fileno(), 1)
            os.dup2(errors.fileno(), 2)
            become(program, words)
        _, status = os.waitpid(child, 0)
        out.seek(0)
        errors.seek(0)
        return [os.waitstatus_to_exitcode(status), out.read(), errors.read()]


def become(program: str, words: list[str]) -> NoReturn:
    """Run the script in this process as the interpreter would, then exit."""
    sys.argv = [program, *words]
    status: object = 0
    try:
        runpy.run_path(program, run_name="__main__")
    except SystemExit as ended:
        status = ended.code or 0
    except BaseException:
        traceback.print_exc()
        status = 1
    sys.stdout.flush()
    sys.stderr.flush()
    os._exit(status if isinstance(status, int) else 1)


def main() -> None:
    program, lines = sys.argv[1], json.load(sys.stdin)
    # Import once here, so that the forked children do not have to.
    for module in pkgutil.walk_packages(totemd.cli.__path__, "totemd.cli."):
        if not module.name.startswith("totemd.cli.web."):
            import_module(module.name)
    gc.freeze()
    print(json.dumps([run(program, words) for words in lines]))


if __name__ == "__main__":
    main()
