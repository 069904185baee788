"""`make test-changed` selects the tests of what differs from the upstream branch."""

import shutil
import subprocess
from pathlib import Path

import pytest

import changed

ROOT = Path(__file__).parents[1]
FILES = {
    "src/totemd/ids.py": "",
    "src/totemd/wire/packets.py": "moved as it is",
    "src/totemd/ha/core/model.py": "",
    "src/totemd/presentation/render.py": "",
    "tests/wire/test_packets.py": "from totemd.presentation import render",
    "tests/ha/core/test_model.py": "",
    "tests/ha/test_status.py": "from test_model import site",
    "tests/ha/helper.py": "",
    "tests/docs/test_docs.py": "",
    "tests/lab/markers.py": "",
}


@pytest.fixture
def tree(tmp_path, monkeypatch):
    (tmp_path / "upstream").mkdir()
    monkeypatch.chdir(tmp_path / "upstream")
    for name, text in FILES.items():
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_text(text)


@pytest.mark.parametrize(
    ("files", "tests"),
    [
        ("src/totemd/ha/core/model.py", "tests/ha"),
        ("src/totemd/ha/core/model.py tests/ha/test_status.py README.md", "tests/docs tests/ha"),
        ("src/totemd/presentation/render.py", "tests/wire/test_packets.py"),
        ("tests/ha/core/test_model.py", "tests/ha/core/test_model.py tests/ha/test_status.py"),
        ("tests/ha/helper.py", "tests/ha"),
        ("tests/ha/test_deleted.py", ""),
        ("src/totemd/ids.py docs/index.md", "tests"),
        ("src/totemd/untested/new.py", "tests"),
        ("tests/lab/markers.py", "tests"),
        ("pyproject.toml", "tests"),
    ],
)
def test_selection(tree, files, tests):
    assert changed.select(map(Path, files.split())) == list(map(Path, tests.split()))


def test_the_tables_name_existing_tests():
    names = [*changed.FOR_ALL_SOURCE, *(name for names in changed.BY_DIRECTORY.values() for name in names)]
    assert [name for name in names if not (ROOT / name).exists()] == []


@pytest.mark.skipif(not shutil.which("git"), reason="needs git")
def test_own_commits_and_uncommitted_changes_count_but_not_the_upstreams(tree, monkeypatch):
    def git(line):
        command = ["git", "-c", "user.name=a", "-c", "user.email=a@example.org", *line.split()]
        subprocess.run(command, capture_output=True, check=True)

    monkeypatch.setenv("GIT_CONFIG_GLOBAL", "/dev/null")
    for line in ("init", "add .", "commit -m first", "clone . ../clone", "rm src/totemd/ids.py", "commit -m second"):
        git(line)
    assert changed.main() == 1
    monkeypatch.chdir("../clone")
    git("fetch")
    assert changed.changed_files("@{upstream}") == []
    git("mv src/totemd/wire/packets.py src/totemd/ha/packets.py")
    git("commit -m moved")
    Path("tests/ha/helper.py").write_text("edited")
    Path("new file").touch()
    expected = ["src/totemd/ha/packets.py", "src/totemd/wire/packets.py", "tests/ha/helper.py", "new file"]
    assert changed.changed_files("@{upstream}") == list(map(Path, expected))
