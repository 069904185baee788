"""The kernel's reports of a changed file."""

from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest
import trio

from totemd.host.file_watch import FileWatch

pytestmark = pytest.mark.realtime


def replace(file: Path) -> None:
    new = file.with_suffix(".new")
    new.write_text("new")
    new.replace(file)


CHANGES: dict[str, Callable[[Path], object]] = {
    "write": lambda file: file.write_text("new"),
    "replace": replace,
    "remove": Path.unlink,
    "chmod": lambda file: file.chmod(0),
    "rename": lambda file: file.rename(file.with_suffix(".old")),
    "rename the directory": lambda file: file.parent.rename(file.parent.with_suffix(".old")),
}


async def is_reported(watch: FileWatch) -> bool:
    with trio.move_on_after(0.05) as waiting:
        await watch.wait()
    return not waiting.cancelled_caught


@pytest.fixture
def file(tmp_path: Path) -> Path:
    made = tmp_path / "etc" / "file"
    made.parent.mkdir()
    made.write_text("old")
    return made


@pytest.mark.trio
@pytest.mark.parametrize("change", CHANGES)
async def test_a_change_is_reported_until_it_is_forgotten(file: Path, change: str) -> None:
    with closing(FileWatch(file)) as watch:
        assert watch.renew()
        file.read_text()
        assert not await is_reported(watch)
        CHANGES[change](file)
        with trio.fail_after(10):
            await watch.wait()
        watch.forget()
        assert not await is_reported(watch)


@pytest.mark.trio
async def test_the_target_of_a_link_is_followed_when_it_is_replaced(file: Path, tmp_path: Path) -> None:
    link = tmp_path / "link"
    link.symlink_to(file)
    with closing(FileWatch(link)) as watch, trio.fail_after(10):
        for change in "replace", "write":
            watch.forget()
            assert watch.renew()
            CHANGES[change](file)
            await watch.wait()


def test_a_missing_file_is_not_watched(file: Path) -> None:
    file.unlink()
    with closing(FileWatch(file)) as watch:
        assert not watch.renew()
