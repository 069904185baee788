"""Open, read and write on the mount, without the kernel: local file semantics and concurrent access."""

import errno
import grp
import os
import pwd
import shutil
import threading
import time
from contextlib import contextmanager
from functools import partial
from types import SimpleNamespace

import pytest
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st

from lonely_files import LonelyFiles
from markers import examples
from totemd.admin.files.secrecy import erase_file_versions
from totemd.admin.session import Session
from totemd.client import open_files
from totemd.client._files import Files, connector
from totemd.files.core.tree import Limits
from totemd.files.mount import calls as mount_calls
from totemd.files.mount import entries as mount_entries
from totemd.files.mount import requests as mount_requests
from totemd.files.mount import rescue as mount_rescue
from totemd.files.mount import reservations as mount_reservations
from totemd.files.mount import wire as mount_wire
from totemd.files.mount.calls import StoreCalls
from totemd.files.mount.inodes import TOP
from totemd.files.mount.lock_finder import HeldLock
from totemd.files.mount.operations import RENAME_NOREPLACE, Operations, Space
from totemd.files.mount.snapshots import Budget
from totemd.files.mount.threads import Threads
from totemd_lab.waiting import wait_until

pytestmark = [pytest.mark.realtime, pytest.mark.long]


@pytest.fixture(scope="module")
def lonely(tmp_path_factory):
    with LonelyFiles(tmp_path_factory.mktemp("files")) as lonely:
        yield lonely


@pytest.fixture
def files(lonely):
    with open_files(lonely.socket) as files:
        for entry in files.list():
            files.remove(entry.path, whole=True)
        yield files


class LossyCalls(StoreCalls):
    """Simulates a store that exits during a change, so the caller cannot tell if it was `done` or `lost`."""

    fate = "told"

    def change(self, *steps, caller=()):
        version = super().change(*steps, caller=caller) if self.fate != "lost" else 0
        if self.fate != "told":
            raise TimeoutError(errno.ETIMEDOUT, "not known")
        return version


class Program:
    """A process that uses the mount, together with the kernel's part: it resolves paths and remembers open flags."""

    uid = gid = 0
    pid = 1

    def __init__(self, lonely, budget=None):
        self.said = []
        self.locks = {}
        """The locks on directories, by the process that has the descriptor."""
        self.calls = LossyCalls(str(lonely.socket))
        self.mount = Operations(
            self.calls,
            lambda: (self.uid, self.gid, self.pid),
            lambda *words: self.said.append(words),
            lambda processes: next(filter(None, map(self.locks.get, processes)), None),
        )
        self.mount.backend.budget = budget or Budget()
        self.top = self.mount.inodes.get(TOP)
        self.flags = {}

    def at(self, path):
        inode = self.top
        for name in filter(None, path.split("/")):
            inode = self.mount.look_up(inode, name)
        return inode

    def place(self, path):
        above, _, name = path.rpartition("/")
        return self.at(above), name

    def stat(self, path):
        return self.mount.attributes(self.at(path))

    def names(self, path):
        return [name for name, *_ in self.mount.readdir(self.at(path))]

    def begin(self, flags, path="/f"):
        try:
            number = self.mount.open(self.at(path), flags)
        except FileNotFoundError:
            _, number = self.mount.create(*self.place(path), 0o644, flags)
        self.flags[number] = flags
        return number

    def close(self, number):
        try:
            self.mount.flush(number)
        finally:
            self.mount.release(number)

    @contextmanager
    def open(self, flags, path="/f"):
        number = self.begin(flags, path)
        try:
            yield number
        finally:
            self.close(number)

    def pwrite(self, number, data, offset):
        self.mount.write(number, data, offset, self.flags[number])
        return len(data)

    def write(self, data, flags=os.O_WRONLY | os.O_TRUNC):
        with self.open(flags) as number:
            self.pwrite(number, data, 0)

    def read(self, path="/f"):
        with self.open(os.O_RDONLY, path) as number:
            return self.mount.read(number, 1 << 20, 0)


def refused(call):
    """Return the errno that the call raises, or None if it succeeds."""
    try:
        call()
    except OSError as error:
        return error.errno
    return None


@pytest.fixture
def program(lonely, files):
    return Program(lonely)


OFFSETS = st.integers(0, 40)
STEPS = st.one_of(
    st.tuples(st.just("write"), st.binary(min_size=1, max_size=20), OFFSETS),
    st.tuples(st.just("read"), OFFSETS, OFFSETS),
    st.tuples(st.just("truncate"), OFFSETS),
    st.tuples(st.just("fsync")),
)
LIVES = st.lists(st.tuples(st.sampled_from([0, os.O_APPEND, os.O_TRUNC]), st.lists(STEPS, max_size=6)), max_size=4)


@given(lives=LIVES)
@settings(max_examples=examples(40), suppress_health_check=[HealthCheck.function_scoped_fixture])
def test_a_file_behaves_like_a_local_one(lives, program, files, tmp_path):
    local = tmp_path / "f"
    local.write_bytes(b"")
    program.write(b"")
    files.put("/f", b"")
    for flags, steps in lives:
        beside = os.open(local, os.O_RDWR | flags)
        with program.open(os.O_RDWR | flags) as number:
            for name, *arguments in steps:
                if name == "write":
                    assert program.pwrite(number, *arguments) == os.pwrite(beside, *arguments)
                elif name == "read":
                    assert program.mount.read(number, *arguments) == os.pread(beside, *arguments)
                elif name == "truncate":
                    program.mount.truncate(program.at("/f"), *arguments, number)
                    os.ftruncate(beside, *arguments)
                else:
                    program.mount.fsync(number)
                    assert files.get("/f").data == local.read_bytes()
                assert program.stat("/f").size == os.fstat(beside).st_size
        os.close(beside)
        assert files.get("/f").data == program.read() == local.read_bytes()


FATES = st.sampled_from(["told", "done", "lost"])


@given(turns=st.lists(st.tuples(st.integers(0, 2), FATES), max_size=12))
@example(turns=[(0, "done"), (0, "told")])
@example(turns=[(0, "done"), (1, "told"), (0, "lost"), (0, "done"), (1, "told"), (0, "told")])
@settings(max_examples=examples(20), suppress_health_check=[HealthCheck.function_scoped_fixture])
def test_an_append_is_stored_once_before_it_succeeds(turns, lonely, files):
    files.put("/f", b"")
    programs = [Program(lonely) for _ in range(3)]
    numbers = [program.begin(os.O_WRONLY | os.O_APPEND) for program in programs]
    stored = b""
    for turn, (who, fate) in enumerate(turns):
        line = f"{who} {turn}\n".encode()
        programs[who].calls.fate = fate
        told = refused(partial(programs[who].pwrite, numbers[who], line, 0))
        assert told == (None if fate == "told" else errno.ETIMEDOUT)
        programs[who].calls.fate = "told"
        stored += b"" if fate == "lost" else line
        assert files.get("/f").data == stored
    for program, number in zip(programs, numbers, strict=True):
        program.close(number)
    assert files.get("/f").data == stored


def test_a_reader_gets_one_version_and_then_the_next(program, files):
    files.put("/f", b"old old")
    with program.open(os.O_RDONLY) as number:
        assert program.mount.read(number, 3, 0) == b"old"
        files.put("/f", b"new and longer")
        assert program.mount.read(number, 4, 3) == b" old"
        for _ in range(2):
            assert program.mount.read(number, 100, 7) == b"", "this does not go on with another content"
        assert program.mount.read(number, 100, 0) == b"new and longer"
        files.put("/f", b"new and longer, and more")
        assert program.mount.read(number, 100, 14) == b", and more"
        files.remove("/f")
        assert program.mount.read(number, 100, 0) == b"new and longer, and more", "what is open lives on"


def test_a_reader_never_mixes_versions_under_memory_pressure(lonely, files):
    program = Program(lonely, Budget(0))
    files.put("/f", b"old")
    with program.open(os.O_RDONLY) as number:
        assert program.mount.read(number, 2, 0) == b"ol"
        files.put("/f", b"old and more")
        assert program.mount.read(number, 100, 2) + program.mount.read(number, 100, 3) == b"d and more"
        files.put("/f", b"another one, and longer")
        assert refused(lambda: program.mount.read(number, 100, 12)) == errno.ESTALE
        assert program.mount.read(number, 100, 0) == b"another one, and longer"


def test_writes_follow_a_renamed_file(program, files):
    files.put("/f", b"")
    with program.open(os.O_WRONLY) as number:
        program.pwrite(number, b"mine", 0)
        files.rename("/f", "/g")
        files.put("/f", b"another one")
    assert (files.get("/f").data, files.get("/g").data) == (b"another one", b"mine")


def test_a_conflicting_write_gets_estale(program, files):
    files.put("/f", b"abc")
    with program.open(os.O_RDONLY), program.open(os.O_RDWR) as number:
        program.pwrite(number, b"B", 1)
        files.set_rights("/f", mode=0o600)
        program.mount.fsync(number)
        program.pwrite(number, b"C", 2)
        files.put("/f", b"xyz")
        for _ in range(2):
            assert refused(lambda: program.mount.fsync(number)) == errno.ESTALE
        assert files.get("/f").data == b"xyz"
        program.mount.truncate(program.at("/f"), 0, number)
        program.pwrite(number, b"new", 0)
    assert files.get("/f").data == b"new"


@pytest.mark.parametrize("access", [os.O_WRONLY, os.O_RDWR])
def test_the_later_rewrite_wins_also_after_a_commit_in_between(access, program, files):
    """A descriptor that can read may be changing what it has read, so it keeps its conflict."""
    files.put("/f", b"old")
    number = program.begin(access | os.O_TRUNC)
    program.pwrite(number, b"a", 0)
    program.mount.flush(number)
    program.pwrite(number, b"b", 1)
    files.put("/f", b"other")
    outcome = refused(lambda: program.close(number)), files.get("/f").data
    assert outcome == ((None, b"ab") if access == os.O_WRONLY else (errno.ESTALE, b"other"))


@pytest.mark.parametrize("holder", [os.getpid, os.getppid])
def test_a_directory_lock_fails_the_writes_of_its_holder_and_of_descendants(holder, program, files):
    files.put("/f", b"old")
    program.pid = holder()
    program.mount.opendir(program.top)
    program.pid = os.getpid()
    with program.open(os.O_WRONLY) as opened_before:
        program.locks[holder()] = HeldLock(program.top.ident, holder())
        assert refused(lambda: program.pwrite(opened_before, b"new", 0)) == errno.ENOLCK
    for path in "/f", "/g":
        assert refused(partial(program.begin, os.O_WRONLY | os.O_TRUNC, path)) == errno.ENOLCK
    assert (program.names("/"), files.get("/f").data) == ([".", "..", "f"], b"old")


def test_own_earlier_write_is_not_a_conflict(program, files):
    files.put("/f", b"abc")
    with program.open(os.O_RDWR) as number:
        program.pwrite(number, b"B", 1)
        program.calls.fate = "done"
        assert refused(lambda: program.mount.fsync(number)) == errno.ETIMEDOUT
        program.calls.fate = "told"
        program.pwrite(number, b"C", 2)
    assert files.get("/f").data == b"aBC"


def test_nobody_sees_an_empty_file_before_the_first_byte(program, files):
    files.put("/f", b"old")
    with program.open(os.O_WRONLY | os.O_TRUNC) as number:
        # As a shell does: it closes one descriptor, and writes to another one of the same file.
        program.mount.flush(number)
        assert files.get("/f").data == b"old"
        program.pwrite(number, b"new", 0)
    assert files.get("/f").data == b"new"


def test_an_emptied_file_is_empty_when_it_is_closed(program, files):
    files.put("/f", b"old")
    with program.open(os.O_WRONLY | os.O_TRUNC):
        pass
    assert program.read() == files.get("/f").data == b""


def test_mtime_set_during_a_write_is_kept(program, files):
    with program.open(os.O_WRONLY) as number:
        program.pwrite(number, b"copied", 0)
        program.mount.set_mtime(program.at("/f"), 7)
    assert (files.get("/f").data, files.stat("/f").mtime_ns) == (b"copied", 7)


def test_file_size_limits_are_enforced(program, files):
    files.put("/f", b"x")
    with program.open(os.O_WRONLY) as number:
        program.pwrite(number, b"x", (1 << 20) - 1)
        assert refused(lambda: program.pwrite(number, b"x", 1 << 20)) == errno.EFBIG
        assert refused(lambda: program.mount.truncate(program.at("/f"), 1 << 40, number)) == errno.EFBIG
    assert files.stat("/f").size == 1 << 20


def test_many_open_files_do_not_block_writers(lonely, files):
    budget = Budget(100)
    program = Program(lonely, budget)
    opened = []
    for number in range(10):
        files.put(f"/{number}", b"x" * 20)
        opened.append(program.begin(os.O_RDONLY, f"/{number}"))
    program.write(b"y" * 30)
    assert {program.mount.read(number, 100, 0) for number in opened} == {b"x" * 20}
    with program.open(os.O_WRONLY) as number:
        assert refused(lambda: program.pwrite(number, b"z" * 90, 0)) == errno.ENOMEM
    assert program.read() == b"y" * 30
    for number in opened:
        program.close(number)
    assert (budget.free_bytes, program.mount.backend.reservations.growth_bytes) == (100, {})


def test_rename_noreplace_keeps_the_existing_file(program, files):
    files.put("/f", b"f")
    files.put("/g", b"g")
    assert refused(lambda: program.mount.rename(program.top, "f", program.top, "g", RENAME_NOREPLACE)) == errno.EEXIST
    assert refused(lambda: program.mount.rename(program.top, "f", program.top, "g", 2)) == errno.EINVAL
    assert files.get("/g").data == b"g"


def test_permissions_are_checked_despite_kernel_caching(program, files):
    files.make_directory("/d", mode=0o700)
    files.make_directory("/shared", mode=0o777)
    files.put("/d/f", b"secret", mode=0o600)
    files.put("/shared/f", b"", mode=0o640)
    mount = program.mount
    program.uid, program.gid = pwd.getpwnam("nobody")[2:4]
    program.pid = 0
    closed, shared, at = program.at("/d"), program.at("/shared"), program.at
    calls = {
        "read": lambda: mount.open(at("/d/f"), os.O_RDONLY),
        "write": lambda: mount.open(at("/shared/f"), os.O_WRONLY),
        "truncate": lambda: mount.truncate(at("/shared/f"), 0),
        "create": lambda: mount.create(closed, "g", 0o644, os.O_WRONLY),
        "create what is there": lambda: mount.create(shared, "f", 0o644, os.O_WRONLY),
        "list": lambda: mount.opendir(closed),
        "unlink": lambda: mount.remove(closed, "f", is_directory=False),
        "rename from there": lambda: mount.rename(closed, "f", shared, "g", 0),
        "rename to there": lambda: mount.rename(shared, "f", closed, "g", 0),
        "mkdir": lambda: mount.mkdir(closed, "g", 0o755),
        "symlink": lambda: mount.symlink(closed, "g", "f"),
        "utimens": lambda: mount.set_mtime(at("/shared/f"), 1),
    }
    for name, call in calls.items():
        assert (name, refused(call)) == (name, errno.EACCES)
    assert refused(lambda: mount.set_rights(at("/shared/f"), 0o666, None, None)) == errno.EPERM
    assert refused(lambda: mount.set_rights(at("/shared/f"), None, None, program.gid)) == errno.EPERM
    assert [entry.path for entry in files.list(whole=True)] == ["/d", "/d/f", "/shared", "/shared/f"]

    files.set_rights("/shared/f", group=grp.getgrgid(program.gid).gr_name)
    assert mount.read(mount.open(at("/shared/f"), os.O_RDONLY), 9, 0) == b""
    inode, number = mount.create(shared, "g", 0o600, os.O_WRONLY)
    mount.release(number)
    mount.set_rights(inode, 0o400, None, None)
    mount.set_mtime(inode, 7)
    assert (files.stat("/shared/g").mode, files.stat("/shared/g").mtime_ns) == (0o400, 7)
    mount.remove(shared, "f", is_directory=False)


def test_unknown_owners_map_to_root_and_grant_no_access(program, files):
    files.put("/f", b"", mode=0o664)
    files.set_rights("/f", owner="nobody-knows-them")
    assert (program.stat("/f").uid, program.stat("/f").mode & 0o777) == (0, 0o660)
    files.set_rights("/f", group="nobody-knows-them")
    assert (program.stat("/f").gid, program.stat("/f").mode & 0o777) == (0, 0o600)


def test_without_quorum_writes_fail_at_once_and_reads_continue(program, lonely, files, monkeypatch):
    monkeypatch.setattr(mount_calls, "CONFIRMED_MAX_S", 0.0)
    files.put("/f", b"there")
    mount = program.mount
    number = program.begin(os.O_RDWR)
    program.pwrite(number, b"t", 0)
    lonely.set_quorate(False)
    while files.status()["reason"] != "no_quorum":
        pass
    changes = {
        "fsync": lambda: mount.fsync(number),
        "open": lambda: program.begin(os.O_WRONLY),
        "create": lambda: mount.create(program.top, "g", 0o644, os.O_WRONLY),
        "truncate": lambda: mount.truncate(program.at("/f"), 0),
        "rename": lambda: mount.rename(program.top, "f", program.top, "g", 0),
        "unlink": lambda: mount.remove(program.top, "f", is_directory=False),
        "mkdir": lambda: mount.mkdir(program.top, "d", 0o755),
        "symlink": lambda: mount.symlink(program.top, "l", "f"),
        "chmod": lambda: mount.set_rights(program.at("/f"), 0o600, None, None),
        "utimens": lambda: mount.set_mtime(program.top, 1),
    }
    try:
        for name, change in changes.items():
            assert (name, refused(change)) == (name, errno.EROFS)
        assert program.read() == b"there"
        assert program.names("/") == [".", "..", "f"]
    finally:
        lonely.set_quorate(True)
        while not files.status()["writable"]:
            pass
    mount.flush(number)


def test_readers_are_served_while_writers_wait(lonely, files, monkeypatch):
    files.put("/f", b"there")
    held = []
    monkeypatch.setattr(mount_calls, "CHANGES_MAX", 2)
    program = Program(lonely)
    with monkeypatch.context() as patch:
        patch.setitem(lonely.daemon.handlers, "cpg_multicast", lambda *said: held.append(said) or {})
        names = ["first", "second"]
        writers = [threading.Thread(target=program.mount.mkdir, args=(program.top, name, 0o755)) for name in names]
        for writer in writers:
            writer.start()
        # One change is in flight, and the other is queued behind it.
        while not held or len(list(lonely.store.replica.pending)) < 2:
            pass
        assert refused(lambda: program.mount.mkdir(program.top, "third", 0o755)) == errno.EAGAIN
        assert program.read() == b"there"
    for said in held:
        lonely.daemon.handlers["cpg_multicast"](*said)
    for writer in writers:
        writer.join()
    assert [entry.path for entry in files.list()] == ["/f", "/first", "/second"]


def test_mount_reconnects_to_a_restarted_store(program, lonely, files):
    program.write(b"before")
    lonely.stop()
    # No store process starts faster.
    time.sleep(mount_entries.ALIVE_S)
    lonely.start()
    assert program.read() == b"before"
    program.write(b"after")
    assert program.read() == b"after"


@pytest.mark.slow
def test_a_directory_may_have_thousands_of_files(program, files):
    names = [f"{'n' * 100}{number:04}" for number in range(7000)]
    files.make_directory("/many")
    for begin in range(0, len(names), 1000):
        files.change([{"do": "put", "path": f"/many/{name}", "data": b""} for name in names[begin : begin + 1000]])
    assert program.names("/many") == [".", "..", *names]


def test_oldest_cached_listings_are_evicted_and_reread(program, files, monkeypatch):
    monkeypatch.setattr(mount_requests, "LISTED_MAX", 7)
    requests = mount_requests.Requests(program.mount, lambda: None)

    def read(number, place):
        request = bytes(mount_wire.REQUEST.size) + mount_wire.TRANSFER_IN.pack(number, place, 4096, 0, 0)
        return requests.answer(mount_wire.READDIR, TOP, request)

    files.put("/before", b"")
    numbers = [mount_wire.OPEN_OUT.unpack(requests.answer(mount_wire.OPENDIR, TOP, b""))[0] for _ in range(3)]
    assert all(b"before" in read(number, 0) for number in numbers)
    files.rename("/before", "/after")
    assert [b"before" in read(number, 2) for number in reversed(numbers)] == [True, True, False]


# Races with other nodes, at the points where the kernel can be overtaken


def replace_elsewhere(files, data):
    files.change([{"do": "put", "path": "/new", "data": data}, {"do": "rename", "path": "/new", "to": "/f"}])


@given(steps=st.lists(st.tuples(st.integers(0, 2), st.sampled_from(["", "rewrite", "replace", "chmod"])), max_size=24))
@example(steps=[(0, ""), (0, "replace"), (0, "replace"), (0, "replace"), (0, "replace"), (0, "")])
@example(steps=[(0, ""), (0, ""), (1, "rewrite"), (1, ""), (0, ""), (1, ""), (0, ""), (1, "")])
@settings(max_examples=examples(40), suppress_health_check=[HealthCheck.function_scoped_fixture])
def test_open_fstat_and_read_agree_however_the_file_is_replaced(steps, lonely, files):
    program, contents = Program(lonely), [b"first"]
    files.put("/f", contents[0])

    def serve():
        """Read like a web server, on a kernel that retries a stale open once. Pause between requests."""
        while True:
            for is_retry in (False, True):
                oldest = len(contents) - 1
                inode = program.at("/f")
                looked_up = program.mount.attributes(inode).size
                yield
                program.mount.getattr(inode)
                try:
                    number = program.mount.open(inode, os.O_RDONLY)
                    break
                except OSError as error:
                    assert (error.errno, is_retry) == (errno.ESTALE, False)  # noqa: PT017
                    yield
            yield
            size = program.mount.getattr(inode).size
            assert size == looked_up, "sendfile(2) goes by the size that the kernel got first"
            yield
            data = program.mount.read(number, 2, 0)
            yield
            assert data + program.mount.read(number, size - 2, 2) in contents[oldest:]
            program.close(number)

    servers = [serve() for _ in range(3)]
    for turn, (who, change) in enumerate([*steps, *((who, "") for who in range(3) for _ in range(6))]):
        if change == "chmod":
            files.set_rights("/f", mode=0o600 + turn)
        elif change:
            contents.append(bytes([turn]) * (3 + turn % 4))
            files.put("/f", contents[-1]) if change == "rewrite" else replace_elsewhere(files, contents[-1])
        program.pid = 100 + who
        next(servers[who])


def test_a_writer_goes_back_to_the_name_if_its_file_was_replaced_before_the_open(program, files):
    files.put("/f", b"old")
    inode = program.at("/f")
    replace_elsewhere(files, b"other")
    assert refused(lambda: program.mount.open(inode, os.O_WRONLY | os.O_TRUNC)) == errno.ESTALE
    program.write(b"mine")
    assert files.get("/f").data == b"mine"


def test_unlink_does_not_follow_a_path_into_another_directory(program, files, monkeypatch):
    files.make_directory("/d")
    files.put("/d/conf", b"old")
    directory, change = program.at("/d"), program.calls.change

    def overtaken(*steps, caller):
        monkeypatch.undo()
        files.rename("/d", "/e")
        files.make_directory("/d")
        files.put("/d/conf", b"new")
        return change(*steps, caller=caller)

    monkeypatch.setattr(program.calls, "change", overtaken)
    program.mount.remove(directory, "conf", is_directory=False)
    assert [entry.path for entry in files.list(whole=True)] == ["/d", "/d/conf", "/e"]


def test_a_listing_answers_the_lookups_until_an_entry_changes(program, files, monkeypatch):
    monkeypatch.setattr(mount_entries, "ALIVE_S", 60.0)
    files.change([{"do": "put", "path": f"/{name}", "data": b""} for name in "abc"])
    program.mount.getattr(program.top)
    program.names("/")
    asked, ask = [], program.calls.ask
    monkeypatch.setattr(program.calls, "ask", lambda request: asked.append(request) or ask(request))
    files.put("/b", b"changed")
    assert ([program.stat(f"/{name}").size for name in "abc"], len(asked)) == ([0, 7, 0], 1)
    files.rename("/c", "/d")
    assert refused(lambda: program.stat("/c")) == errno.ENOENT


# Errors


@pytest.fixture
def rescued(lonely, monkeypatch):
    """The directory of rescued files, and the notes that reach the daemon."""
    monkeypatch.setattr(mount_rescue, "REPORT_S", 0.02)
    directory, notes = lonely.directory / "state" / "rescued", []
    shutil.rmtree(directory, ignore_errors=True)
    lonely.daemon.handlers["history_note"] = lambda connection, ident, arguments: notes.append(arguments) or {}
    return directory, notes


@pytest.fixture
def small(files):
    """Limit the total size of all files to 100 bytes."""
    files.set_limits(total_bytes=100)
    yield
    files.set_limits(total_bytes=Limits().total_bytes)


@pytest.fixture(params=["total", "quota"])
def tight(request, files):
    """Leave a directory 100 bytes, by the total size or by a quota above it, and return its path."""
    files.make_directory("/a")
    files.make_directory("/a/d", mode=0o777)
    if request.param == "total":
        request.getfixturevalue("small")
    else:
        files.put("/totemd-quotas", b"100 0 /a\n999 0 /a/d\n")
    return "/a/d"


@given(old=st.integers(0, 50), new=st.integers(1, 120), flags=st.sampled_from([os.O_TRUNC, os.O_APPEND, 0]))
@settings(max_examples=examples(30), suppress_health_check=[HealthCheck.function_scoped_fixture])
def test_write_fails_exactly_if_the_quota_would_be_exceeded(old, new, flags, program, files, tight):
    path = f"{tight}/f"
    files.put(path, b"o" * old)
    files.put(f"{tight}/other", bytes(50))
    wanted = {os.O_TRUNC: b"n" * new, os.O_APPEND: b"o" * old + b"n" * new, 0: b"n" * new + b"o" * (old - new)}[flags]
    number = program.begin(os.O_WRONLY | flags, path)
    error = refused(lambda: program.pwrite(number, b"n" * new, 0))
    assert refused(lambda: program.close(number)) == (error if flags == os.O_TRUNC else None)
    assert (error, files.get(path).data) == ((None, wanted) if len(wanted) <= 50 else (errno.ENOSPC, b"o" * old))
    assert (program.read(path), program.said) == (files.get(path).data, [])


def test_a_quota_fails_each_kind_of_growth_and_shows_in_statfs(program, files):
    files.make_directory("/d")
    files.put("/d/f", b"old")
    files.put("/big", bytes(6))
    files.put("/totemd-quotas", b"5 1 /d\n")
    mount, directory = program.mount, program.at("/d")
    with program.open(os.O_WRONLY, "/d/f") as number:
        changes = {
            "write": lambda: program.pwrite(number, bytes(6), 0),
            "ftruncate": lambda: mount.truncate(program.at("/d/f"), 6, number),
            "truncate": lambda: mount.truncate(program.at("/d/f"), 6),
            "create": lambda: program.begin(os.O_WRONLY, "/d/g"),
            "mkdir": lambda: mount.mkdir(directory, "g", 0o755),
            "rename": lambda: mount.rename(program.top, "big", directory, "f", 0),
        }
        for name, change in changes.items():
            assert (name, refused(change)) == (name, errno.ENOSPC)
    assert [(entry.path, entry.size) for entry in files.list("/d")] == [("/d/f", 3)]
    assert mount.statfs(directory) == mount.statfs(program.at("/d/f")) == Space(5, 2, 1, 0)
    assert mount.statfs(program.top).bytes_ == Limits().total_bytes


@pytest.mark.parametrize("is_removed", [False, True])
def test_a_users_open_files_leave_room_for_others(is_removed, program, files, small, monkeypatch):
    monkeypatch.setattr(mount_reservations, "USER_HELD_BYTES_MAX", 100)
    files.make_directory("/d", mode=0o777)
    files.put("/totemd-quotas", b"25 0 /d\n")
    program.uid, program.gid = pwd.getpwnam("nobody")[2:4]
    errors = []
    for name in "abcdefgh":
        number = program.begin(os.O_WRONLY, f"/d/{name}")
        if is_removed:
            files.remove(f"/d/{name}")
        errors.append(refused(partial(program.pwrite, number, bytes(15), 0)))
    assert errors == ([None] * 6 + [errno.ENOMEM] * 2 if is_removed else [None] + [errno.ENOSPC] * 7)
    program.uid = program.gid = 0
    program.write(bytes(70))
    assert files.stat("/f").size == 70


def test_a_failed_write_does_not_spoil_what_another_process_has_written(program, files, small):
    files.put("/f", b"old")
    with program.open(os.O_WRONLY | os.O_TRUNC) as number:
        program.pwrite(number, b"new", 0)
        assert refused(lambda: program.write(bytes(100), os.O_WRONLY | os.O_APPEND)) == errno.ENOSPC
    assert files.get("/f").data == b"new"


def test_statfs_shows_the_room_that_uncommitted_writes_leave(program, tight):
    with program.open(os.O_WRONLY, f"{tight}/f") as number:
        program.pwrite(number, bytes(60), 0)
        assert program.mount.statfs(program.at(tight)).free_bytes == 40
    assert program.mount.statfs(program.at(tight)).free_bytes == 40


def test_a_commit_that_ends_during_the_check_for_space_is_counted(program, files, tight, monkeypatch):
    first, second = (program.begin(os.O_WRONLY, f"{tight}/{name}") for name in "fg")
    program.pwrite(first, bytes(60), 0)
    entries = program.mount.backend.entries

    def overtaken(ident):
        monkeypatch.undo()
        capacity = entries.capacity(ident)
        program.close(first)
        return capacity

    monkeypatch.setattr(entries, "capacity", overtaken)
    assert refused(lambda: program.pwrite(second, bytes(41), 0)) == errno.ENOSPC
    program.pwrite(second, bytes(40), 0)
    program.close(second)


def test_a_file_whose_commit_the_store_would_refuse_does_not_open_for_writing(program, lonely, files):
    files.put("/totemd-quotas", b"5 1 /d\n")
    with Files(connector(lonely.socket, "contender", role="runner"), 30.0) as runner:
        for name in "", "/nodes":
            runner.make_directory(f"/totemd-services{name}")
        runner.put("/totemd-services/nodes/1", b"{}")
    for path in "/totemd-quotas", "/totemd-services/nodes/1":
        assert (path, refused(partial(program.begin, os.O_WRONLY | os.O_TRUNC, path))) == (path, errno.EACCES)
    assert refused(lambda: program.mount.remove(program.top, "totemd-quotas", is_directory=False)) == errno.EACCES


def test_drafts_share_the_quota_and_an_incomplete_one_is_not_committed(program, files, small, rescued):
    first, second = (program.begin(os.O_WRONLY | os.O_EXCL, path) for path in ("/f", "/g"))
    program.pwrite(first, bytes(60), 0)
    program.pwrite(second, b"beginning", 0)
    assert refused(lambda: program.pwrite(second, bytes(40), 9)) == errno.ENOSPC
    assert refused(lambda: program.close(second)) == errno.ENOSPC
    program.close(first)
    assert [entry.size for entry in files.list()] == [60, 0]
    assert not rescued[0].exists(), "the writer was told, and fragments would push out other rescued files"


@pytest.mark.parametrize("closer", ["opener", "child", "mount"])
def test_content_that_cannot_be_committed_is_saved_and_reported(closer, program, files, small, rescued):
    directory, notes = rescued
    files.put("/f", b"old")
    number = program.begin(os.O_WRONLY | os.O_TRUNC)
    program.pwrite(number, b"precious", 0)
    files.put("/filled-meanwhile", bytes(97))
    if closer == "opener":
        assert refused(lambda: program.mount.flush(number)) == errno.ENOSPC
        assert refused(lambda: program.pwrite(number, b"x", 8)) == errno.ENOSPC, "it would follow a gap"
        assert program.read() == b"old"
        program.mount.release(number)
    elif closer == "child":
        program.pid = os.getpid()
        program.close(number)
    else:
        program.mount.end()
    (place,) = directory.iterdir()
    assert (files.get("/f").data, place.read_bytes(), place.stat().st_mode & 0o777) == (b"old", b"precious", 0o600)
    assert wait_until(lambda: any(str(place) in line.text for line in files.log()), 10)
    ((severity, logged),), (note,) = program.said, notes
    assert (severity, note["kind"]) == ("error", "file_rescued")
    assert all("commit /f " in text and str(place) in text for text in (logged, note["text"]))


def test_erasing_a_path_removes_only_its_rescued_files(program, lonely, rescued):
    rescue = program.mount.backend.rescue
    rescue.prepare()
    for path in ("/a/key", "/a/.key.swp", "/b/key"):
        rescue.save(path, path.encode(), "no quorum")
    with Session(None, str(lonely.socket), token=None) as session:
        assert not erase_file_versions(session, "/a/key").pending_on
    assert [copy.read_bytes() for copy in rescued[0].iterdir()] == [b"/b/key"]


def test_rescued_files_are_bounded_and_reported_when_the_store_is_back(program, lonely, rescued, monkeypatch):
    directory, notes = rescued
    monkeypatch.setattr(mount_rescue, "FILES_MAX", 3)
    monkeypatch.setattr(mount_rescue, "BYTES_MAX", 10)
    rescue = program.mount.backend.rescue
    rescue.prepare()
    lonely.stop()
    try:
        for number in range(5):
            rescue.save("/private/secret", b"%d" % number, "why")
        assert [place.read_bytes() for place in sorted(directory.iterdir())] == [b"2", b"3", b"4"]
        rescue.save("/f", b"123456789", "why")
        assert [place.read_bytes() for place in sorted(directory.iterdir())] == [b"4", b"123456789"]
    finally:
        lonely.start()
    assert wait_until(lambda: any(" writes to the cluster failed in total" in note["text"] for note in notes), 20)
    assert not any("secret" in note["text"] for note in notes)


@pytest.mark.parametrize("limit", ["FILES_MAX", "BYTES_MAX"])
def test_a_user_who_floods_the_rescued_files_displaces_no_others(limit, program, rescued, monkeypatch):
    monkeypatch.setattr(mount_rescue, limit, 4)
    rescue = program.mount.backend.rescue
    rescue.prepare()
    for uid, contents in (0, "ABCD"), (1000, "ab"), (1001, "0123456789"):
        for content in contents:
            rescue.save("/f", content.encode(), "why", uid)
    assert "".join(place.read_text() for place in sorted(rescued[0].iterdir())) == "ABCDab89"


def test_opening_for_writing_needs_an_answer_of_the_cluster(lonely, files, monkeypatch):
    files.put("/f", b"old")
    program, held = Program(lonely), []
    monkeypatch.setattr(mount_calls, "CHANGE_S", 0.2)
    with monkeypatch.context() as patch:
        # As after a cable is pulled: nothing comes back, and nobody has noticed yet.
        patch.setitem(lonely.daemon.handlers, "cpg_multicast", lambda *said: held.append(said) or {})
        assert refused(lambda: program.begin(os.O_WRONLY | os.O_TRUNC)) == errno.EROFS
        assert (files.status()["writable"], program.read()) == (True, b"old")
    for said in held:
        lonely.daemon.handlers["cpg_multicast"](*said)


def test_a_move_into_or_out_of_private_asks_for_a_copy(tmp_path):
    with LonelyFiles(tmp_path, sealed=True) as lonely, open_files(lonely.socket) as files:
        files.make_directory("/private", may_exist=True)
        files.change([{"do": "put", "path": path, "data": b""} for path in ("/f", "/private/g")])
        program = Program(lonely)
        for old, new in (("/f", "/private/f"), ("/private/g", "/g")):
            with pytest.raises(OSError, match="private") as raised:
                program.mount.rename(*program.place(old), *program.place(new), 0)
            assert raised.value.errno == errno.EXDEV


def test_a_private_file_does_not_open_for_writing_once_the_ring_is_unencrypted(tmp_path):
    with LonelyFiles(tmp_path, sealed=True) as lonely, open_files(lonely.socket) as files:
        files.make_directory("/private", may_exist=True)
        files.put("/private/f", b"old")
        program = Program(lonely)
        program.close(program.begin(os.O_WRONLY, "/private/f"))
        lonely.store.sealed = False
        assert refused(lambda: program.begin(os.O_WRONLY | os.O_TRUNC, "/private/f")) == errno.EOPNOTSUPP
        assert program.read("/private/f") == b"old"


def test_an_uninitialized_store_is_not_taken_for_a_removed_file(lonely, files, monkeypatch):
    program = Program(lonely)
    number = program.begin(os.O_WRONLY | os.O_TRUNC)
    program.pwrite(number, b"new", 0)
    with monkeypatch.context() as patch:
        patch.setattr(lonely.store.replica, "reason", "no_store")
        assert refused(lambda: program.mount.fsync(number)) == errno.EROFS
    program.close(number)
    assert files.get("/f").data == b"new"


@pytest.mark.parametrize("stops_first", [True, False])
def test_a_stopping_mount_acknowledges_no_write(tmp_path, stops_first):
    served = []

    def answer(kind, inode, request):
        served.append(kind)
        threads._ended.set()
        return mount_wire.WRITE_OUT.pack(1)

    with (tmp_path / "device").open("wb") as device:
        threads = Threads(device.fileno(), SimpleNamespace(answer=answer), print)
        if stops_first:
            threads._ended.set()
        threads._serve(mount_wire.REQUEST.pack(mount_wire.WRITE, 7, TOP, 0, 0, 1))
    assert mount_wire.ANSWER.unpack_from((tmp_path / "device").read_bytes())[1:] == (-errno.ENOTCONN, 7)
    assert served == ([] if stops_first else [mount_wire.WRITE])


def test_what_a_process_creates_beside_a_secret_that_it_has_opened_is_secret(lonely, files):
    def create(path):
        with editor.open(os.O_WRONLY, path) as number:
            editor.pwrite(number, path.encode(), 0)
        return files.stat(path).secret

    files.change([{"do": "put", "path": "/f", "data": b"hush", "group": "root:secret"}])
    files.make_directory("/elsewhere")
    editor = Program(lonely)
    assert not create("/before")
    editor.read()
    assert create("/.f.swp")
    assert not create("/before")
    assert not create("/elsewhere/log")
    editor.pid = os.getpid()
    assert not create("/of-another-process")
