"""Journal and database together: completed writes survive a process or host crash at any point."""

import errno
import os
import shutil
import sqlite3
import threading
import time
from contextlib import asynccontextmanager, closing
from resource import RUSAGE_THREAD, getrusage
from types import SimpleNamespace
from zlib import crc32

import msgpack
import pytest
import trio
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from markers import examples
from totemd.errors import MachineError
from totemd.files.core.effects import OperationRecord, Promise, Store
from totemd.files.core.entry import Entry
from totemd.files.core.operation_bytes import checked_operation
from totemd.files.core.operations import Change, SetLimits
from totemd.files.core.rules import FIRST_RULES, RULES_OF_ROOMS
from totemd.files.core.steps import Put, Remove
from totemd.files.reserved import QUOTAS
from totemd.files.store import database, journal
from totemd.files.store import disk as disk_module
from totemd.files.store.database import Database
from totemd.files.store.disk import Disk
from totemd.files.store.disk_worker import AGAIN_AFTER, BLOCKED_SUBMITS_MAX, DiskWorker
from totemd.files.store.kernel_writes import KernelWrites
from totemd.files.store.readiness import Readiness
from totemd.files.store.verification import Verification
from totemd.record import replace
from totemd.wire.epochs import BLOCK
from worlds.file_steps import facts, operations

pytestmark = pytest.mark.realtime

COPY = b"0123456789abcdef"
LIFE = b"12345678"


class Writer:
    """Uses a Disk the way a replica does."""

    def __init__(self, disk):
        self.disk = disk
        self.state = disk.loaded.state
        self.said = []
        self._written = trio.Event()

    def written(self, batch):
        if batch.version == self.state.version:
            self._written.set()

    async def wait(self):
        """Wait until all changes are on disk."""
        self._written = trio.Event()
        with trio.fail_after(10):
            await self._written.wait()

    async def begin(self):
        self.disk.put(Store(self.state.found({})))
        self.disk.put(Promise(1, b"S"))
        self.disk.put(Store(self.state.begin_epoch(BLOCK, ())))
        self.disk.begin()
        await self.wait()

    def do(self, operation, rules=FIRST_RULES):
        cause = OperationRecord(LIFE, self.state.count + 1, 0, checked_operation(operation)[0], rules)
        self.disk.announce([cause])
        _, changes = self.state.apply(LIFE, cause.number, 0, operation, rules)
        self.disk.put(Store(changes, cause))
        self.disk.begin()

    async def put(self, path, data):
        self.do(Change((Put(path, data),)))
        await self.wait()


@asynccontextmanager
async def writing(directory):
    disk = Disk(directory / "files.sqlite", COPY)
    writer, readiness = Writer(disk), Readiness()
    try:
        async with trio.open_nursery() as nursery:
            await nursery.start(readiness.run)
            nursery.start_soon(disk.run, readiness, writer.written, lambda *words: writer.said.append(words))
            yield writer
            nursery.cancel_scope.cancel()
    finally:
        disk.close()


async def images(writer, directory, number):
    """Copy the directory as it would be after a host crash at this moment."""
    async with writer.disk._database_lock:
        return shutil.copytree(directory, directory.parent / f"{directory.name}-{number}")


def loaded(directory):
    disk = Disk(directory / "files.sqlite", bytes(16))
    disk.close()
    assert not disk.lost_up_to, "a crash is taken for damage"
    return disk.loaded


@pytest.fixture
def small(monkeypatch):
    """Shrink the journal files so that a few changes fill them."""
    monkeypatch.setattr(journal, "PART_BYTES", 5 * journal.BLOCK_BYTES)
    monkeypatch.setattr(journal, "GROWS_BYTES", journal.BLOCK_BYTES)


@pytest.mark.parametrize("is_roomy", [True, False])
def test_the_journal_preallocates_only_with_enough_free_space(tmp_path, monkeypatch, is_roomy):
    async def write():
        async with writing(tmp_path / "a") as writer:
            await writer.begin()
            await writer.put("f", b"x" * 100_000)
            return await images(writer, tmp_path / "a", 0), facts(writer.state)

    image, written = trio.run(write)
    monkeypatch.setattr(journal, "PREALLOCATE_MIN_FREE_BYTES", 0 if is_roomy else 1 << 62)
    (path,) = image.glob("*-operations1")
    helper = DiskWorker()
    opened = journal.Journal(str(path).removesuffix("-operations1"), COPY, helper)
    opened.lengthen()
    helper.close()
    opened.close()
    assert [one.stat().st_size == journal.PART_BYTES for one in image.glob("*-operations?")] == [is_roomy] * 2
    assert facts(loaded(image).state) == written


def test_written_state_survives_a_crash_at_any_point(tmp_path, small):
    async def write():
        async with writing(tmp_path / "a") as writer:
            await writer.begin()
            for number in range(40):
                await writer.put(f"f{number % 7}", bytes([number]) * 30 * (number % 9))
                image = await images(writer, tmp_path / "a", number)
                found = loaded(image)
                assert (facts(found.state), found.copy, found.promised) == (facts(writer.state), COPY, 1)
                shutil.rmtree(image)

    trio.run(write)


@settings(suppress_health_check=[HealthCheck.function_scoped_fixture], max_examples=8)
@given(wanted=st.lists(operations, min_size=1, max_size=15), lost=st.integers(0, 10**6))
def test_a_write_interrupted_by_power_loss_is_atomic(tmp_path_factory, wanted, lost):
    directory = tmp_path_factory.mktemp("files") / "a"

    async def write():
        async with writing(directory) as writer:
            await writer.begin()
            for operation in wanted:
                writer.do(operation)
            await writer.wait()
            before = facts(writer.state)
            await writer.put("last", b"x")
            image = await images(writer, directory, 0)
            file = image / "files.sqlite-operations1"
            data = file.read_bytes()
            end = len(data.rstrip(b"\0"))
            last = data.rfind(COPY)
            file.write_bytes(data[: last + lost % (end - last)])
            assert facts(loaded(image).state) in (before, facts(writer.state))

    trio.run(write)


def test_old_versions_include_every_change(tmp_path):
    async def write():
        async with writing(tmp_path / "a") as writer:
            await writer.begin()
            for number in range(3):
                await writer.put("a", b"%d" % number)
            assert len(await writer.disk.ask(Database.old_versions, "/a", 10)) == 2
            await writer.put("a", b"3")
            image = await images(writer, tmp_path / "a", 0)
        disk = Disk(image / "files.sqlite", COPY)
        assert len(disk._database.old_versions("/a", 10)) == 3
        disk.close()

    trio.run(write)


def test_a_disk_error_is_reported_and_retried(tmp_path, monkeypatch):
    """First the journal runs out of space, then the database."""
    full = OSError(errno.ENOSPC, "No space left on device")
    refusing = []

    def write(database, *arguments):
        if refusing:
            raise refusing.pop()
        write_well(database, *arguments)

    def end(helper):
        end_well(helper)
        raise full

    end_well = DiskWorker.end
    write_well = Database.write
    monkeypatch.setattr(Database, "write", write)
    monkeypatch.setattr(disk_module, "AGAIN_S", 0)

    async def work():
        async with writing(tmp_path / "a") as writer:
            await writer.begin()
            monkeypatch.setattr(DiskWorker, "end", end)
            await writer.put("a", b"1")
            assert writer.said == []
            refusing.extend([MemoryError(), full])
            await writer.put("a", b"2")
            assert [severity for severity, _ in writer.said] == ["error", "notice"]
            assert "No space" in writer.said[0][1]
            assert writer.disk.error == ""
            image = await images(writer, tmp_path / "a", 0)
            assert facts(loaded(image).state) == facts(writer.state)

    trio.run(work)


def test_a_store_starts_while_its_database_is_unwritable(tmp_path, small, monkeypatch):
    """If the store then crashes at any point, the journal is sufficient for recovery."""

    def refuse(*_):
        raise OSError(errno.ENOSPC, "No space left on device")

    async def write():
        async with writing(tmp_path / "a") as writer:
            await writer.begin()
            await writer.put("a", b"1")
            image = await images(writer, tmp_path / "a", 0)
        monkeypatch.setattr(disk_module, "AGAIN_S", 0)
        with monkeypatch.context() as full:
            full.setattr(Database, "write", refuse)
            async with writing(image) as writer:
                for number in range(4):
                    await writer.put("b", b"%d" % number)
                    further = await images(writer, image, number)
                    assert facts(loaded(further).state) == facts(writer.state)
        async with writing(image) as again:
            assert facts(again.state) == facts(writer.state)
            for number in range(20):
                await again.put("b", b"%d" % number)
        assert facts(loaded(image).state) == facts(again.state)

    trio.run(write)


def test_a_new_database_ignores_the_journal_of_another(tmp_path):
    async def write():
        async with writing(tmp_path / "a") as writer:
            await writer.begin()
            await writer.put("a", b"1")
            return await images(writer, tmp_path / "a", 0)

    image = trio.run(write)
    (image / "files.sqlite").unlink()
    found = loaded(image)
    assert (found.state.version, found.copy) == (0, bytes(16))


def test_a_journal_of_earlier_versions_is_read(tmp_path):
    """Earlier versions wrote each batch after applying it, and included the resulting version and digest."""

    async def write():
        async with writing(tmp_path / "a") as writer:
            await writer.begin()
            before = writer.state.version
            await writer.put("a", b"1")
            return await images(writer, tmp_path / "a", 0), before, facts(writer.state), writer.state.digest()

    image, before, wanted, digest = trio.run(write)
    file = image / "files.sqlite-operations1"
    data = file.read_bytes()
    _, size, _ = journal._HEADER.unpack_from(data)
    _, time_ns, _, causes = msgpack.unpackb(data[journal._HEADER.size :][:size])
    old = msgpack.packb([before, before + 1, time_ns, digest, causes])
    file.write_bytes(journal._HEADER.pack(COPY, len(old), crc32(old)) + old)
    assert facts(loaded(image).state) == wanted


def test_a_replica_with_format_2_digests_is_migrated(tmp_path, monkeypatch):
    async def write(directory):
        async with writing(directory) as writer:
            if not writer.state.version:
                await writer.begin()
            await writer.put("a", bytes(5000))
            await writer.disk.ask(Database.tidy, 0)
            await writer.put("b", os.urandom(9))
            return await images(writer, directory, 0), set(writer.state.tree.entries())

    with monkeypatch.context() as before:
        before.setattr(Entry, "digest", lambda entry: entry.version)
        image, wanted = trio.run(write, tmp_path / "a")
    with closing(sqlite3.connect(image / "files.sqlite", isolation_level=None)) as connection:
        connection.execute("UPDATE facts SET value = CAST('2' AS BLOB) WHERE name = 'format'")
    assert set(loaded(image).state.tree.entries()) == wanted
    image, wanted = trio.run(write, image)
    assert set(loaded(image).state.tree.entries()) == wanted
    # After the format upgrade, checksums are verified again.
    monkeypatch.setattr(Entry, "digest", lambda entry: entry.version)
    with pytest.raises(MachineError, match="does not match its checksum"):
        loaded(image)


def test_a_gap_in_the_journal_is_reported(tmp_path):
    async def write():
        async with writing(tmp_path / "a") as writer:
            await writer.begin()
            early = await images(writer, tmp_path / "a", 0)
            await writer.put("a", b"1")
            await writer.disk.ask(Database.tidy, 0)
            await writer.put("a", b"2")
            # Simulate restoring an older database.
            late = await images(writer, tmp_path / "a", 1)
            data = (late / "files.sqlite-operations1").read_bytes()
            (early / "files.sqlite-operations1").write_bytes(data[data.rfind(COPY) :])
            return early

    disk = Disk(trio.run(write) / "files.sqlite", COPY)
    disk.close()
    assert disk.lost_up_to > disk.loaded.state.version


@pytest.fixture(scope="module")
def crashed(tmp_path_factory):
    """Return a crash image with eight batches of varying size, three in the database, and the state after each."""
    directory = tmp_path_factory.mktemp("crashed") / "a"

    async def write():
        async with writing(directory) as writer:
            await writer.begin()
            states = []
            for number in range(8):
                await writer.put(f"f{number % 3}", bytes([number + 1]) * 1500 * number)
                states.append((writer.state.version, facts(writer.state)))
                if number == 2:
                    await writer.disk.ask(Database.tidy, 0)
            return await images(writer, directory, 0), states

    return trio.run(write)


@settings(max_examples=examples(40))
@given(number=st.integers(0, 7), offset=st.integers(0, 23) | st.integers(0, 10**5), bit=st.integers(0, 7))
def test_a_damaged_byte_loses_nothing_silently_but_the_last_batch(tmp_path_factory, crashed, number, offset, bit):
    original, states = crashed
    image = shutil.copytree(original, tmp_path_factory.mktemp("damaged") / "a")
    file = image / "files.sqlite-operations1"
    data = bytearray(file.read_bytes())
    place = [at for at in range(0, len(data), journal.BLOCK_BYTES) if data[at : at + 16] == COPY][number]
    data[place + offset % (journal._HEADER.size + journal._HEADER.unpack_from(data, place)[1])] ^= 1 << bit
    file.write_bytes(data)
    # A second start gives the same result.
    for _ in range(2):
        disk = Disk(image / "files.sqlite", COPY)
        disk.close()
        assert facts(disk.loaded.state) == states[-1 if number <= 2 else number - 1][1]
        assert disk.lost_up_to == (states[-1][0] if 2 < number < 7 else 0)
    shutil.rmtree(image)


def test_blocking_writes_wait_in_a_thread_not_in_the_store(tmp_path, monkeypatch):
    begin, begun = KernelWrites.begin, []

    def slowly(self, *arguments):
        begun.append(threading.current_thread())
        # A sleep does not block if the thread was preempted until its end.
        before = getrusage(RUSAGE_THREAD).ru_nvcsw
        for _ in range(1000):
            time.sleep(0.001)
            if getrusage(RUSAGE_THREAD).ru_nvcsw > before:
                break
        return begin(self, *arguments)

    monkeypatch.setattr(KernelWrites, "begin", slowly)

    async def write():
        async with writing(tmp_path / "a") as writer:
            await writer.begin()
            for number in range(BLOCKED_SUBMITS_MAX + 2 * AGAIN_AFTER):
                await writer.put("a", b"%d" % number)
            return facts(writer.state)

    wanted = trio.run(write)
    assert len(begun) == BLOCKED_SUBMITS_MAX + 1, "it is tried again, seldom"
    assert facts(loaded(tmp_path / "a").state) == wanted


def test_startup_runs_at_a_lower_cpu_priority(tmp_path, monkeypatch):
    load, priorities = Database.load, []

    def watched(self, new_copy):
        priorities.append(os.getpriority(os.PRIO_PROCESS, 0))
        return load(self, new_copy)

    monkeypatch.setattr(Database, "load", watched)
    before = os.getpriority(os.PRIO_PROCESS, 0)
    disk = Disk(tmp_path / "files.sqlite", COPY)
    assert priorities == [min(19, before + disk_module.STARTUP_NICE)]
    # All other threads keep their priority, including the one that does the later writes.
    threads = {os.getpriority(os.PRIO_PROCESS, thread.native_id) for thread in threading.enumerate()}
    disk.close()
    assert threads == {before}


@pytest.mark.trio
@pytest.mark.parametrize(
    ("limit", "counts"), [("OLD_S", "1 for their age, 0 for"), ("OLD_BYTES_MAX", "0 for their age, 1 for")]
)
async def test_deleted_older_versions_are_logged_once(tmp_path, monkeypatch, limit, counts):
    monkeypatch.setattr(disk_module, "PRUNE_INTERVAL_S", 0.01)
    async with writing(tmp_path) as writer:
        await writer.begin()
        for _ in range(2):
            await writer.put("a", os.urandom(20_000))
        monkeypatch.setattr(database, limit, {"OLD_S": 0, "OLD_BYTES_MAX": 16_000}[limit])
        with trio.fail_after(5):
            while not writer.said:
                await trio.sleep(0.01)
        await trio.sleep(0.05)
    assert writer.said == [("info", f"deleted older versions of files: {counts} lack of space")]


@pytest.mark.parametrize("step", [Put("/file", b"new"), Remove("/file"), Put("/other", b"")])
@pytest.mark.trio
async def test_a_repair_does_not_undo_a_change_that_overtakes_it(tmp_path, step):
    async with writing(tmp_path) as writer:
        await writer.begin()
        await writer.put("/file", b"old")
        entry = writer.state.tree.find("/file")
        await writer.disk.ask(Database.mend, [replace(entry, data=b"damaged")])

        async def ask(question, *arguments):
            if question is not Database.entries:
                writer.do(Change((step,)))
                await writer.wait()
            return await writer.disk.ask(question, *arguments)

        store = SimpleNamespace(followers=[], state=writer.state, disk=SimpleNamespace(ask=ask))
        assert await Verification(store)._check_disk([entry]) == (1, "")
        _, stored = await writer.disk.ask(Database.entries, [entry.ident])
        assert stored.get(entry.ident) == writer.state.tree.get(entry.ident)


@pytest.mark.parametrize("paths", [("/name", "/name/file"), ("/name/file", "/name")])
@pytest.mark.trio
async def test_conflict_copies_whose_names_collide_do_not_block_the_store(tmp_path, paths):
    async with writing(tmp_path) as writer:
        await writer.begin()
        await writer.put("/file", b"only here")
        writer.disk.conflict_copies.add([(path, writer.state.tree.find("/file")) for path in paths])
        writer.disk.conflict_copies.flush()
    assert [path.read_bytes() for path in tmp_path.glob("aside/**/*") if path.is_file()] == [b"only here"] * 2


def test_a_replay_applies_each_operation_by_its_own_rules(tmp_path):
    """FIL-46."""

    async def main():
        async with writing(tmp_path / "files") as writer:
            await writer.begin()
            writer.do(SetLimits(100, 1, 1))
            writer.do(Change((Put(QUOTAS, b"taken"),)), RULES_OF_ROOMS)
            writer.do(Change((Put(QUOTAS, b"refused"),)), FIRST_RULES)
            await writer.wait()
            return await images(writer, tmp_path / "files", 1), writer.state.digest()

    image, digest = trio.run(main)
    state = loaded(image).state
    assert (state.tree.at(QUOTAS).data, state.digest()) == (b"taken", digest)


@pytest.mark.parametrize("is_announced", [True, False])
def test_a_stop_during_a_journal_write_leaves_nothing_to_replay(tmp_path, monkeypatch, is_announced):
    # The stop comes before the end of the write is noticed.
    monkeypatch.setattr(Disk, "_on_journal_write", lambda _: None)
    if not is_announced:
        monkeypatch.setattr(Disk, "announce", lambda *_: None)

    async def main():
        async with writing(tmp_path / "files") as writer:
            await writer.begin()
            writer.do(Change((Put("/file", b"last"),)), RULES_OF_ROOMS)
        return writer.state.digest()

    digest = trio.run(main)
    image = shutil.copytree(tmp_path / "files", tmp_path / "image", ignore=shutil.ignore_patterns("*-operations?"))
    assert loaded(image).state.digest() == digest
