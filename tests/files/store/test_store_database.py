"""A replica's database: writes are durable and atomic, and corrupt data is reported instead of served."""

import shutil
from pathlib import Path

import pytest
import trio
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from markers import examples
from totemd.diagnosis.store_startup import store_fault
from totemd.errors import MachineError
from totemd.files.core.effects import Promise, Store
from totemd.files.core.operations import Change
from totemd.files.core.state import State, Stored
from totemd.files.core.steps import Put, Remove
from totemd.files.store import database as module
from totemd.files.store.database import OLD_S, Database
from totemd.files.store.reads.restart import CommitPointFile
from totemd.files.store.unwritten import Unwritten
from totemd.wire.epochs import BLOCK
from worlds.file_steps import facts, operations

pytestmark = pytest.mark.realtime

COPY = b"0123456789abcdef"
DAY_NS = 86400 * 10**9


def together(effects, digest=b"", now_ns=0):
    """Combine several effects into one write batch."""
    found = Unwritten()
    for effect in effects:
        found.add(effect, now_ns)
    found.digest = digest
    return found


def begin(database):
    """Create a state and store its first epoch."""
    state = State()
    database.write(together([Store(state.found({}))], state.digest()), 0)
    database.write(together([Promise(1, b"S"), Store(state.begin_epoch(BLOCK, ()))], state.digest()), 0)
    return state


def write(database, state, *steps, now_ns=0):
    outcome, stored = state.apply(b"12345678", state.count + 1, 0, Change(steps))
    assert outcome.code == ""
    database.write(together([Store(stored)], state.digest(), now_ns), now_ns)
    return outcome.version


def reload(path):
    database = Database(path)
    try:
        return database.load(bytes(16))
    finally:
        database.close()


@settings(suppress_health_check=[HealthCheck.function_scoped_fixture], max_examples=examples(20))
@given(st.lists(operations, max_size=15), st.booleans())
def test_written_state_is_reloaded(tmp_path_factory, wanted, at_once):
    path = tmp_path_factory.mktemp("files") / "files.sqlite"
    database = Database(path)
    database.load(COPY)
    state = begin(database)
    batch = [Store(state.apply(b"12345678", number, 0, one)[1]) for number, one in enumerate(wanted, 1)]
    for some in [batch] if at_once else [[one] for one in batch]:
        database.write(together(some, state.digest()), 0)
    database.close()
    loaded = reload(path)
    assert facts(loaded.state) == facts(state)
    assert (loaded.copy, loaded.store, loaded.promised) == (COPY, b"S", 1)


def test_a_store_that_is_killed_loses_nothing(tmp_path):
    """A copy of the database files taken right after any write contains that write."""
    database = Database(tmp_path / "files.sqlite")
    database.load(COPY)
    state = begin(database)
    for number in range(3):
        write(database, state, Put("a", b"%d" % number))
        image = tmp_path / f"killed{number}"
        shutil.copytree(tmp_path, image, ignore=shutil.ignore_patterns("killed*"))
        loaded = reload(image / "files.sqlite")
        assert (loaded.state.digest(), loaded.copy) == (state.digest(), COPY)
    database.close()


def test_a_failed_write_keeps_the_previous_state(tmp_path):
    database = Database(tmp_path / "files.sqlite")
    database.load(COPY)
    state = begin(database)
    write(database, state, Put("a", b"1"))
    before = state.digest()
    impossible = Stored(9**30, {}, {"copies": object()})
    good = state.apply(b"12345678", 9, 0, Change((Put("a", b"2"),)))[1]
    with pytest.raises(OSError, match="files"):
        database.write(together([Store(good), Store(impossible)], state.digest()), 0)
    # The database is still writable.
    database.write(together([Promise(4 * BLOCK + BLOCK // 2, b"S")]), 0)
    database.close()
    loaded = reload(tmp_path / "files.sqlite")
    assert loaded.state.digest() == before
    assert loaded.promised == 4 * BLOCK + BLOCK // 2


def test_a_full_disk_is_a_recoverable_error(tmp_path):
    database = Database(tmp_path / "files.sqlite")
    database.load(COPY)
    state = begin(database)
    pages = database._connection.execute("PRAGMA page_count").fetchone()[0]
    database._connection.execute(f"PRAGMA max_page_count = {pages + 2}")
    before = state.digest()
    stored = state.apply(b"12345678", 9, 0, Change((Put("a", bytes(500_000)),)))[1]
    with pytest.raises(OSError, match="full"):
        database.write(together([Store(stored)], state.digest()), 0)
    database._connection.execute("PRAGMA max_page_count = 1000000")
    assert before != state.digest()
    database.write(together([Store(stored)], state.digest()), 0)
    database.close()
    assert reload(tmp_path / "files.sqlite").state.digest() == state.digest()


@settings(max_examples=examples(25), suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(st.integers(0, 10**6), st.binary(min_size=1, max_size=40))
def test_a_damaged_file_is_reported_and_never_served(tmp_path, place, damage):
    path = tmp_path / "whole.sqlite"
    if not path.exists():
        database = Database(path)
        database.load(COPY)
        state = begin(database)
        for number in range(20):
            write(database, state, Put(f"f{number}", bytes([number]) * 300))
        (tmp_path / "digest").write_bytes(state.digest())
        database.close()
    image = bytearray(path.read_bytes())
    place %= len(image)
    image[place : place + len(damage)] = damage[: len(image) - place]
    other = tmp_path / "damaged.sqlite"
    for suffix in ("", "-wal", "-shm"):
        Path(f"{other}{suffix}").unlink(missing_ok=True)
    other.write_bytes(image)
    try:
        found = reload(other).state.digest()
    except MachineError:
        return
    # The corruption hit free space or an index, not the state.
    assert found == (tmp_path / "digest").read_bytes()


def test_a_second_store_cannot_open_the_database(tmp_path):
    first = Database(tmp_path / "files.sqlite")
    with pytest.raises(MachineError, match="in use by another totemd-files"):
        Database(tmp_path / "files.sqlite")
    first.close()


def test_older_versions_are_kept_for_a_time(tmp_path, monkeypatch):
    database = Database(tmp_path / "files.sqlite")
    database.load(COPY)
    state = begin(database)
    first = write(database, state, Put("a", b"1"), now_ns=DAY_NS)
    second = write(database, state, Put("a", b"2"), now_ns=2 * DAY_NS)
    write(database, state, Remove("a"), now_ns=3 * DAY_NS)
    assert [one.version for one in database.old_versions("/a", 10)] == [second, first]
    assert database.old_content("/a", first) == b"1"
    database.tidy(3 * DAY_NS)
    later = module.clock() + OLD_S + 1
    monkeypatch.setattr(module, "clock", lambda: later)
    database.tidy(2 * DAY_NS + OLD_S * 10**9 + 1)
    assert [one.version for one in database.old_versions("/a", 10)] == [second]
    assert database.old_content("/a", first) is None
    # Over the size limit, the busy file loses its oldest versions.
    monkeypatch.setattr(module, "OLD_BYTES_MAX", 300_000)
    changes = (Change((Put("b", b"%d" % number),)) for number in range(3000))
    stored = [Store(state.apply(b"12345678", state.count + 1, 0, change)[1]) for change in changes]
    database.write(together(stored, state.digest(), 4 * DAY_NS), 4 * DAY_NS)
    kept = database.old_versions("/b", 10_000)
    assert 0 < len(kept) < 3000
    assert database.old_content("/b", kept[0].version) == b"2998"
    assert database.old_content("/a", second) == b"2"
    database.close()


def test_older_versions_do_not_fill_a_small_disk(tmp_path, monkeypatch):
    small = module.shutil.disk_usage(tmp_path)._replace(total=2_000_000)
    monkeypatch.setattr(module.shutil, "disk_usage", lambda _: small)
    database = Database(tmp_path / "files.sqlite")
    database.load(COPY)
    state = begin(database)
    for number in range(1, 41):
        _, stored = state.apply(b"12345678", number, 0, Change((Put("a", bytes([number]) * 100_000),)))
        database.write(together([Store(stored)], state.digest()), 0)
    assert database.path.stat().st_size < small.total / 2
    assert len(database.old_versions("/a", 100)) >= 3
    database.close()


def test_an_intermediate_version_is_kept_on_a_slow_disk(tmp_path):
    database = Database(tmp_path / "files.sqlite")
    database.load(COPY)
    state = begin(database)
    made = [state.apply(b"12345678", number, 0, Change((Put("a", b"%d" % number),))) for number in (1, 2, 3)]
    database.write(together([Store(stored) for _, stored in made], state.digest()), 0)
    assert [database.old_content("/a", outcome.version) for outcome, _ in made] == [b"1", b"2", None]
    database.close()


def test_pruning_takes_no_statement_per_version(tmp_path, monkeypatch):
    database = Database(tmp_path / "files.sqlite")
    database.load(COPY)
    state = begin(database)
    changes = (Change((Put("b", b"%d" % number),)) for number in range(3000))
    stored = [Store(state.apply(b"12345678", state.count + 1, 0, change)[1]) for change in changes]
    database.write(together(stored, state.digest()), 0)
    monkeypatch.setattr(module, "OLD_BYTES_MAX", 100_000)
    asked = []
    database._connection.set_trace_callback(asked.append)
    database.tidy(0)
    database._connection.set_trace_callback(None)
    assert len(asked) < 30
    assert 0 < len(database.old_versions("/b", 10_000)) <= 100_000 * 3 // 4 // 200
    database.close()


def test_the_advice_for_a_corrupt_database_covers_a_single_replica(tmp_path):
    (tmp_path / "corrupt").write_bytes(b"x" * 10000)
    with pytest.raises(MachineError, match="corrupt is damaged") as caught:
        Database(tmp_path / "corrupt")
    assert "Otherwise see `totemctl cluster restore --help`" in store_fault(tmp_path, caught.value).remedy


def test_a_commit_point_file_that_cannot_be_opened_is_ignored(tmp_path):
    (tmp_path / "db-committed").mkdir()
    file = CommitPointFile(tmp_path / "db", bytes(16))
    file.raise_to(1)
    trio.run(file.sync)
    file.close()
    assert file.version == 1
