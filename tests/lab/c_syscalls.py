"""The extension module daemon/_syscalls.c, compiled on its own for tests."""

import os
import shlex
import subprocess
import sysconfig
import tempfile
from functools import cache
from importlib.machinery import ExtensionFileLoader
from importlib.util import module_from_spec, spec_from_file_location
from pathlib import Path
from typing import Any

from compiling import CannotCompile, c_compiler, check_compiler
from totemd import daemon
from totemd_lab.requirements import refuse

FLAGS = "TOTEMD_TEST_CFLAGS"
"""The environment variable with extra compiler flags."""


@cache
def c_syscalls() -> Any:
    """Return the compiled module, or skip the test if there is no compiler."""
    try:
        check_compiler()
    except CannotCompile as error:
        refuse(str(error))
    with tempfile.TemporaryDirectory() as directory:
        library = f"{directory}/_syscalls{sysconfig.get_config_var('EXT_SUFFIX')}"
        flags = ["-Wall", "-Wextra", "-Werror", "-O1", *shlex.split(os.environ.get(FLAGS, ""))]
        source = Path(daemon.__path__[0]) / "_syscalls.c"
        subprocess.run([*c_compiler(), *flags, "-shared", "-fPIC", source, "-o", library], check=True)
        loader = ExtensionFileLoader("_syscalls", library)
        specification = spec_from_file_location("_syscalls", library, loader=loader)
        assert specification is not None
        module = module_from_spec(specification)
        loader.exec_module(module)
        return module
