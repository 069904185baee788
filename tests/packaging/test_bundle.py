"""A release needs nothing of the host that has built it, and has all of Python that it uses."""

import os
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
# Debian's has the libraries of the system, as pyenv's does.
PYTHONS = pytest.mark.parametrize("python", [sys._base_executable, "/usr/bin/python3"], ids=["the tests'", "Debian's"])


def files_that_name(tree, *directories):
    foreign = [str(directory) for directory in directories if not Path(directory).is_relative_to("/usr")]
    search = ["grep", "-rlF", "\n".join(foreign), tree]
    return subprocess.run(search, capture_output=True, text=True, check=False).stdout


def carry(python, tree):
    for script in ("carry_python.py", "carry_libraries.py"):
        ran(python, "-I", ROOT / "packaging" / script, tree)


def test_the_standard_library_has_all_that_totemd_and_its_libraries_import(packages, tmp_path):
    ran("dpkg-deb", "--extract", packages["totemd"], tmp_path)
    release = tmp_path / "usr/lib/totemd/package"
    available = ran(sys.executable, "-c", AVAILABLE).split()
    assert {"pdb", "sqlite3", "curses"} <= set(ran(release / "bin/python3", "-IBc", IMPORT_ALL, *available).split())
    assert not [name for name in ("tkinter", "test", "ensurepip", "pip") if list(release.glob(f"lib/*/**/{name}"))]


@PYTHONS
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
    assert files_that_name(tree, home, sys.base_prefix) == ""


@PYTHONS
def test_a_carried_python_imports_its_own_packages_and_not_the_users(python, tmp_path):
    tree = tmp_path / "tree"
    carry(Path(python).resolve(), tree)
    (packages,) = tree.glob("lib/*/site-packages")
    users = tmp_path / "user" / packages.relative_to(tree)
    users.mkdir(parents=True)
    (packages / "library.py").write_text("print('own')")
    (users / "library.py").write_text("print('foreign')")
    said = ran("env", f"PYTHONUSERBASE={tmp_path}/user", tree / "bin/python3", "-BPc", "import library")
    assert said.split() == ["own"]


def test_a_python_that_was_moved_into_a_private_home_leaves_no_trace(tmp_path):
    home = tmp_path / "my home/python"
    ran(Path(sys._base_executable).resolve(), "-I", ROOT / "packaging/carry_python.py", home)
    for library in Path(sys.base_prefix).glob("lib/*.so*"):
        (home / "lib" / library.name).symlink_to(library)
    (module,) = home.glob("lib/*/os.py")
    # SELinux keeps its label in such an attribute.
    os.setxattr(module, "user.label", b"home")
    ran("chmod", "-R", "go=", home)

    tree = tmp_path / "tree"
    carry(home / "bin/python3", tree)
    assert "user.label" not in os.listxattr(tree / module.relative_to(home))
    assert ran("find", tree, "!", "-perm", "-o=r") == ""
    assert files_that_name(tree, home, sys.base_prefix) == ""


def test_a_python_without_a_needed_module_is_refused_before_the_build(tmp_path):
    python = tmp_path / "python"
    python.write_text('#!/bin/sh\ncase $2 in *_base_executable*) echo "$0" ;; *sqlite3 | *lzma) exit 1 ;; esac\n')
    python.chmod(0o755)
    command = ["env", f"PYTHON={python}", ROOT / "packaging/bundle", tmp_path / "tree"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout) == (1, "")
    assert "without these modules: lzma sqlite3\n" in done.stderr
