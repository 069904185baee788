"""Disk effects of the replicated configuration: run in order in threads, answered, and retried."""

import errno
import os
import threading
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio
import trio.testing

from totemd.config import Configuration, load
from totemd.config.model import LoggingSettings
from totemd.daemon.managed import configuration_effects as configuration_keeper
from totemd.daemon.managed.configuration_effects import ConfigurationWriter
from totemd.daemon.managed.configuration_files import FileState
from totemd.errors import ConfigError, MachineError
from totemd.host import file_watch
from totemd.host.logs import Logger
from totemd.host.portability import system_result
from totemd.node.effects import CheckConfiguration, StoreChange, WriteConfiguration

pytestmark = pytest.mark.realtime

WAIT_S = 10.0


class Files:
    """A fake disk that the test can stall or make fail."""

    def __init__(self) -> None:
        self.file = Path("/nonexistent/corosync.conf")
        self.checks = 0
        self.done: list[str] = []
        self.key_rings: list[bytes | None] = []
        self.may_go = threading.Event()
        self.may_go.set()
        self.failures: list[MachineError] = []
        self.state = FileState("f", edited=False, problem="")
        self.keys = SimpleNamespace(warning="")
        self.threads: set[int] = set()

    def _work(self, what: str) -> None:
        self.threads.add(threading.get_ident())
        assert self.may_go.wait(WAIT_S)
        if self.failures:
            raise self.failures.pop()
        self.done.append(what)

    def store(self, name: str, data: bytes) -> None:
        self._work(f"store {name}")

    def write(self, text: str, key_ring: bytes | None) -> str | None:
        self._work(f"write {text}")
        self.key_rings.append(key_ring)
        return "f.edited" if "kept" in text else None

    def check_writable(self) -> None:
        pass

    def objections(self, configuration: Configuration) -> tuple[str, ...]:
        return ("not here",)

    def check_file(self) -> FileState:
        self.checks += 1
        return self.state


class World:
    """A ConfigurationWriter and the results that it reports."""

    def __init__(self, path: Path) -> None:
        self.files = Files()
        self.answers: list[tuple[bytes, object]] = []
        self.changed = 0
        self.log = path / "log"
        self.logger = Logger(LoggingSettings(to_stderr=False, to_syslog=False, to_logfile=True, logfile=str(self.log)))
        self.parse: Callable[[str], Configuration | None] = lambda text: None
        node = SimpleNamespace(
            configuration_checked=lambda ident, found, now: self.answers.append((ident, found)),
            change_stored=lambda ident, error, now: self.answers.append((ident, error)),
        )
        self.keeper = ConfigurationWriter(
            node,  # type: ignore[arg-type]
            self.files,  # type: ignore[arg-type]
            lambda text: self.parse(text),
            self.logger,
            changed=self._note_change,
            pump=lambda: None,
        )

    def _note_change(self) -> None:
        self.changed += 1

    async def until(self, done: Callable[[], bool]) -> None:
        with trio.fail_after(WAIT_S):
            while not done():
                await trio.sleep(0.005)

    def logged(self) -> str:
        """Close the logger and return the whole log."""
        self.logger.close()
        return self.log.read_text()


@pytest.fixture
def world(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[World]:
    monkeypatch.setattr(configuration_keeper, "FILE_CHECK_S", 0.01)
    monkeypatch.setattr(configuration_keeper, "RETRY_S", 0.01)
    made = World(tmp_path)
    yield made
    made.logger.close()


def store(name: str) -> StoreChange:
    return StoreChange(name, b"data", name.encode())


@pytest.mark.trio
async def test_effects_run_in_order_in_worker_threads(world: World, nursery: trio.Nursery) -> None:
    nursery.start_soon(world.keeper.run)
    for number in range(20):
        world.keeper.perform(store(f"s{number}"))
        world.keeper.perform(WriteConfiguration(f"w{number}", None))
    await world.until(lambda: len(world.files.done) == 40)
    assert world.files.done == [f"{kind}{number}" for number in range(20) for kind in ("store s", "write w")]
    assert world.answers == [(f"s{number}".encode(), None) for number in range(20)]
    assert threading.get_ident() not in world.files.threads
    assert world.changed == 20
    await world.until(lambda: not world.keeper.busy)


@pytest.mark.trio
async def test_a_slow_write_does_not_block_reads(world: World, nursery: trio.Nursery) -> None:
    world.files.may_go.clear()
    nursery.start_soon(world.keeper.run)
    world.keeper.perform(store("a"))
    world.keeper.perform(CheckConfiguration(b"c", "text"))
    world.keeper.perform(store("b"))
    await world.until(lambda: len(world.answers) == 1)
    assert world.keeper.busy
    assert world.answers == [(b"c", None)], "what is to be read does not wait for what is written"
    world.files.may_go.set()
    await world.until(lambda: len(world.answers) == 3)
    assert [ident for ident, _ in world.answers[1:]] == [b"a", b"b"]


@pytest.mark.trio
async def test_worker_is_busy_until_the_write_is_on_disk(world: World, nursery: trio.Nursery) -> None:
    """Daemon shutdown waits for pending writes, but not for checks of the file."""
    nursery.start_soon(world.keeper.run)
    await trio.testing.wait_all_tasks_blocked()
    for number in range(1, 51):
        world.keeper.perform(store("a"))
        world.keeper.perform(store("b"))
        while world.keeper.busy:
            await trio.lowlevel.checkpoint()
        assert len(world.files.done) == 2 * number


@pytest.mark.trio
async def test_a_store_failure_is_returned_as_a_reply(world: World, nursery: trio.Nursery) -> None:
    nursery.start_soon(world.keeper.run)
    world.files.failures.append(MachineError("cannot write: No space left on device"))
    world.keeper.perform(store("a"))
    world.keeper.perform(store("b"))
    await world.until(lambda: len(world.answers) == 2)
    assert world.answers == [(b"a", "cannot write: No space left on device"), (b"b", None)]


@pytest.mark.trio
async def test_failed_writes_are_retried_and_logged_once(world: World, nursery: trio.Nursery) -> None:
    nursery.start_soon(world.keeper.run)
    world.files.failures += [MachineError("cannot write: Read-only file system")] * 3
    world.keeper.perform(WriteConfiguration("kept", b"keys"))
    await world.until(lambda: not world.keeper.busy)
    assert world.files.done == ["write kept"]
    logged = world.logged()
    assert logged.count("Read-only file system; retrying until the write succeeds") == 1
    assert "the configuration has now been written to disk, after earlier attempts failed" in logged
    assert "the edited file is saved as f.edited" in logged


@pytest.mark.trio
async def test_nothing_is_stored_while_the_last_version_is_not_written(world: World, nursery: trio.Nursery) -> None:
    """A store request fails at once, and the keys of the unwritten version are kept."""
    nursery.start_soon(world.keeper.run)
    world.files.failures += [MachineError("cannot write: Read-only file system")] * 1000
    world.keeper.perform(WriteConfiguration("first", b"keys"))
    world.keeper.perform(store("next"))
    world.keeper.perform(WriteConfiguration("second", None))
    world.keeper.perform(CheckConfiguration(b"c", "text"))
    await world.until(lambda: len(world.answers) == 2)
    assert sorted(world.answers) == [(b"c", None), (b"next", "cannot write: Read-only file system")]
    assert world.keeper.busy
    world.files.failures.clear()
    await world.until(lambda: not world.keeper.busy)
    world.keeper.perform(store("again"))
    await world.until(lambda: len(world.answers) == 3)
    assert world.answers[2] == (b"again", None)
    assert world.files.done == ["write second", "store again"]
    assert world.files.key_rings == [b"keys"]


@pytest.mark.trio
@pytest.mark.parametrize("error", [ConfigError("wrong", file="f", line=3), OSError("no such name")])
async def test_a_text_that_cannot_be_used_is_refused_with_the_reason(
    world: World, nursery: trio.Nursery, error: Exception
) -> None:
    def parse(text: str) -> Configuration | None:
        raise error

    world.parse = parse
    nursery.start_soon(world.keeper.run)
    world.keeper.perform(CheckConfiguration(b"c", "text"))
    await world.until(lambda: len(world.answers) == 1)
    assert world.answers == [(b"c", str(error))]


@pytest.mark.trio
async def test_local_objections_are_returned_with_the_parsed_config(world: World, nursery: trio.Nursery) -> None:
    text = "totem {\n version: 2\n transport: udpu\n}\nnodelist {\n node {\n  ring0_addr: 192.0.2.1\n }\n}\n"
    meaning = load(text, file="f", resolve=lambda name, version: [], local_addresses=["192.0.2.1"])
    world.parse = {"here": meaning}.get
    nursery.start_soon(world.keeper.run)
    for number, question in enumerate(("here", "not listed"), 1):
        world.keeper.perform(CheckConfiguration(question.encode(), question))
        await world.until(lambda number=number: len(world.answers) == number)  # type: ignore[misc]
    assert world.answers == [(b"here", replace(meaning, objections=("not here",))), (b"not listed", None)]


@pytest.mark.trio
async def test_a_manual_edit_and_its_revert_are_each_logged_once(world: World, nursery: trio.Nursery) -> None:
    nursery.start_soon(world.keeper.run)
    world.files.state = FileState("f", edited=True, problem="differs from version 1")
    await world.until(lambda: world.keeper.state.edited)
    await trio.sleep(0.05)
    world.files.state = FileState("f", edited=False, problem="")
    await world.until(lambda: not world.keeper.state.edited)
    logged = world.logged()
    assert logged.count("f differs from version 1: this node keeps using the current version") == 1
    assert logged.count("f matches the cluster's current configuration again") == 1


async def start_watching(world: World, nursery: trio.Nursery, directory: Path) -> None:
    world.files.file = directory / "etc" / "corosync.conf"
    world.files.file.parent.mkdir()
    world.files.file.write_text("agreed")
    nursery.start_soon(world.keeper.run)
    await world.until(lambda: world.files.checks > 0)
    await trio.sleep(0.1)


@pytest.mark.trio
@pytest.mark.parametrize("cause", ["edit", "failed write"])
async def test_the_file_is_checked_only_after_an_event(
    world: World, nursery: trio.Nursery, tmp_path: Path, cause: str
) -> None:
    await start_watching(world, nursery, tmp_path)
    assert world.files.checks == 1
    world.files.state = FileState("f", edited=True, problem="differs from version 1")
    if cause == "edit":
        world.files.file.write_text("edited")
    else:
        world.files.failures.append(MachineError("the disk is full"))
        world.keeper.perform(WriteConfiguration("new", None))
    await world.until(lambda: world.keeper.state.edited)


@pytest.mark.trio
async def test_a_change_without_an_event_is_noticed_too(
    world: World, nursery: trio.Nursery, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(configuration_keeper, "UNCHANGED_CHECK_S", 0.3)
    await start_watching(world, nursery, tmp_path)
    world.files.state = FileState("f", edited=True, problem="differs from version 1")
    await world.until(lambda: world.keeper.state.edited)


@pytest.mark.trio
@pytest.mark.parametrize("refused", ["inotify_init1", "inotify_add_watch"])
async def test_the_file_is_polled_if_inotify_is_exhausted(
    world: World, nursery: trio.Nursery, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, refused: str
) -> None:
    def call(name: str, *arguments: object) -> int:
        if name == refused:
            raise OSError(errno.ENOSPC, "No space left on device")
        return system_result(name, *arguments)

    monkeypatch.setattr(file_watch, "system_result", call)
    await start_watching(world, nursery, tmp_path)
    await world.until(lambda: world.files.checks > 3)


@pytest.mark.trio
async def test_an_edit_during_a_check_causes_another(
    world: World, nursery: trio.Nursery, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def check_file() -> FileState:
        world.files.checks += 1
        if world.files.checks == 1:
            world.files.file.write_text("edited")
        return world.files.state

    monkeypatch.setattr(world.files, "check_file", check_file)
    await start_watching(world, nursery, tmp_path)
    await world.until(lambda: world.files.checks > 1)


@pytest.mark.skipif(os.geteuid() == 0, reason="root may write everywhere")
def test_an_unwritable_directory_is_reported_before_a_change(tmp_path: Path) -> None:
    from totemd.daemon.managed.configuration_files import ConfigurationFiles

    tmp_path.chmod(0o500)
    files = ConfigurationFiles(file=tmp_path / "corosync.conf", state_dir=tmp_path, keyfile=None, committed=None)
    with pytest.raises(MachineError, match="is not writable"):
        files.check_writable()
