"""What programs find who open, write and read files of the mount: as with a local file, and with others. No kernel."""

import errno
import grp
import os
import pwd
import threading
from contextlib import contextmanager

import pytest
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st

from lonely_files import LonelyFiles
from totemd.client import open_files
from totemd.filestore import mount_calls, mount_operations, mount_requests, mount_wire
from totemd.filestore.mount_calls import StoreCalls
from totemd.filestore.mount_files import Room
from totemd.filestore.mount_inodes import TOP
from totemd.filestore.mount_operations import RENAME_NOREPLACE, Operations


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
    """Of a store that ends while it is asked for a change: nobody knows then whether that was `done`, or `lost`."""

    fate = "told"

    def change(self, *steps, caller=()):
        version = super().change(*steps, caller=caller) if self.fate != "lost" else 0
        if self.fate != "told":
            raise TimeoutError(errno.ETIMEDOUT, "not known")
        return version


class Program:
    """Somebody who uses the mount."""

    uid = gid = 0
    pid = 1

    def __init__(self, lonely):
        self.said = []
        self.calls = LossyCalls(str(lonely.socket))
        self.mount = Operations(
            self.calls, lambda: (self.uid, self.gid, self.pid), lambda *words: self.said.append(words)
        )

    @contextmanager
    def open(self, flags, path="/f"):
        try:
            number = self.mount.open(path, flags)
        except FileNotFoundError:
            number = self.mount.create(path, 0o644, flags)
        try:
            yield number
            self.mount.flush(number)
        finally:
            self.mount.release(path, number)

    def write(self, data, flags=os.O_WRONLY | os.O_TRUNC):
        with self.open(flags) as number:
            self.mount.write(number, data, 0)

    def read(self):
        with self.open(os.O_RDONLY) as number:
            return self.mount.read(number, 1 << 20, 0)


def refused(call):
    """The error number that a program gets; None: none."""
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
@settings(max_examples=40, suppress_health_check=[HealthCheck.function_scoped_fixture])
def test_a_file_is_as_a_local_one(lives, program, files, tmp_path):
    local = tmp_path / "f"
    local.write_bytes(b"")
    program.write(b"")
    files.put("/f", b"")
    for flags, steps in lives:
        beside = os.open(local, os.O_RDWR | flags)
        with program.open(os.O_RDWR | flags) as number:
            for name, *arguments in steps:
                if name == "write":
                    assert program.mount.write(number, *arguments) == os.pwrite(beside, *arguments)
                elif name == "read":
                    assert program.mount.read(number, *arguments) == os.pread(beside, *arguments)
                elif name == "truncate":
                    program.mount.truncate("/f", *arguments, number)
                    os.ftruncate(beside, *arguments)
                else:
                    program.mount.fsync(number)
                    assert files.get("/f").data == local.read_bytes()
                assert program.mount.look_up("/f").size == os.fstat(beside).st_size
        os.close(beside)
        assert files.get("/f").data == program.read() == local.read_bytes()


FATES = st.sampled_from(["", "told", "done", "lost"])


@given(turns=st.lists(st.tuples(st.integers(0, 2), FATES), max_size=12))
@example(turns=[(0, "done"), (0, "told")])
@example(turns=[(0, "done"), (1, "told"), (0, "lost"), (0, "done"), (1, "told"), (0, "")])
@settings(max_examples=20, suppress_health_check=[HealthCheck.function_scoped_fixture])
def test_what_is_appended_is_there_once(turns, lonely, files):
    files.put("/f", b"")
    programs = [Program(lonely) for _ in range(3)]
    numbers = [program.mount.open("/f", os.O_WRONLY | os.O_APPEND) for program in programs]
    said = [[], [], []]
    for turn, (who, fate) in enumerate(turns):
        programs[who].mount.write(numbers[who], f"{who} {turn}\n".encode(), 0)
        said[who].append(f"{who} {turn}")
        if fate:
            programs[who].calls.fate = fate
            told = refused(lambda who=who: programs[who].mount.fsync(numbers[who]))
            assert told == (None if fate == "told" else errno.ETIMEDOUT)
            programs[who].calls.fate = "told"
    for program, number in zip(programs, numbers, strict=True):
        program.mount.flush(number)
        program.mount.release("/f", number)
    lines = files.get("/f").data.decode().splitlines()
    assert [[line for line in lines if line.startswith(str(who))] for who in range(3)] == said


def test_who_reads_gets_one_version_and_then_the_next(program, files):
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


def test_who_reads_gets_no_mix_where_there_is_no_room(lonely, files, monkeypatch):
    monkeypatch.setattr(mount_operations, "Room", lambda: Room(0))
    program = Program(lonely)
    files.put("/f", b"old")
    with program.open(os.O_RDONLY) as number:
        assert program.mount.read(number, 2, 0) == b"ol"
        files.put("/f", b"old and more")
        assert program.mount.read(number, 100, 2) == b"d and more"
        files.put("/f", b"another one, and longer")
        assert refused(lambda: program.mount.read(number, 100, 12)) == errno.ESTALE
        assert program.mount.read(number, 100, 0) == b"another one, and longer"


def test_a_file_that_was_renamed_is_still_the_one_that_is_written(program, files):
    files.put("/f", b"")
    with program.open(os.O_WRONLY) as number:
        program.mount.write(number, b"mine", 0)
        files.rename("/f", "/g")
        files.put("/f", b"another one")
    assert (files.get("/f").data, files.get("/g").data) == (b"another one", b"mine")


def test_who_changes_what_others_have_changed_is_told(program, files):
    files.put("/f", b"abc")
    with program.open(os.O_RDONLY), program.open(os.O_RDWR) as number:
        program.mount.write(number, b"B", 1)
        files.set_rights("/f", mode=0o600)
        program.mount.fsync(number)
        program.mount.write(number, b"C", 2)
        files.put("/f", b"xyz")
        for _ in range(2):
            assert refused(lambda: program.mount.fsync(number)) == errno.ESTALE
        assert files.get("/f").data == b"xyz"
        program.mount.truncate("/f", 0, number)
        program.mount.write(number, b"new", 0)
    assert files.get("/f").data == b"new"


def test_what_a_program_has_changed_itself_is_no_change_of_others(program, files):
    files.put("/f", b"abc")
    with program.open(os.O_RDWR) as number:
        program.mount.write(number, b"B", 1)
        program.calls.fate = "done"
        assert refused(lambda: program.mount.flush(number)) == errno.ETIMEDOUT
        program.calls.fate = "told"
        program.mount.write(number, b"C", 2)
    assert files.get("/f").data == b"aBC"


def test_nobody_sees_an_empty_file_before_the_first_byte(program, files):
    files.put("/f", b"old")
    with program.open(os.O_WRONLY | os.O_TRUNC) as number:
        # As a shell does: it closes one descriptor, and writes to another one of the same file.
        program.mount.flush(number)
        assert files.get("/f").data == b"old"
        program.mount.write(number, b"new", 0)
    assert files.get("/f").data == b"new"


def test_an_emptied_file_is_empty_when_it_is_closed(program, files):
    files.put("/f", b"old")
    with program.open(os.O_WRONLY | os.O_TRUNC):
        pass
    assert program.read() == files.get("/f").data == b""


def test_a_time_that_is_set_while_a_file_is_written_stays(program, files):
    with program.open(os.O_WRONLY) as number:
        program.mount.write(number, b"copied", 0)
        program.mount.utimens("/f", 7)
    assert (files.get("/f").data, files.stat("/f").mtime_ns) == (b"copied", 7)


def test_the_limits_of_the_files_hold(program, files):
    with program.open(os.O_WRONLY) as number:
        program.mount.write(number, b"x", (1 << 20) - 1)
        assert refused(lambda: program.mount.write(number, b"x", 1 << 20)) == errno.EFBIG
        assert refused(lambda: program.mount.truncate("/f", 1 << 40, number)) == errno.EFBIG
    assert files.stat("/f").size == 1 << 20


def test_who_opens_many_files_keeps_nobody_from_writing(lonely, files, monkeypatch):
    monkeypatch.setattr(mount_operations, "Room", lambda: Room(100))
    files.put("/f", b"x" * 20)
    program = Program(lonely)
    opened = [program.mount.open("/f", os.O_RDONLY) for _ in range(10)]
    program.write(b"y" * 30)
    assert {program.mount.read(number, 100, 0) for number in opened} == {b"y" * 30}
    with program.open(os.O_WRONLY) as number:
        assert refused(lambda: program.mount.write(number, b"z" * 90, 0)) == errno.ENOMEM
    assert program.read() == b"y" * 30


def test_a_file_that_is_there_is_not_replaced_if_it_must_not_be(program, files):
    files.put("/f", b"f")
    files.put("/g", b"g")
    assert refused(lambda: program.mount.rename("/f", "/g", RENAME_NOREPLACE)) == errno.EEXIST
    assert refused(lambda: program.mount.rename("/f", "/g", 2)) == errno.EINVAL
    assert files.get("/g").data == b"g"


def test_what_lies_there_is_judged_whatever_the_kernel_has_seen_before(program, files):
    files.make_directory("/d", mode=0o700)
    files.make_directory("/shared", mode=0o777)
    files.put("/d/f", b"secret", mode=0o600)
    files.put("/shared/f", b"", mode=0o640)
    mount = program.mount
    program.uid, program.gid = pwd.getpwnam("nobody")[2:4]
    program.pid = 0
    calls = {
        "read": lambda: mount.open("/d/f", os.O_RDONLY),
        "write": lambda: mount.open("/shared/f", os.O_WRONLY),
        "truncate": lambda: mount.truncate("/shared/f", 0),
        "create": lambda: mount.create("/d/g", 0o644, os.O_WRONLY),
        "create what is there": lambda: mount.create("/shared/f", 0o644, os.O_WRONLY),
        "list": lambda: mount.opendir("/d"),
        "unlink": lambda: mount.remove("/d/f"),
        "rename from there": lambda: mount.rename("/d/f", "/shared/g", 0),
        "rename to there": lambda: mount.rename("/shared/f", "/d/g", 0),
        "mkdir": lambda: mount.mkdir("/d/g", 0o755),
        "symlink": lambda: mount.symlink("/d/g", "f"),
        "utimens": lambda: mount.utimens("/shared/f", 1),
    }
    for name, call in calls.items():
        assert (name, refused(call)) == (name, errno.EACCES)
    assert refused(lambda: mount.chmod("/shared/f", 0o666)) == errno.EPERM
    assert refused(lambda: mount.chown("/shared/f", -1, program.gid)) == errno.EPERM
    assert [entry.path for entry in files.list(whole=True)] == ["/d", "/d/f", "/shared", "/shared/f"]

    files.set_rights("/shared/f", group=grp.getgrgid(program.gid).gr_name)
    assert program.mount.read(mount.open("/shared/f", os.O_RDONLY), 9, 0) == b""
    mount.release("/shared/g", mount.create("/shared/g", 0o600, os.O_WRONLY))
    mount.chmod("/shared/g", 0o400)
    mount.utimens("/shared/g", 7)
    assert (files.stat("/shared/g").mode, files.stat("/shared/g").mtime_ns) == (0o400, 7)
    mount.remove("/shared/f")


def test_names_that_are_not_known_here_are_roots_and_give_nobody_rights(program, files):
    files.put("/f", b"", mode=0o664)
    files.set_rights("/f", owner="nobody-knows-them")
    assert (program.mount.look_up("/f").uid, program.mount.look_up("/f").mode & 0o777) == (0, 0o660)
    files.set_rights("/f", group="nobody-knows-them")
    assert (program.mount.look_up("/f").gid, program.mount.look_up("/f").mode & 0o777) == (0, 0o600)


def test_without_quorum_changes_are_refused_at_once_and_reading_goes_on(program, lonely, files):
    files.put("/f", b"there")
    mount = program.mount
    number = mount.open("/f", os.O_RDWR)
    mount.write(number, b"t", 0)
    lonely.set_quorate(False)
    while files.status()["reason"] != "no_quorum":
        pass
    changes = {
        "flush": lambda: mount.flush(number),
        "open": lambda: mount.open("/f", os.O_WRONLY),
        "create": lambda: mount.create("/g", 0o644, os.O_WRONLY),
        "truncate": lambda: mount.truncate("/f", 0),
        "rename": lambda: mount.rename("/f", "/g", 0),
        "unlink": lambda: mount.remove("/f"),
        "mkdir": lambda: mount.mkdir("/d", 0o755),
        "symlink": lambda: mount.symlink("/l", "f"),
        "chmod": lambda: mount.chmod("/f", 0o600),
        "utimens": lambda: mount.utimens("/f", 1),
    }
    try:
        for name, change in changes.items():
            assert (name, refused(change)) == (name, errno.EROFS)
        assert program.read() == b"there"
        assert [name for name, *_ in mount.readdir(mount.opendir("/"))] == [".", "..", "f"]
    finally:
        lonely.set_quorate(True)
        while not files.status()["writable"]:
            pass
    mount.flush(number)


def test_who_reads_is_served_while_others_wait_to_write(lonely, files, monkeypatch):
    files.put("/f", b"there")
    held = []
    monkeypatch.setattr(mount_calls, "CHANGES_MAX", 2)
    program = Program(lonely)
    with monkeypatch.context() as patch:
        patch.setitem(lonely.daemon.handlers, "cpg_multicast", lambda *said: held.append(said) or {})
        names = ["/first", "/second"]
        writers = [threading.Thread(target=program.mount.mkdir, args=(name, 0o755)) for name in names]
        for writer in writers:
            writer.start()
        # One of them is on its way, and the other one waits for that.
        while not held or len(list(lonely.store.replica._pending)) < 2:
            pass
        assert refused(lambda: program.mount.mkdir("/third", 0o755)) == errno.EAGAIN
        assert program.read() == b"there"
    for said in held:
        lonely.daemon.handlers["cpg_multicast"](*said)
    for writer in writers:
        writer.join()
    assert [entry.path for entry in files.list()] == ["/f", "/first", "/second"]


def test_a_store_that_was_restarted_is_found_again(program, lonely, files):
    program.write(b"before")
    lonely.stop()
    lonely.start()
    assert program.read() == b"before"
    program.write(b"after")
    assert program.read() == b"after"


def test_a_directory_may_have_thousands_of_files(program, files):
    names = [f"{'n' * 100}{number:04}" for number in range(7000)]
    files.make_directory("/many")
    for begin in range(0, len(names), 1000):
        files.change([{"do": "put", "path": f"/many/{name}", "data": b""} for name in names[begin : begin + 1000]])
    assert [name for name, *_ in program.mount.readdir(program.mount.opendir("/many"))] == [".", "..", *names]


def test_of_many_open_directories_the_oldest_are_listed_anew(program, files, monkeypatch):
    monkeypatch.setattr(mount_requests, "LISTED_MAX", 7)
    requests = mount_requests.Requests(program.mount, lambda: None)

    def read(number, place):
        request = bytes(mount_wire.REQUEST.size) + mount_wire.TRANSFER_IN.pack(number, place, 4096)
        return requests.answer(mount_wire.READDIR, TOP, request)

    files.put("/before", b"")
    numbers = [mount_wire.OPEN_OUT.unpack(requests.answer(mount_wire.OPENDIR, TOP, b""))[0] for _ in range(3)]
    assert all(b"before" in read(number, 0) for number in numbers)
    files.rename("/before", "/after")
    assert [b"before" in read(number, 2) for number in reversed(numbers)] == [True, True, False]
