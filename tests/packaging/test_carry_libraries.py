"""The decisions of carry_libraries.py. test_bundle.py runs it on whole interpreters."""

import subprocess
import sys
from pathlib import Path

import pytest

import carry_libraries
from carry_libraries import CannotCarry, copy_libraries, forget_directories, lacks_libraries, libraries_of


def link(output, *options):
    output.parent.mkdir(parents=True, exist_ok=True)
    command = ["gcc", "-shared", "-o", output, "-xc", "/dev/null", "-Wl,--no-as-needed", *options]
    subprocess.run(command, check=True)
    return output


@pytest.fixture
def library(tmp_path):
    return link(tmp_path / "my home/lib/libown.so")


@pytest.fixture
def tree(tmp_path):
    (tmp_path / "tree/lib").mkdir(parents=True)
    return tmp_path / "tree"


@pytest.mark.parametrize(
    ("directories", "before", "after"),
    [
        (["/home/a"], "-L/home/a/lib:/home/a\0", "-L/usr////lib:/usr///\0"),
        (["/home/a"], "/home/ab /home/a.b", "/home/ab /home/a.b"),
        (["/home/a", "/home/a/ssl"], "/home/a/ssl/lib", "/usr////////lib"),
        (["/root"], "/proc/self/root", "/proc/self/root"),
        (["/py"], "/py/lib", "/us/lib"),
        (["/usr/local"], "/usr/local/lib", "/usr/local/lib"),
    ],
)
def test_only_whole_directories_are_replaced_and_nothing_moves(tmp_path, directories, before, after):
    file = tmp_path / "binary"
    file.write_text(before)
    forget_directories([file], map(Path, directories))
    assert file.read_text() == after


# The basic tests must not need patchelf.
@pytest.mark.slow
def test_a_library_is_copied_and_then_found_in_the_tree(tree, library):
    module = link(tree / "lib/python/user.so", f"-L{library.parent}", f"-Wl,-rpath,{library.parent}", "-lown", "-lm")
    assert copy_libraries([module], tree) == {library}
    assert lacks_libraries(module, tree)
    carry_libraries.search_in_tree(module, tree)
    assert libraries_of(module) == {"libown.so": tree / "lib/libown.so"}

    loader = [sys.executable, "-c", f"import ctypes; ctypes.CDLL('{module}'); print(open('/proc/self/maps').read())"]
    maps = subprocess.check_output(["env", f"LD_LIBRARY_PATH={library.parent}", *loader], text=True)
    assert f"{tree}/lib/libown.so" in maps


def test_a_library_that_only_the_builders_environment_finds_is_missing(tree, library, monkeypatch):
    module = link(tree / "user.so", f"-L{library.parent}", "-lown")
    monkeypatch.setenv("LD_LIBRARY_PATH", str(library.parent))
    assert lacks_libraries(module, tree)
    with pytest.raises(CannotCarry, match=r"needs libown\.so"):
        copy_libraries([module], tree)
