"""A store that starts after a crash shows what was committed, and nothing else."""

from random import Random

import pytest
import trio
from test_store_disk import LIFE, images, writing

from markers import slow
from totemd.files.core.effects import OperationRecord, Store
from totemd.files.core.operation_bytes import checked_operation
from totemd.files.core.operations import Change
from totemd.files.core.reads.committed import CommittedView
from totemd.files.core.state import State
from totemd.files.core.steps import Put
from totemd.files.store import disk as disk_module
from totemd.files.store.database import Database
from totemd.files.store.disk import Disk
from totemd.files.store.stamps import FILE_NAME, SLOTS, StampReader, StampWriter
from totemd.wire.epochs import BLOCK
from worlds.file_steps import draw_operation, shown

pytestmark = pytest.mark.realtime


@pytest.fixture(autouse=True)
def no_retention(monkeypatch):
    """Older versions would keep the contents that a restart needs anyway."""
    monkeypatch.setattr("totemd.files.store.database.OLD_S", 0)


def save(disk, changes, cause=None):
    disk.view.applied(changes)
    disk.put(Store(changes, cause))
    disk.begin()


def apply(disk, operation):
    state = disk.loaded.state
    cause = OperationRecord(LIFE, state.count + 1, 0, checked_operation(operation)[0])
    save(disk, state.apply(LIFE, cause.number, 0, operation)[1], cause)


def commit(disk, version):
    disk.view.commit(version, disk.committed)
    disk.save_commit_point()


def shown_at_start(directory):
    disk = Disk(directory / "files.sqlite", bytes(16))
    disk.close()
    return shown(disk.view)


async def begin(writer):
    save(writer.disk, writer.state.begin_epoch(BLOCK, ()))
    await writer.wait()
    commit(writer.disk, writer.state.version)


@pytest.mark.parametrize("seed", [*range(3), *slow(*range(3, 10))])
def test_a_restart_shows_a_committed_version(tmp_path, seed):
    random = Random(seed)

    async def run(directory):
        async with writing(directory) as writer:
            disk, state = writer.disk, writer.state
            await begin(writer)
            past, checkpointed = {0: shown(CommittedView(State())), state.version: shown(disk.view)}, 0
            for _ in range(random.randint(5, 30)):
                apply(disk, draw_operation(random, state))
                await writer.wait()
                past[state.version] = shown(CommittedView(state))
                commit(disk, random.choice(list(past)[-8:]))
                if random.random() < 0.2:
                    await disk.ask(Database.tidy, 2**62)
                    checkpointed = state.version
            killed, cut = [await images(writer, directory, name) for name in ("killed", "cut")]
        (cut / "files.sqlite-committed").write_bytes(random.randbytes(3 * seed + 1))
        assert shown_at_start(directory) == past[disk.view.version]
        # The second start finds the journal's changes in the database.
        for image in (killed, killed, cut):
            found = shown_at_start(image)
            assert found == past[found["version"]]
            assert found["version"] <= disk.view.version
            assert found["version"] == disk.view.version or image is cut or disk.view.version < checkpointed

    trio.run(run, tmp_path / "a")


@pytest.mark.parametrize("is_killed", [False, True])
def test_a_commit_inside_a_checkpoint_survives_a_restart(tmp_path, monkeypatch, is_killed):
    monkeypatch.setattr(disk_module, "SYNC_EVERY_S", 0.01 if is_killed else 1000)

    async def run():
        async with writing(tmp_path / "a") as writer:
            disk = writer.disk
            await begin(writer)
            for content in (b"returned", b"in flight"):
                apply(disk, Change((Put("/a", content),)))
            await writer.wait()
            await disk.ask(Database.entries, ())
            commit(disk, writer.state.version - 1)
            with trio.fail_after(10):
                while is_killed and disk._overlay_version < disk.view.version:
                    await trio.sleep(0.01)
            return await images(writer, tmp_path / "a", 0) if is_killed else tmp_path / "a"

    assert shown_at_start(trio.run(run))["entries"]["/a"][0].data == b"returned"


@pytest.mark.parametrize("is_transfer_written", [False, True])
def test_writes_that_a_transfer_undoes_are_in_no_view_and_no_history(tmp_path, is_transfer_written):
    async def run():
        async with writing(tmp_path / "a") as writer:
            disk, state, other = writer.disk, writer.state, State()
            await begin(writer)
            apply(disk, Change((Put("/a", b"kept"),)))
            commit(disk, state.version)
            other.load(
                state.version, state.items(), {n: list(one.values()) for n, one in enumerate(state.tree.buckets)}
            )
            other.begin_epoch(2 * BLOCK, ())
            for content in (b"undone", b"also undone"):
                apply(disk, Change((Put("/a", content),)))
            await writer.wait()
            buckets = {n: list(one.values()) for n, one in enumerate(other.tree.buckets)}
            changes = state.load(other.version, other.items(), buckets)
            disk.view.applied(changes)
            disk.put(Store(changes))
            commit(disk, state.version)
            assert [disk.was_committed(changes.undone[0] + later) for later in range(3)] == [True, False, False]
            if is_transfer_written:
                disk.begin()
                await writer.wait()
                assert [one.size for one in await disk.ask(Database.old_versions, "/a", 10)] == [len(b"kept")]
            await disk.ask(Database.entries, ())
            return await images(writer, tmp_path / "a", 0)

    assert shown_at_start(trio.run(run))["entries"]["/a"][0].data == b"kept"


def test_the_mount_caches_no_entry_with_an_uncommitted_change(tmp_path):
    writer, reader = StampWriter(tmp_path), StampReader(tmp_path / FILE_NAME)
    writer.applied([5], 10)
    writer.applied([5 + SLOTS], 11)
    writer.committed([5], 10)
    fetched_at = reader.count()
    assert not reader.is_unchanged(5 + SLOTS, fetched_at)
    writer.committed([5 + SLOTS], 11)
    assert not reader.is_unchanged(5 + SLOTS, fetched_at)
    assert reader.is_unchanged(5 + SLOTS, reader.count())
