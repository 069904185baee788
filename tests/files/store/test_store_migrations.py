"""FIL-47: a database keeps format 3 until the cluster version is committed, and then changes whole or not at all."""

import shutil
import sqlite3
import threading
from contextlib import closing
from itertools import count

import pytest
import trio
from test_store_database import COPY, begin, together, write
from test_store_disk import images, loaded, writing

from fake_daemon import STATUS
from lonely_files import LonelyFiles
from totemd import __version__
from totemd.client import open_files
from totemd.diagnosis.store_startup import store_fault
from totemd.errors import DamagedFile, MachineError
from totemd.files.core.effects import Store
from totemd.files.core.operations import Change
from totemd.files.core.reads.committed import Overlay
from totemd.files.core.rules import NEWEST_RULES
from totemd.files.core.steps import Put, SetRights
from totemd.files.core.tree import Rights
from totemd.files.store import migrations, store
from totemd.files.store.database import Database
from totemd.files.store.disk import Disk
from totemd.files.store.tables.schema import FORMAT, TABLES
from totemd.wire.epochs import BLOCK
from totemd_lab.waiting import wait_for

pytestmark = pytest.mark.realtime

TABLES_WITH_GROUPS = "entries", "old", "history", "overlay_entries"
FIRST_TABLES = "facts", "contents", "entries", "items", "old"


def query(path, *statements):
    """Run the statements on a closed database, and return the rows of the last."""
    with closing(sqlite3.connect(path, isolation_level=None)) as connection:
        return [connection.execute(statement).fetchall() for statement in statements][-1]


def format_of(path):
    return int(query(path, "SELECT value FROM facts WHERE name = 'format'")[0][0])


def contents_of(directory):
    return {path.name: path.read_bytes() for path in directory.iterdir()}


@pytest.fixture
def path(tmp_path):
    """A closed database of format 3, with secret and open entries in each table that has entries."""
    path = tmp_path / "state" / "files.sqlite"
    database = Database(path)
    database.load(COPY)
    state = begin(database)
    groups = {"/key": "größe:secret", "/open": "secret", "/twice": "a:secret:secret", "/freed": "adm:secret"}
    for data in (b"1", b"2"):
        write(database, state, *(Put(name, data, rights=Rights(0o640, "root", one)) for name, one in groups.items()))
    write(database, state, SetRights("/freed", group="adm"))
    committed = state.version
    hidden = {entry.ident: entry for entry in map(state.tree.at, ("/key", "/open"))}
    _, changes = state.apply(b"12345678", 99, 0, Change((Put("/key", b"3"), Put("/open", b"3"), Put("/new", b""))))
    batch = together([Store(changes)], state.digest())
    batch.overlay = Overlay(committed, hidden | {state.version: None}, {})
    database.write(batch, 0)
    database.close()
    return path


def seen_in(path):
    """Return all that the store can learn about entries from a database."""
    with closing(Database(path)) as database:
        found = database.load(bytes(16))
        old = database.old_versions("/", 100)
        return {
            "entries": set(found.state.tree.entries()),
            "overlay": found.overlay.entries,
            "promised": found.promised,
            "old": old,
            "history": database.history(-1, 0, 100, 1).entries,
            "withheld": database.withheld_among([one.version for one in old]),
        }


def migrate(path):
    with closing(Database(path)) as database:
        database.load(bytes(16))
        database.migrate()
        assert database.has_current_format


def test_the_attribute_gets_a_column_and_nothing_else_changes(path):
    before = seen_in(path)
    files = {entry.name: (entry.group, entry.secret) for entry in before["entries"] if entry.data}
    assert files == {
        "key": ("größe", True),
        "open": ("secret", False),
        "twice": ("a:secret", True),
        "freed": ("adm", False),
    }
    assert {one.path for one in before["old"] if one.version in before["withheld"]} == {"/key", "/twice", "/freed"}
    assert format_of(path) == 3
    marked = {
        table: query(path, f"SELECT rowid FROM {table} WHERE grp GLOB '*:secret'") for table in TABLES_WITH_GROUPS
    }

    migrate(path)
    assert format_of(path) == FORMAT == 4
    assert seen_in(path) == before
    for table, rows in marked.items():
        assert query(path, f"SELECT rowid FROM {table} WHERE secret") == rows != []
        assert query(path, f"SELECT grp FROM {table} WHERE grp GLOB '*:secret' AND grp != 'a:secret'") == []
    # A second migration would strip another suffix.
    migrate(path)
    assert seen_in(path) == before


def test_a_mark_that_only_the_undo_log_has_withholds_the_versions_before_it(tmp_path):
    path = tmp_path / "files.sqlite"
    with closing(Database(path)) as database:
        database.load(COPY)
        state = begin(database)
        before = write(database, state, Put("/key", b"1"))
        write(database, state, Put("/key", b"2"))
        # A change of rights leaves no older version.
        for group in ("root:secret", "root"):
            write(database, state, SetRights("/key", group=group))
        after = write(database, state, Put("/key", b"3"))
        write(database, state, Put("/key", b"4"))
        assert database.withheld_among([before, after]) == {before}
        database.migrate()
        assert database.withheld_among([before, after]) == {before}


def test_any_older_database_ends_with_the_whole_schema(path, tmp_path):
    query(path, *(f"DROP TABLE {name}" for name in TABLES if name not in FIRST_TABLES))
    query(path, "DELETE FROM facts WHERE name IN ('overlay', 'history_version')")
    migrate(path)
    query(tmp_path / "new", *(f"CREATE TABLE {name} {columns}" for name, columns in TABLES.items()))
    columns = "SELECT m.name, c.* FROM sqlite_master m, pragma_table_info(m.name) c WHERE m.type = 'table'"
    assert sorted(query(path, columns)) == sorted(query(tmp_path / "new", columns))
    assert query(path, "SELECT reason FROM history_gaps") == [("unrecorded",)]


def test_an_older_database_opens_on_a_full_disk_and_is_completed_later(path):
    query(path, *(f"DROP TABLE {name}" for name in TABLES if name not in FIRST_TABLES), "VACUUM")
    query(path, "DELETE FROM facts WHERE name IN ('history_version', 'promised_epoch')")
    query(path, "INSERT INTO facts VALUES ('promised', CAST('5' AS BLOB))")
    query(path, "UPDATE facts SET value = CAST('1 1' AS BLOB) WHERE name = 'overlay'")
    before = path.read_bytes()
    with closing(Database(path)) as database:
        database._connection.execute("PRAGMA max_page_count = 1")
        found = database.load(bytes(16))
        assert (found.promised, found.overlay, found.copy) == (5 * BLOCK, None, COPY)
        with pytest.raises(OSError, match="full"):
            database.migrate()
        assert not database.has_current_format
        assert database.authors([1]) == {}
        assert path.read_bytes() == before
        database._connection.execute("PRAGMA max_page_count = 1000000")
        assert [gap.reason for gap in database.history(0, 0, 10, 2**62).gaps] == ["unrecorded"]
    assert format_of(path) == 3
    assert query(path, "SELECT value FROM facts WHERE name = 'promised_epoch'") == [(b"%d" % (5 * BLOCK),)]


def test_a_crash_before_any_statement_leaves_format_3(path, tmp_path):
    before, crashed = seen_in(path), []

    def crash(_):
        crashed.append(shutil.copytree(path.parent, tmp_path / str(len(crashed))) / path.name)

    with closing(Database(path)) as database:
        database.load(bytes(16))
        # Changed pages reach the file before the commit, as they do in a large database.
        database._connection.execute("PRAGMA cache_size = 1")
        database._connection.execute("PRAGMA cache_spill = 1")
        database._connection.set_trace_callback(crash)
        database.migrate()
    assert len({image.read_bytes() for image in crashed}) > 2
    formats = []
    for image in crashed:
        assert seen_in(image) == before
        formats.append(format_of(image))
    assert formats == [3] * (len(formats) - 1) + [4]


def test_after_an_error_at_any_step_the_database_stays_usable(path):
    before = seen_in(path)
    with closing(Database(path)) as database:
        database.load(bytes(16))
        for failures in range(1000):
            calls = count()
            database._connection.set_progress_handler(lambda calls=calls, at=failures: next(calls) == at, 20)
            try:
                database.migrate()
                break
            except OSError:
                database._connection.set_progress_handler(None, 0)
            assert database.withheld_among([one.version for one in before["old"]]) == before["withheld"]
            assert database.old_versions("/", 100) == before["old"]
        database._connection.set_progress_handler(None, 0)
    assert failures > 10
    assert (format_of(path), seen_in(path)) == (4, before)


@pytest.mark.trio
async def test_writes_and_rounds_go_on_during_the_migration(tmp_path, monkeypatch):
    has_begun, may_end = threading.Event(), threading.Event()
    convert = migrations.migrate_database

    def slowly(connection):
        convert(connection)
        has_begun.set()
        assert may_end.wait(30)

    monkeypatch.setattr(migrations, "migrate_database", slowly)
    async with writing(tmp_path / "a") as writer:
        await writer.begin()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(writer.disk.ask, Database.migrate)
            assert await trio.to_thread.run_sync(has_begun.wait, 30)
            try:
                writer.disk.put(Store(writer.state.begin_epoch(2 * BLOCK, ())))
                writer.do(Change((Put("/key", b"1", rights=Rights(0o600, "root", "root:secret")),)))
                await writer.wait()
                during = shutil.copytree(tmp_path / "a", tmp_path / "during")
            finally:
                may_end.set()
        after = await images(writer, tmp_path / "a", 0)
    for image, number in ((during, 3), (after, 4), (tmp_path / "a", 4)):
        assert loaded(image).state.tree.at("/key").secret
        assert format_of(image / "files.sqlite") == number


def test_the_store_migrates_when_the_cluster_version_is_committed(tmp_path, monkeypatch):
    monkeypatch.setattr(store, "MIGRATE_EVERY_S", 0.01)
    asked = []
    version = {"version": "0.7", "programs": [], "committed": ""}

    def status(*_):
        asked.append(version["committed"])
        return {**STATUS, "version": __version__, "configuration": None, "cluster_version": version}

    lonely = LonelyFiles(tmp_path)
    lonely.daemon.handlers["status"] = status
    with lonely, open_files(lonely.socket) as files:
        first = files.put("/before", b"1")
        wait_for("the store asks again and again", lambda: len(asked) > 10)
        assert not lonely.store.disk.has_current_format
        version["committed"] = "0.7"
        wait_for("the database is migrated", lambda: lonely.store.disk.has_current_format)
        files.put("/before", b"2")
        assert files.old_content("/before", first) == b"1"
    assert format_of(tmp_path / "state/files.sqlite") == 4


def check_refused_as_newer(path, what):
    before = contents_of(path.parent)
    with pytest.raises(MachineError, match=f"written by a newer release.*{what}.*install the newer release") as caught:
        Disk(path, bytes(16))
    assert store_fault(path.parent, caught.value) is None
    assert contents_of(path.parent) == before


def test_a_later_format_is_refused_whatever_its_tables_are(path):
    query(path, "UPDATE facts SET value = CAST('5' AS BLOB) WHERE name = 'format'", "DROP TABLE old")
    check_refused_as_newer(path, "format 5")


@pytest.mark.parametrize("number", ["x", "", "1"])
def test_an_invalid_format_is_damage(path, number):
    query(path, f"UPDATE facts SET value = CAST('{number}' AS BLOB) WHERE name = 'format'")
    with pytest.raises(DamagedFile, match="format number"):
        Database(path)


@pytest.mark.trio
async def test_later_rules_are_refused_only_while_the_database_lacks_their_result(tmp_path):
    async with writing(tmp_path / "a") as writer:
        await writer.begin()
        writer.do(Change((Put("/file", b"new"),)), NEWEST_RULES + 1)
        await writer.wait()
        crashed = await images(writer, tmp_path / "a", 0)
    check_refused_as_newer(crashed / "files.sqlite", f"rules {NEWEST_RULES + 1}")
    assert loaded(tmp_path / "a").state.tree.at("/file").data == b"new"
