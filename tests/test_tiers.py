"""`.ci/run --full` runs every test once, and `.ci/run` runs the basic suite and the main system tests."""

import ast
import os
import re
import shlex
import subprocess
import sys
import tomllib
from functools import cache
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

ROOT = Path(__file__).parents[1]

GATED = {
    "ordering": "tests/integration/test_one_order.py",
    "lease": "tests/totem/detector/test_quorum_lease.py",
    "files": "tests/files/",
    "services": "tests/integration/systemd/test_service_runner.py",
    "corosync": "tests/integration/corosync/",
    "parsers": "tests/fuzz/",
    "compiled client": "tests/compiled/test_compiled_client.py",
    "upgrade": "test_upgrade_and_downgrade_under_load",
    "stored data": "test_an_archive_opens[0.1.0-47938df-all_data_is_there]",
    "tutorial for programmers": "test_the_tutorial_programs_print_what_it_shows[previous]",
    "tutorial for administrators": "moves_nginx_without_an_overlap[previous]",
}
"""For each area that every change must pass, a part of the id of one of its system tests."""


def run(*command):
    # The make and the pytest that run this test must not pass on their settings.
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("MAKE", "PYTEST_"))}
    return subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, check=False)


def pytest_arguments(*words):
    """Return the arguments of each pytest command that `.ci/run WORDS` runs."""
    done = run("bash", ".ci/run", "--dry-run", *words)
    assert done.returncode == 0, done.stderr
    return [shlex.split(line.split("/pytest ")[1]) for line in done.stdout.splitlines()]


@cache
def collected(*arguments):
    done = run(sys.executable, "-m", "pytest", "--collect-only", "-q", *arguments)
    assert done.returncode == 0, done.stdout[-4000:] + done.stderr
    return [line for line in done.stdout.splitlines() if line.startswith("tests/") and "::" in line]


@pytest.mark.slow
def test_the_full_tier_runs_every_test_once():
    commands = pytest_arguments("--full")
    for repetition in pytest_arguments("--part", "debian13", "newest"):
        commands.remove(repetition)
    tests = [test for arguments in commands for test in collected(*arguments)]
    assert sorted(tests) == sorted(collected())
    assert {ROOT / test.partition("::")[0] for test in tests} == set(ROOT.glob("tests/**/test_*.py"))


@pytest.mark.slow
def test_debian_13_gets_the_package_the_tutorials_and_the_migration():
    (arguments,) = pytest_arguments("--part", "debian13")
    files = {Path(test.partition("::")[0]).stem for test in collected(*arguments)}
    assert {"test_deb", "test_admin_tutorial", "test_migration"} <= files


@pytest.mark.slow
@pytest.mark.gate
def test_the_short_tier_has_the_basic_suite_and_system_tests_of_each_main_area():
    basic, gate = pytest_arguments()
    assert [basic] == pytest_arguments("--part", "basic")
    assert set(collected(*gate)) < set(collected("--suite", "system"))
    assert [area for area, part in GATED.items() if not any(part in test for test in collected(*gate))] == []


@pytest.mark.slow
def test_the_files_that_the_short_tier_does_not_import_have_no_gated_test():
    # Any other expression than "gate" imports all files.
    assert sorted(collected("-m", "gate")) == sorted(collected("-m", "(gate)"))


def test_importing_a_probe_does_not_run_it():
    """Collecting the tests would otherwise change whichever daemon serves corosync's libraries on this host."""
    sources = "".join(path.read_text() for path in ROOT.glob("tests/**/test_*.py"))
    imported = set(re.findall(r"^from probes(?:\.| import )(\w+)", sources, re.MULTILINE))
    assert imported
    for name in imported:
        body = ast.parse((ROOT / f"tests/lab/probes/{name}.py").read_text()).body
        assert not [node for node in body[1:] if isinstance(node, ast.Expr) and isinstance(node.value, ast.Call)], name


def test_each_requirement_is_locked():
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    extras = [
        line for name, lines in project["optional-dependencies"].items() if name != "compression" for line in lines
    ]
    lines = [line for line in (ROOT / "constraints.txt").read_text().splitlines() if not line.startswith("#")]
    locked = {each.name: str(each.specifier).removeprefix("==") for each in map(Requirement, lines)}
    for wanted in map(Requirement, project["dependencies"] + extras):
        version = locked.get(canonicalize_name(wanted.name))
        assert wanted.name == "totemd" or (version and version in wanted.specifier), f"run `make lock` for {wanted}"


@pytest.mark.parametrize("target", ["demo", "test", "compiled"])
def test_make_says_how_to_get_python(tmp_path, target):
    for name in ("Makefile", "packaging", "pyproject.toml", "constraints.txt"):
        (tmp_path / name).symlink_to(ROOT / name)
    done = run("make", "--silent", f"--directory={tmp_path}", target, "PYTHON=false")
    advice, _ = done.stderr.splitlines()
    assert "uv python install 3.15" in advice
    assert (done.returncode, done.stdout) == (2, "")


def test_one_part_has_the_newest_libraries():
    done = run("bash", ".ci/run", "--dry-run", "--part", "newest")
    assert "constraints.txt" not in done.stdout
    basic, tutorial = [line for line in done.stdout.splitlines() if "/pytest " in line]
    assert basic.startswith(".venv-newest/bin/pytest -n 4 --suite basic")
    assert tutorial.startswith(".venv-newest/")
    assert "test_admin_tutorial.py" in tutorial


def test_the_forge_runs_every_part():
    parts = re.search(r"""'(\["basic".*?\])'""", (ROOT / ".github/workflows/ci.yml").read_text())[1]
    assert pytest_arguments("--part", *ast.literal_eval(parts)) == pytest_arguments("--full")


def test_paths_select_their_tests_of_both_suites():
    (arguments,) = pytest_arguments("--full", "./tests/witness/", __file__)
    assert arguments[-2:] == ["tests/witness", "tests/test_tiers.py"]
    assert not {"--suite", "-m"} & set(arguments)


@pytest.mark.parametrize(
    "line",
    [
        *("--ful", "full", "''", "tests/wire", "--full -k", "--full tests/none", "--full src", "--full tests/.."),
        *("--part", "--part ring", "--part ''", "--part 'rings services'", "--part tests/wire", "--full --part rings"),
    ],
)
def test_wrong_arguments_are_refused(line):
    done = run("bash", ".ci/run", "--dry-run", *shlex.split(line))
    assert (done.returncode, done.stdout) == (64, "")
    assert "usage:" in done.stderr
