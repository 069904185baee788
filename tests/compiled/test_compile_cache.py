"""The compiler's output is reused exactly when nothing that it depends on has changed."""

import os
import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace

import pytest

import compile_cache
import compiling
from compile_cache import Cache, digest
from import_closure import import_closure
from totemd_lab.requirements import refuse

ROOT = Path(__file__).parents[2]
SOURCES = {
    "__init__.py": "",
    "record.py": "",
    "hot.py": "from totemd.inner.limits import LIMIT\ndef limit() -> int:\n    return LIMIT\n",
    "other.py": "def double(number: int) -> int:\n    return 2 * number\n",
    "inner/__init__.py": "",
    "inner/limits.py": "from .base import LIMIT\n",
    "inner/base.py": "from typing import Final\nLIMIT: Final = 11\n",
    "cold.py": "",
    "direct.c": "int direct;\n",
}


def write(directory, files):
    for name, text in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text)


def append(file, text):
    file.write_text(file.read_text() + text)


class Project:
    """A tiny totemd with the real build scripts."""

    def __init__(self, root, cache):
        self.root = root
        self.package = root / "src/totemd"
        self.environment = {**os.environ, compiling.CACHE: str(cache)}
        write(self.package, SOURCES)
        shutil.copytree(ROOT / "packaging", root / "packaging")
        script = root / "packaging/compiling.py"
        tiny = 'HOT = ("hot.py", "other.py")\nIN_C = ("direct.c",)\nif __name__'
        script.write_text(script.read_text().replace("if __name__", tiny))

    def build(self):
        """Return the number of C files that were compiled, or None if not even mypyc ran."""
        shutil.rmtree(self.root / "out", ignore_errors=True)
        command = [sys.executable, "packaging/compiling.py", "out"]
        done = subprocess.run(command, cwd=self.root, env=self.environment, capture_output=True, text=True)
        assert done.returncode == 0, done.stdout + done.stderr
        counts = [int(line.split()[1]) for line in done.stderr.splitlines() if line.startswith("compiling ")]
        return counts[0] if counts else None

    def limit(self):
        """Ask the built extension."""
        shutil.copytree(self.package, self.root / "out/totemd", dirs_exist_ok=True)
        program = "from totemd import hot; assert hot.__file__.endswith('.so'); print(hot.limit())"
        return int(subprocess.check_output([sys.executable, "-S", "-c", program], cwd=self.root / "out"))


@pytest.fixture(scope="module")
def compiler():
    try:
        compiling.check_compiler()
    except compiling.CannotCompile as error:
        refuse(str(error))


@pytest.fixture(scope="module")
def filled(tmp_path_factory, compiler):
    """A cache after one build of the unchanged project."""
    cache = tmp_path_factory.mktemp("cache")
    clones = [Project(tmp_path_factory.mktemp("clone"), cache) for _ in range(2)]
    with ThreadPoolExecutor() as threads:
        counts = list(threads.map(Project.build, clones))
    assert counts.count(None) == 1, "of two builds at the same time, one waits for the other's output"
    return cache


@pytest.fixture
def project(tmp_path, filled):
    return Project(tmp_path / "clone", shutil.copytree(filled, tmp_path / "cache"))


@pytest.mark.slow
def test_another_clone_reuses_the_extensions_after_a_change_to_other_code(project):
    append(project.package / "cold.py", "CHANGED = True\n")
    assert project.build() is None
    assert project.limit() == 11


@pytest.mark.slow
def test_a_constant_from_an_indirect_import_is_compiled_in_again(project):
    write(project.package, {"inner/base.py": SOURCES["inner/base.py"].replace("11", "21")})
    assert project.build() == 1
    assert project.limit() == 21


@pytest.mark.slow
@pytest.mark.parametrize(
    ("file", "text", "compiled"),
    [
        ("src/totemd/inner/__init__.py", "UNUSED = 1\n", 0),
        ("src/totemd/direct.c", "int more;\n", 1),
        ("packaging/source_paths.c", "int more;\n", 1),
        ("packaging/record_expansion.py", "def expand_records(source): return source.replace('2 *', '3 *')\n", 1),
        ("packaging/compiling.py", "# Changed.\n", 1),
    ],
)
def test_a_changed_source_is_compiled_again(project, file, text, compiled):
    append(project.root / file, text)
    assert project.build() >= compiled


def test_an_object_file_is_compiled_again_after_a_change_to_its_header(tmp_path, compiler):
    cache = Cache(tmp_path / "cache")

    def compiled(directory, word):
        write(directory, {"one.c": '#include "word.h"\nchar word[] = WORD;\n', "word.h": f'#define WORD "{word}"\n'})
        extension = SimpleNamespace(sources=[directory / "one.c"], extra_compile_args=[], include_dirs=[])
        with cache.writing():
            compiling._compile_c([extension], directory, "tools", cache)
        return (directory / "one.o").read_bytes()

    assert b"herring" in compiled(tmp_path / "first", "herring")
    assert b"mackerel" in compiled(tmp_path / "second", "mackerel")


@pytest.fixture
def key(tmp_path, monkeypatch, compiler):
    """A function that returns the digest of the tools."""
    write(tmp_path, {"one.c": "#include <extra.h>\n", "include/extra.h": "#define EXTRA 1\n"})
    write(tmp_path, {"cc": f'#!/bin/sh\nexec {compiling.c_compiler()[0]} "$@"\n'})
    (tmp_path / "cc").chmod(0o755)
    monkeypatch.setenv("CC", str(tmp_path / "cc"))
    monkeypatch.setenv("CPATH", str(tmp_path / "include"))
    return lambda: (compiling._describe_python(), compiling._describe_compiler(tmp_path))


@pytest.mark.slow
def test_each_tool_and_flag_is_part_of_the_key(key, tmp_path, monkeypatch):
    write(tmp_path, {"site/mypy-2.5.99.dist-info/METADATA": "Name: mypy\nVersion: 2.5.99\n"})
    changes = {
        "flags": lambda: monkeypatch.setenv("CFLAGS", "-fno-inline-functions"),
        "compiler": lambda: append(tmp_path / "cc", "# Another build.\n"),
        "system header": lambda: append(tmp_path / "include/extra.h", "#define MORE 1\n"),
        "mypy": lambda: monkeypatch.syspath_prepend(tmp_path / "site"),
        "mypyc's flags": lambda: monkeypatch.setenv("MYPYC_NO_EXTRA_FLAGS", "1"),
        "python": lambda: monkeypatch.setattr(sys, "version", "3.99.0"),
    }
    for name, change in changes.items():
        before = key()
        assert key() == before
        change()
        assert key() != before, name


@pytest.mark.slow
def test_mypy_finds_every_import_of_totemd_in_the_copied_sources(tmp_path):
    modules = compiling._copy_sources(ROOT, tmp_path)
    options = ["--config-file=", "--no-site-packages", "--explicit-package-bases", "--cache-dir=/dev/null"]
    command = [sys.executable, "-m", "mypy", *options, "--disable-error-code=used-before-def", *modules]
    done = subprocess.run(command, cwd=tmp_path / "src", capture_output=True, text=True)
    assert f"checked {len(modules)} source files" in done.stdout
    assert [line for line in done.stdout.splitlines() if '"totemd' in line] == []


@pytest.mark.parametrize(
    "statement",
    [
        "import top.sub.leaf",
        "from top.sub import leaf as other",
        "from top.sub.leaf import *",
        "from ..sub.leaf import name",
        "def later():\n    from top.sub import leaf",
        "if TYPE_CHECKING:\n    import os, top.sub.leaf",
    ],
)
def test_the_closure_follows_every_form_of_import(tmp_path, statement):
    wanted = {
        "top/__init__.py": "",
        "top/own/__init__.py": "from . import start",
        "top/own/start.py": statement,
        "top/sub/__init__.py": "from . import stub",
        "top/sub/stub.pyi": "",
        "top/sub/leaf.py": "",
    }
    write(tmp_path, {**wanted, "top/sub/unused.py": ""})
    assert import_closure(tmp_path, [tmp_path / "top/own/start.py"]) == {tmp_path / name for name in wanted}


def keep(cache, key, directory):
    write(directory, {"a/file": "content" * 20})
    with cache.writing():
        cache.store(key, directory, [directory / "a/file"])


def test_a_damaged_entry_is_never_used(tmp_path):
    cache = Cache(tmp_path / "cache")
    keep(cache, digest("key"), tmp_path)
    (entry,) = tmp_path.glob("cache/*.zip")
    whole = entry.read_bytes()
    assert cache.fetch(digest("key"), tmp_path / "whole")
    assert (tmp_path / "whole/a/file").read_text() == "content" * 20
    for damaged in [b"", whole[:-10], whole[:40] + bytes(5) + whole[45:]]:
        entry.write_bytes(damaged)
        assert not cache.fetch(digest("key"), tmp_path / "damaged")
    assert not (tmp_path / "damaged").exists()


def test_an_unusable_directory_only_gives_a_warning(tmp_path, capsys):
    (tmp_path / "file").touch()
    cache = Cache(tmp_path / "file/cache")
    keep(cache, digest("key"), tmp_path)
    assert not cache.fetch(digest("key"), tmp_path)
    assert str(tmp_path / "file/cache") in capsys.readouterr().err


def test_only_the_least_recently_used_entries_are_deleted(tmp_path, monkeypatch):
    cache = Cache(tmp_path / "cache")
    write(tmp_path, {"cache/foreign.zip": "x" * 1000})
    for age, name in enumerate("abc"):
        keep(cache, digest(name), tmp_path)
        os.utime(tmp_path / f"cache/{digest(name)}.zip", (age, age))
    assert cache.fetch(digest("a"), tmp_path)
    monkeypatch.setattr(compile_cache, "SIZE_MAX", 2 * (tmp_path / f"cache/{digest('a')}.zip").stat().st_size)
    with cache.writing():
        assert [name for name in "abc" if cache.fetch(digest(name), tmp_path)] == ["a", "c"]
    assert (tmp_path / "cache/foreign.zip").exists()
