"""The compiled build behaves like the pure Python one; in the simulator, byte for byte."""

import os
import re
import shutil
import subprocess
import sys
import tomllib
from importlib import metadata
from pathlib import Path

import pytest

from totemd import __version__
from totemd_lab.places import PYTHON
from totemd_lab.requirements import refuse, require_compiled

pytestmark = [pytest.mark.slow, pytest.mark.installs]

ROOT = Path(__file__).parents[2]
GENERATED = r"\.dist-info/|/man8/|/web/docs/|/__pycache__/"

PLAY = """
import gc
from simulator.schedules.faults import PRESETS
from simulator.run import run_seed
from simulator.trace import Trace
import totemd.totem.core
print(totemd.totem.core.__file__)
# Nothing in a world is garbage before all of it is.
gc.disable()
for faults, seeds in (("all", range(1, 21)), ("sealed", range(1, 6)), ("files", range(1, 6))):
    for seed in seeds:
        outcome = run_seed(seed, nodes=(2, 9), faults=PRESETS[faults], trace=Trace())
        print(outcome.trace_digest, len(outcome.violations))
        del outcome
        gc.collect()
"""

WHOLE = """
import inspect, pkgutil, sys
from importlib import import_module
import totemd
from totemd.knet.compression import load

for module in pkgutil.walk_packages(totemd.__path__, "totemd."):
    if module.name != "totemd.testing.fixtures":  # It needs pytest.
        import_module(module.name)
compiled = {name for name, module in sys.modules.items() if str(getattr(module, "__file__", "")).endswith(".so")}
for name in sorted({name for name in sys.modules if name.startswith("totemd")} - compiled):
    for one in vars(sys.modules[name]).values():
        if inspect.isclass(one) and one.__module__ == name:
            for base in one.__mro__:
                if base.__module__.startswith("totemd") and base.__module__ in compiled:
                    print(f"{name}.{one.__name__} is plain, its base {base.__name__} compiled")
for name in sorted(name for name in compiled if name.startswith("totemd")):
    for one in vars(sys.modules[name]).values():
        if inspect.isclass(one) and one.__module__ == name and issubclass(one, BaseException):
            print(f"{name}.{one.__name__} is a compiled exception")
for model in ("zlib", "lzma", "bzip2"):
    one = load(model)
    assert one.expand(one.compress(bytes(1000), 1)) == bytes(1000)
print(len(compiled) > 50)
"""
"""A script that finds code that mypyc compiles without warning but that fails at run time."""


def build_wheel(into: Path, **environment: str) -> subprocess.CompletedProcess[str]:
    """Build the wheel with pip, as users do, and unpack it into `into`/unpacked."""
    pip = [sys.executable, "-m", "pip", "wheel", "--no-deps", "--no-build-isolation", "--wheel-dir", str(into)]
    environment = {**{name: value for name, value in os.environ.items() if name != "TOTEMD_COMPILE"}, **environment}
    done = subprocess.run([*pip, str(ROOT)], env=environment, capture_output=True, text=True, check=False)
    for wheel in into.glob("*.whl"):
        shutil.unpack_archive(wheel, into / "unpacked", "zip")
    return done


def version(source: Path) -> str:
    command = [sys.executable, "-m", "totemd.cli.ctl", "--version"]
    done = subprocess.run(command, env=os.environ | {"PYTHONPATH": str(source)}, capture_output=True, text=True)
    return done.stdout


@pytest.mark.parametrize(
    ("compiler", "why"),
    [("/no/cc", "there is no C compiler (/no/cc)"), ("false", "the C compiler (false) fails")],
)
def test_without_a_compiler_the_package_is_plain_and_says_why(tmp_path: Path, compiler: str, why: str) -> None:
    done = build_wheel(tmp_path, CC=compiler)
    assert done.returncode == 0, done.stderr
    assert [wheel.name for wheel in tmp_path.glob("*.whl")] == [f"totemd-{__version__}-py3-none-any.whl"]
    assert version(tmp_path / "unpacked") == f"totemctl {__version__} (plain Python: {why})\n"


def test_required_compilation_fails_without_a_compiler(tmp_path: Path) -> None:
    done = build_wheel(tmp_path, CC="false", TOTEMD_COMPILE="1")
    assert done.returncode != 0
    assert "cannot compile: the C compiler (false) fails" in done.stdout + done.stderr
    assert not list(tmp_path.iterdir())


def test_another_series_of_mypy_does_not_compile(tmp_path: Path) -> None:
    info = tmp_path / "other/mypy-99.0.dist-info"
    info.mkdir(parents=True)
    (info / "METADATA").write_text("Name: mypy\nVersion: 99.0\n")
    done = build_wheel(tmp_path, PYTHONPATH=str(info.parent), PIP_NO_INDEX="1", PIP_FIND_LINKS=str(tmp_path))
    assert done.returncode == 0, done.stderr
    # The series that the tests run with, by the extra "test".
    tested = ".".join(metadata.version("mypy").split(".")[:2])
    assert version(tmp_path / "unpacked").endswith(f"(plain Python: pip cannot fetch mypy {tested})\n")


def test_the_oldest_allowed_hatchling_builds_the_wheel(tmp_path: Path) -> None:
    (wanted,) = tomllib.loads((ROOT / "pyproject.toml").read_text())["build-system"]["requires"]
    oldest = tmp_path / "oldest"
    pip = [sys.executable, "-m", "pip", "install", "--no-deps", "--no-compile", "--target", str(oldest)]
    done = subprocess.run([*pip, wanted.replace(">=", "==")], capture_output=True, text=True, check=False)
    if done.returncode and "Failed to establish a new connection" in done.stderr:
        refuse("needs pip's package index")
    done = build_wheel(tmp_path, PYTHONPATH=str(oldest), TOTEMD_COMPILE="0")
    assert done.returncode == 0, done.stderr
    (info,) = tmp_path.glob("unpacked/*.dist-info")
    assert f"Generator: hatchling {wanted.partition('>=')[2]}" in (info / "WHEEL").read_text()
    assert "License-File: LICENSE" in (info / "METADATA").read_text()


def test_plain_python_build_can_be_requested(tmp_path: Path) -> None:
    done = build_wheel(tmp_path, TOTEMD_COMPILE="0")
    assert done.returncode == 0, done.stderr
    assert version(tmp_path / "unpacked") == f"totemctl {__version__} (plain Python)\n"
    assert unwatched(tmp_path / "unpacked") == [], "add their sources to SHIPPED in the Makefile"


def unwatched(wheel: Path) -> list[Path]:
    """List the files of an unpacked wheel whose change would not make `make test-system` rebuild it."""
    ask = ["make", "--silent", "--no-print-directory", "--eval", "list: ; @find $(SHIPPED) -type f", "list"]
    names = subprocess.run(ask, cwd=ROOT, capture_output=True, text=True, check=True).stdout.splitlines()
    watched = {(ROOT / name).read_bytes() for name in names if "__pycache__" not in name}
    copied = [file for file in wheel.rglob("*") if file.is_file() and not re.search(GENERATED, str(file))]
    return [file for file in copied if file.read_bytes() not in watched]


def play(python: str) -> list[str]:
    done = subprocess.run([python, "-c", PLAY], cwd=ROOT / "tests/lab", capture_output=True, text=True, timeout=400)
    assert done.returncode == 0, done.stderr
    return done.stdout.splitlines()


@pytest.mark.gate
def test_no_plain_class_inherits_from_a_compiled_class() -> None:
    """Such a class cannot be instantiated. Compiled exceptions cannot be pickled."""
    require_compiled()
    done = subprocess.run([PYTHON, "-c", WHOLE], capture_output=True, text=True)
    assert (done.stdout, done.stderr) == ("True\n", "")


def test_the_compiled_build_makes_its_system_calls_in_c() -> None:
    """A missing extension module would go unnoticed otherwise, because the Python twins take over."""
    require_compiled()
    check = """
from totemd.daemon import _syscalls, syscalls
for name in ("receive_many", "send_to_many", "futex_add"):
    assert getattr(syscalls, name) is getattr(_syscalls, name), name
"""
    subprocess.run([PYTHON, "-c", check], check=True)


@pytest.mark.slow
def test_default_build_is_compiled_and_behaves_the_same() -> None:
    require_compiled()
    (their_file, *theirs), (our_file, *ours) = play(PYTHON), play(sys.executable)
    assert "MIT" in Path(their_file).parents[1].joinpath("mypyc-LICENSE.txt").read_text()
    assert their_file.endswith(".so")
    assert our_file.endswith(".py")
    assert theirs == ours
