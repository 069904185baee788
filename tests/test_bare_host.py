"""A basic test sees none of the host's optional programs, however totemd looks for them."""

import os
import shutil
import subprocess

import pytest

import bare_host
from totemd.errors import OperatorError
from totemd.ha import programs


@pytest.fixture
def optional():
    """The path of some program that this host has, and that the basic tests have no use for."""
    name = min(name for name in os.listdir("/usr/bin") if name.isalpha() and name not in bare_host.VISIBLE)
    return f"/usr/bin/{name}"


def test_no_lookup_finds_an_optional_program(optional):
    name = os.path.basename(optional)
    assert [shutil.which(name), shutil.which(optional), shutil.which(name, path="/usr/bin")] == [None] * 3
    assert "/usr/bin" not in os.get_exec_path({"PATH": "/usr/bin"})
    assert subprocess.run(["sh", "-c", f"command -v {name}"], capture_output=True).stdout == b""


def test_a_clean_environment_has_only_the_standard_programs():
    assert programs.run(["true"], 10).status == 0
    with pytest.raises(OperatorError, match="cannot run tac"):
        programs.run(["tac"], 10)


def test_a_stand_in_is_found(tmp_path, monkeypatch):
    (tmp_path / "podman").touch(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    assert shutil.which("podman") == str(tmp_path / "podman")


@pytest.mark.slow
def test_a_system_test_sees_the_whole_host(optional):
    assert shutil.which(os.path.basename(optional))
