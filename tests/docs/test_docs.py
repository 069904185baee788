"""The manual's tables, links, commands and examples match the code."""

import argparse
import contextlib
import io
import re
import shlex
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import pytest

import manuals
import pages
from totemd import __version__
from totemd.cli import ctl
from totemd.cli import daemon as totemd
from totemd.config.directives import SCHEMA
from totemd.config.schema import Status
from totemd.presentation.terminal.command_line import WrongUsage

ROOT = Path(__file__).parents[2]

sys.path.insert(0, str(ROOT))

from hatch_build import documents  # noqa: E402

MANUAL = sorted(
    path for path in (*ROOT.glob("*.md"), *ROOT.glob("docs/*.md"), *ROOT.glob("protocol/*.md")) if path.is_file()
)
FENCE = re.compile(r"^```(\w*)\n(.*?)^```$", re.M | re.S)
LINK = re.compile(r"\]\(([^)\s]+)\)")
REDIRECT = re.compile(r"\d?[<>]")
PROMPT = re.compile(r"^\w+# ")


def name_of(path: Path) -> str:
    return str(path.relative_to(ROOT))


@pytest.mark.parametrize("name", pages.PAGES)
def test_generated_pages_are_up_to_date(name: str) -> None:
    assert (ROOT / "docs" / name).read_text() == pages.PAGES[name](), "run `make pages`"


def test_each_option_is_described_in_its_section_or_one_link_away() -> None:
    parts = re.split(r"^##+ (.*)$", (ROOT / "docs/commands.md").read_text(), flags=re.M)
    sections = {heading.replace(" ", "-"): text for heading, text in zip(parts[1::2], parts[2::2], strict=True)}
    for command in (command for program in manuals.programs().values() for command in program.walk()):
        own = sections["-".join(command.words)]
        for action in manuals._own_options(command):
            flag = action.option_strings[-1]
            places = ["Common-options", *re.findall(rf"`{flag}`.* as for .*\(#(.*)\)", own)]
            assert flag in own, command.words
            assert pages.argument_row(action, command)[1] in own + "".join(sections[place] for place in places)


def test_each_operation_has_its_own_name_with_an_object() -> None:
    names = re.findall(r"^\| ([A-Z].*?) \|", (ROOT / "docs/operations.md").read_text(), re.M)
    assert [name for name in names if " " not in name or names.count(name) > 1] == []
    assert set(pages.OPERATION_NAMES.values()) <= set(names)


def test_each_supported_key_is_documented() -> None:
    obeyed = {pages.place(directive) for directive in SCHEMA.directives if directive.status is not Status.IGNORED}
    assert set(pages.MEANINGS) == obeyed
    assert {directive.section for directive in SCHEMA.directives if pages.place(directive) in obeyed} == set(
        pages.SECTIONS
    ) - set(SCHEMA.free_sections)


def test_the_index_links_every_page() -> None:
    linked = set(LINK.findall((ROOT / "docs/index.md").read_text()))
    assert {page.name for page in ROOT.glob("docs/*.md")} - linked == {"index.md"}


@cache
def anchors(page: Path) -> set[str]:
    """Return the link anchors of the page's headings."""
    text = FENCE.sub("", page.read_text())
    headings = re.findall(r"^#+ (.*)$", text, re.M)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).strip().replace(" ", "-") for heading in headings}


@pytest.mark.parametrize("page", MANUAL, ids=name_of)
def test_links_resolve(page: Path) -> None:
    for link in LINK.findall(FENCE.sub("", page.read_text())):
        if "://" in link:
            continue
        path, _, anchor = link.partition("#")
        target = (page.parent / path).resolve() if path else page
        assert target.exists(), link
        assert not anchor or anchor in anchors(target), link


def test_nothing_advises_to_install_totemd_from_an_index() -> None:
    """totemd is on no index, so anyone could publish a package under its name."""
    by_name = re.compile(r"""(?:pip[3x]?|uv(?: tool)?) (?:install|add)(?: -\S+)* ['"]?totemd(?:-patroni)?(?![\w/-])""")
    sources = [file for directory in ("src", "bench", "examples") for file in (ROOT / directory).rglob("*.py")]
    assert [file for file in (*MANUAL, *sources) if by_name.search(file.read_text())] == []


def test_the_evidence_of_the_guarantees_exists() -> None:
    evidence = (ROOT / "docs/guarantees.md").read_text().partition("\n## Evidence\n")[2].partition("\n## ")[0]
    tests, properties = re.findall(r"`(test[^`]*)`", evidence), re.findall(r'"[^"]+"', evidence)
    assert tests
    assert properties
    known = {name for path in ROOT.glob("tests/**/test_*.py") for name in (path.name, name_of(path.parent))}
    assert set(tests) - known == set()
    simulator = "".join(path.read_text() for path in ROOT.glob("tests/lab/simulator/**/*.py"))
    assert [name for name in properties if name not in simulator] == []


def commands(page: Path) -> Iterator[list[str]]:
    """Extract the arguments of each totemctl and totemd command on a page."""
    text = page.read_text()
    blocks = [block.replace("\\\n", " ") for language, block in FENCE.findall(text) if language != "python"]
    lines = [line for block in blocks for line in block.splitlines()]
    lines += re.findall(r"`((?:sudo )?totem(?:ctl|d) [^`]+)`", re.sub(r"\s+", " ", FENCE.sub("", text)))
    for line in lines:
        words = shlex.split(PROMPT.sub("", line).removeprefix("sudo "), comments=True) if "totem" in line else []
        end = next(
            (at for at, word in enumerate(words) if word in ("&&", "|", "&", ";") or REDIRECT.match(word)), len(words)
        )
        if words and words[0] in ("totemctl", "totemd"):
            yield words[:end]


# The references of commands and operations are generated, and their synopses have placeholders.
WITH_COMMANDS = [
    ROOT / "README.md",
    ROOT / "SECURITY.md",
    *sorted(page for page in ROOT.glob("docs/*.md") if page.name not in ("commands.md", "operations.md")),
]


@pytest.fixture(scope="module")
def parsers() -> dict[str, argparse.ArgumentParser]:
    return {"totemctl": ctl.build_parser(aliases=False), "totemd": totemd._parser()}


@pytest.mark.parametrize("page", WITH_COMMANDS, ids=name_of)
def test_documented_commands_parse(page: Path, parsers: dict[str, argparse.ArgumentParser]) -> None:
    for program, *words in commands(page):
        words = ["1" if word in ("N", "NODE") else word for word in words]
        said, status = io.StringIO(), None
        with contextlib.redirect_stderr(said), contextlib.redirect_stdout(io.StringIO()):
            try:
                parsers[program].parse_args(words)
            except SystemExit as ended:
                status = ended.code
            except WrongUsage as error:
                status = error.exit_status
                said.write(str(error))
        # Prose may mention a command without its arguments.
        named = "are required" in said.getvalue()
        assert not status or named, f"{program} {' '.join(words)}: {said.getvalue()}"


def test_the_loop_of_the_architecture_page_forms_a_ring(capsys: pytest.CaptureFixture[str]) -> None:
    (example,) = [block for language, block in FENCE.findall((ROOT / "docs/architecture.md").read_text()) if language]
    exec(compile(example, "docs/architecture.md", "exec"), {})
    assert "all have quorum in ring" in capsys.readouterr().out


@pytest.mark.slow
def test_the_wheel_includes_man_pages_and_examples(tmp_path: Path) -> None:
    brought = {
        f"{place}/{file.name}"
        for source, place in documents(ROOT, tmp_path / "made").items()
        for file in Path(source).iterdir()
    }
    assert {"share/man/man8/totemctl.8", "share/totemd/examples/replicated_counter.py"} <= brought


def test_the_version_is_the_same_everywhere() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())
    assert project["tool"]["hatch"]["version"]["path"] == "src/totemd/__init__.py"
    assert subprocess.check_output([ROOT / "packaging/version"], text=True) == f"{__version__}\n"
    heading = "Unreleased" if ".dev" in __version__ else __version__
    assert re.findall("^## (.*)", (ROOT / "CHANGELOG.md").read_text(), re.M)[0] == heading


def test_each_release_has_a_date_and_the_newest_is_first() -> None:
    sections = re.findall(r"^## (\d.*)\n\n(.*)", (ROOT / "CHANGELOG.md").read_text(), re.M)
    dates = {version: re.findall(r"^Released on (\d{4}-\d\d-\d\d)", text) for version, text in sections}
    assert [version for version, date in dates.items() if not date] == []
    assert list(dates.values()) == sorted(dates.values(), reverse=True)
