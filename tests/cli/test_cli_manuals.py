"""Man pages and shell completions match the argument parsers, and load without warnings."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

import manuals

pytestmark = [pytest.mark.slow, pytest.mark.realtime]


@pytest.fixture(scope="module")
def made(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("manuals")
    manuals.main(str(directory))
    return directory


def needs(program: str) -> pytest.MarkDecorator:
    return pytest.mark.skipif(shutil.which(program) is None, reason=f"{program} is not installed")


def test_all_man_pages_and_completions_are_generated(made: Path) -> None:
    assert {path.name for path in (made / "man").iterdir()} == set(manuals.PAGES)
    assert {path.name for path in (made / "completion").iterdir()} == set(manuals.COMPLETIONS)


@pytest.mark.parametrize("program", manuals.PROGRAMS)
def test_every_command_and_option_is_in_a_page_and_in_all_completions(program: str, made: Path) -> None:
    pages = "".join(manuals.man_pages().values())
    scripts = {name: manuals.completions()[name] for name in (f"{program}.bash", f"_{program}", f"{program}.fish")}
    for command in manuals.programs()[program].walk():
        assert manuals.escaped(" ".join(command.words)) in pages
        for action in command.options():
            for flag in action.option_strings:
                assert all(flag.lstrip("-") in text for text in scripts.values()), (command.words, flag)
                assert flag in ("-h", "--help") or manuals.escaped(flag) in pages


@needs("man")
@pytest.mark.parametrize("page", manuals.PAGES)
def test_man_renders_without_warnings(made: Path, page: str) -> None:
    command = ["man", "--warnings", "-E", "UTF-8", "-l", "-Tutf8", "-Z", str(made / "man" / page)]
    done = subprocess.run(command, capture_output=True, text=True, check=True)
    assert done.stderr == ""


def test_troff_control_characters_are_escaped() -> None:
    assert manuals.escaped(".so x\n'x -a\\n") == "\\&.so x\n\\(aqx \\-a\\en"


def test_examples_keep_their_line_breaks() -> None:
    assert manuals.prose("some text\nthat flows\n\nexamples:\n  a b\n  c d\nmore") == [
        *("some text", "that flows", ".PP", "examples:", ".nf", "  a b", "  c d", ".fi", "more")
    ]


@pytest.mark.parametrize(
    ("shell", "suffix"),
    [pytest.param(shell, suffix, marks=needs(shell)) for shell, suffix in (("bash", ".bash"), ("fish", ".fish"))]
    + [pytest.param("zsh", "", marks=needs("zsh"))],
)
def test_completion_scripts_are_valid_shell(made: Path, shell: str, suffix: str) -> None:
    for program in manuals.PROGRAMS:
        name = f"{program}{suffix}" if suffix else f"_{program}"
        subprocess.run([shell, "-n", str(made / "completion" / name)], check=True, capture_output=True)


@needs("bash")
@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("totemctl sta", "status stats"),
        ("totemctl cluster rot", "rotate-key"),
        ("totemctl --socket /x cluster config v", "validate"),
        ("totemctl cluster create --transport u", "udp udpu"),
        ("totemctl cluster nodes --a", "--all"),
        ("totemctl cluster nodes -- ", ""),
        ("totemd --state", "--state-dir"),
        ("totemd-files serve --run", "--run-dir"),
    ],
)
def test_bash_completes(made: Path, line: str, expected: str) -> None:
    program, *_ = words = line.split(" ")
    function = "_shtab_" + program.replace("-", "_")
    script = (
        f"source {made}/completion/{program}.bash; COMP_WORDS=({' '.join(word or repr('') for word in words)});"
        f"COMP_CWORD={len(words) - 1}; {function}; echo ${{COMPREPLY[*]}}"
    )
    done = subprocess.run(["bash", "-c", script], capture_output=True, text=True, check=True)
    assert done.stdout.split() == expected.split()
    assert done.stderr == ""


@needs("bash")
def test_bash_completes_files(made: Path, tmp_path: Path) -> None:
    (tmp_path / "new.conf").touch()
    script = (
        f"source {made}/completion/totemctl.bash; COMP_WORDS=(totemctl cluster config apply {tmp_path}/n);"
        "COMP_CWORD=4; _shtab_totemctl; echo ${COMPREPLY[*]}"
    )
    done = subprocess.run(["bash", "-c", script], capture_output=True, text=True, check=True)
    assert done.stdout.strip() == str(tmp_path / "new.conf")


def test_subcommand_options_appear_in_the_man_page() -> None:
    assert manuals.escaped("--socket") in manuals.man_pages()["totemd-files.8"]


def test_man_pages_need_no_third_party_library(tmp_path):
    root = Path(__file__).parents[2]
    # pip builds the package in an environment without its dependencies.
    argv = [sys.executable, "-S", root / "packaging/manuals.py", tmp_path, "man"]
    environment = {"PYTHONPATH": f"{root}/src:{root}/protocol"}
    done = subprocess.run(argv, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert (tmp_path / "man").is_dir()
