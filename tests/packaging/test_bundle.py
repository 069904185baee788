"""A release needs nothing of the host that has built it, and has all of Python that it uses."""

import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from debs import ROOT, ran

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.installs]

IMPORT_ALL = """
import ast, importlib, pathlib, sys, sysconfig
available = set(sys.argv[1:])
for file in pathlib.Path(sysconfig.get_path("purelib")).rglob("*.py"):
    for node in ast.walk(ast.parse(file.read_bytes())):
        names = [alias.name for alias in node.names] if isinstance(node, ast.Import) else []
        if isinstance(node, ast.ImportFrom) and not node.level:
            names = [node.module]
        for name in available.intersection(name.partition(".")[0] for name in names):
            importlib.import_module(name)
            print(name)
"""
"""Imports each of the named modules that any file in site-packages imports anywhere."""
AVAILABLE = "import importlib.util, sys; print(*filter(importlib.util.find_spec, sys.stdlib_module_names))"
USE_LIBRARIES = """
import bz2, ctypes, curses, hashlib, lzma, sqlite3, ssl, sys, zlib
ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
print(sys.prefix, ssl.get_default_verify_paths().openssl_cafile, open("/proc/self/maps").read(), sep="\\n")
"""


def carry(python, tree):
    for script in ("carry_python.py", "carry_libraries.py"):
        ran(python, "-I", ROOT / "packaging" / script, tree)


def test_the_standard_library_has_all_that_totemd_and_its_libraries_import(packages, tmp_path):
    ran("dpkg-deb", "--extract", packages["totemd"], tmp_path)
    release = tmp_path / "usr/lib/totemd/package"
    available = ran(sys.executable, "-c", AVAILABLE).split()
    assert {"pdb", "sqlite3", "curses"} <= set(ran(release / "bin/python3", "-IBc", IMPORT_ALL, *available).split())
    assert not [name for name in ("tkinter", "test", "ensurepip", "pip") if list(release.glob(f"lib/*/**/{name}"))]


# Debian's has the libraries of the system, as pyenv's does.
@pytest.mark.parametrize("python", [sys._base_executable, "/usr/bin/python3"], ids=["the tests'", "Debian's"])
def test_a_carried_python_loads_only_the_c_library_from_outside(python, tmp_path):
    carry(Path(python).resolve(), tmp_path / "built")
    tree = (tmp_path / "built").rename(tmp_path / "moved")
    prefix, certificates, *maps = ran(tree / "bin/python3", "-IBc", USE_LIBRARIES).splitlines()
    assert prefix == str(tree)
    assert certificates.startswith(("/usr/", "/etc/"))
    code = {Path(line.split()[5]) for line in maps if " r-xp " in line and "/" in line}
    outside = {file.name for file in code if not file.is_relative_to(tree)}
    assert not [name for name in outside if not re.match(r"ld-|lib(c|m|dl|pthread|rt|util|gcc_s)\.so", name)]
    assert any(file.name.startswith("libsqlite3") or file.name == "python3" for file in code)


def test_no_binary_names_a_home_directory(tmp_path):
    """A library from there is linked by its absolute path, and has its configuration there, as OpenSSL does."""
    home = tmp_path / "home/.pyenv"
    (home / "lib").mkdir(parents=True)
    (tmp_path / "own.c").write_text(f'const char *settings(void) {{ return "{home}/ssl/own.cnf"; }}')
    (tmp_path / "user.c").write_text("const char *settings(void); const char *ask(void) { return settings(); }")
    tree = tmp_path / "tree"
    python = Path(sys._base_executable).resolve()
    ran(python, "-I", ROOT / "packaging/carry_python.py", tree)
    (module,) = (packages / "user.so" for packages in tree.glob("lib/*/site-packages"))
    ran("gcc", "-shared", "-fPIC", "-o", home / "lib/libown.so", tmp_path / "own.c")
    ran(
        "gcc", "-shared", "-fPIC", "-o", module, tmp_path / "user.c", f"-L{home}/lib", f"-Wl,-rpath,{home}/lib", "-lown"
    )
    ran(python, "-I", ROOT / "packaging/carry_libraries.py", tree)
    shutil.rmtree(home)

    ask = "import ctypes, sys; ask = ctypes.CDLL(sys.argv[1]).ask; ask.restype = ctypes.c_char_p; print(ask().decode())"
    assert Path(ran(tree / "bin/python3", "-IBc", ask, module).strip()) == Path("/usr/ssl/own.cnf")
    directories = [directory for directory in (str(home), sys.base_prefix) if not directory.startswith("/usr")]
    search = ["grep", "-rlF", "\n".join(directories), tree]
    assert subprocess.run(search, capture_output=True, text=True, check=False).stdout == ""
