"""Three daemons and their stores, with two mounts.

Changes by ordinary programs on one node appear on the other. Also tests the state after processes are killed.
"""

import errno
import fcntl
import mmap
import os
import re
import shutil
import signal
import socket
import sqlite3
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings
from hypothesis.stateful import run_state_machine_as_test
from mount_model import TwoMounts

from lonely_files import LonelyFiles
from markers import ROOT
from totemd.cli.ctl import main
from totemd.client import blocking, open_files
from totemd.client._files import Files, connector
from totemd.client.files import set_limits
from totemd_lab import proc
from totemd_lab.configuration import RingSettings
from totemd_lab.loopback import LoopbackCluster
from totemd_lab.requirements import refuse, require_mounts
from totemd_lab.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.long]

PROGRAM = (sys.executable, "-m", "totemd.cli.files_daemon")


@pytest.fixture(scope="module", autouse=True)
def _needs():
    require_mounts()


class Node:
    """A node's store and mount. Both report readiness as they would to systemd."""

    def __init__(self, daemon, directory):
        self.daemon = daemon
        self.run = directory / daemon.name / "files"
        self.run.mkdir()
        self.socket = self.run / "files.sock"
        self.place = directory / daemon.name / "mount"

    def start(self, *words, before=(), log=None):
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as heard:
            heard.bind(str(self.run / "notify"))
            process = subprocess.Popen(
                [*before, *PROGRAM, *map(str, words)],
                env={**os.environ, "NOTIFY_SOCKET": str(self.run / "notify")},
                stderr=log,
            )
            heard.settimeout(60)
            while b"READY=1" not in heard.recv(4096):
                pass
            (self.run / "notify").unlink()
        return process

    def start_store(self):
        self.store = self.start(
            "serve", "--socket", self.daemon.socket, "--state-dir", self.run / "state", "--run-dir", self.run
        )

    def mount(self):
        self.mounted = self.start("mount", self.place, "--socket", self.socket)

    def server(self):
        """The process that serves the kernel's FUSE requests."""
        (child,) = Path(f"/proc/{self.mounted.pid}/task/{self.mounted.pid}/children").read_text().split()
        return int(child)

    def is_writable(self):
        with open_files(self.socket) as files:
            return files.status()["writable"]


def end(process):
    process.terminate()
    try:
        process.wait(20)
    finally:
        process.kill()
        process.wait()


@pytest.fixture(scope="module")
def nodes(_needs, tmp_path_factory):
    with LoopbackCluster(tmp_path_factory.mktemp("m")) as cluster, ExitStack() as running:
        cluster.configure_by_hand(3, RingSettings(token_ms=1000, token_coefficient_ms=0))
        nodes = [Node(daemon, daemon.socket.parents[2]) for daemon in cluster.nodes]
        for node in nodes:
            node.daemon.start()
        for node in nodes:
            node.start_store()
            running.callback(lambda node=node: end(node.store))
        for node in nodes[:2]:
            node.mount()
            running.callback(lambda node=node: end(node.mounted))
        assert wait_until(nodes[0].is_writable, 60)
        yield nodes


@pytest.fixture
def here(nodes):
    place = nodes[0].place / "work"
    place.mkdir()
    yield place
    shutil.rmtree(place)


@pytest.fixture
def there(nodes, here):
    return nodes[1].place / "work"


def shell(text, place):
    """Run a shell command in the directory `place`."""
    assert place.is_dir()
    return subprocess.run(["sh", "-euc", text], cwd=place, capture_output=True, text=True, timeout=300, check=False)


def test_files_that_another_node_removes_are_forgotten(nodes, here):
    (here / "open").write_text("still here")
    resident = []
    with open_files(nodes[1].socket) as files, (here / "open").open() as held:
        files.remove("/work/open")
        for batch in range(32):
            paths = [f"/work/{batch}-{number}" for number in range(250)]
            files.change([{"do": "put", "path": path, "data": b""} for path in paths])
            assert sum(path.is_file() for path in here.iterdir()) == 250
            files.change([{"do": "remove", "path": path} for path in paths])
            resident.append(proc.memory(nodes[0].server()).resident)
        assert held.read() == "still here"
    # The last 6000 inodes alone would take over 5 MB.
    assert resident[-1] - resident[7] < 2_000_000


def test_changes_on_one_node_are_visible_on_the_other(here, there):
    (here / "old").write_text("old")
    texts = {
        "echo one > f": "one\n",
        "echo two >> f": "one\ntwo\n",
        "printf three > g; mv g f": "three",
        "printf 'four\\n' | tee f": "four\n",
        "cp -p old f": "old",
        "sed -i s/old/new/ f": "new",
    }
    for text, content in texts.items():
        done = shell(text, here)
        assert (text, done.returncode, done.stderr) == (text, 0, "")
        assert (text, (there / "f").read_text()) == (text, content)
    assert shell(": > f; cat f", here).stdout == ""
    # Only the release of the last descriptor shows that no write follows, and the release is asynchronous.
    assert wait_until(lambda: (there / "f").read_text() == "", 20)
    assert sorted(os.listdir(there)) == ["f", "old"]
    assert (there / "f").stat().st_ino == (here / "f").stat().st_ino


def test_two_mounts_behave_like_a_local_directory(nodes):
    """For a long run, set TOTEMD_MOUNT_EXAMPLES."""
    examples = int(os.environ.get("TOTEMD_MOUNT_EXAMPLES", "6"))
    chosen = settings(max_examples=examples, stateful_step_count=25, suppress_health_check=list(HealthCheck))
    run_state_machine_as_test(lambda: TwoMounts([node.place for node in nodes[:2]]), settings=chosen)


@pytest.mark.parametrize("program", ["sh", "bash"])
def test_the_exit_of_a_child_publishes_nothing(program, here, there):
    (here / "f").write_text("old\n")
    text = f"{{ echo first; /bin/echo second; (cat f {there}/f >&2); echo third; }} > f; cat {there}/f"
    done = subprocess.run([program, "-c", text], cwd=here, capture_output=True, text=True, check=True)
    assert (done.stderr, done.stdout) == ("first\nsecond\nold\n", "first\nsecond\nthird\n")


def test_a_child_writing_after_the_opener_closed_is_published_at_exit(here, there):
    with (here / "f").open("w") as file:
        child = subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=file)
    child.communicate(b"late")
    assert (here / "f").read_text() == "late"
    assert wait_until(lambda: (there / "f").read_text() == "late", 20)


def test_a_synchronous_write_is_published_at_once(here, there):
    file = os.open(here / "f", os.O_WRONLY | os.O_CREAT | os.O_SYNC)
    os.write(file, b"now")
    assert (there / "f").read_text() == "now"
    os.close(file)


@pytest.mark.parametrize("how", ["rewritten", "replaced", "removed"])
def test_a_reader_and_a_mapping_keep_their_version(how, here, there):
    old = os.urandom(300_000)
    (here / "f").write_bytes(old)
    with (here / "f").open("rb") as file, (here / "f").open("rb") as other:
        mapped = mmap.mmap(other.fileno(), 0, flags=mmap.MAP_PRIVATE)
        (there / ("f" if how == "rewritten" else "g")).write_bytes(b"new")
        if how == "removed":
            (there / "f").unlink()
        if how != "rewritten":
            (there / "g").rename(there / "f")
        assert ((here / "f").read_bytes(), (here / "f").stat().st_size) == (b"new", 3)
        assert (os.fstat(file.fileno()).st_size, file.read() == old) == (len(old), True)
        # In a child, since a lost page raises SIGBUS.
        child = os.fork()
        if not child:
            os._exit(mapped[:] != old)
        assert os.waitpid(child, 0)[1] == 0
        mapped.close()


def test_a_running_program_survives_its_replacement(here, there):
    shutil.copy(shutil.which("cat"), here / "cat")
    with subprocess.Popen([here / "cat"], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as running:
        (there / "cat").write_text("short")
        assert (here / "cat").read_text() == "short"
        assert refusal(lambda: (here / "cat").write_text("")) == errno.ETXTBSY
        assert (running.communicate(b"alive")[0], running.returncode) == (b"alive", 0)


def test_sqlite_reads_the_present_database_and_cannot_write(here, there, tmp_path):
    with closing(sqlite3.connect(tmp_path / "db", isolation_level=None)) as local:
        local.execute("create table t (a)")
        shutil.copy(tmp_path / "db", there / "db")
        with closing(sqlite3.connect(here / "db", timeout=0)) as shared:
            for rows in (1, 2):
                local.execute("insert into t values (zeroblob(9000))")
                shutil.copy(tmp_path / "db", there / "db")
                assert shared.execute("select count(a) from t").fetchall() == [(rows,)]
            with pytest.raises(sqlite3.OperationalError, match="locked"):
                shared.execute("insert into t values (1)")


TREES = {
    "cp": "cp -a ../tree copied",
    "tar": "tar cf - -C .. tree | (mkdir copy; tar xf - -C copy); mv copy/tree copied; rmdir copy",
    "rsync": 'rsync -a ../tree/ copied; test -z "$(rsync -ain ../tree/ copied)"',
    "git": """\
export GIT_CONFIG_GLOBAL=/dev/null GIT_AUTHOR_NAME=a GIT_AUTHOR_EMAIL=a@b GIT_COMMITTER_NAME=a GIT_COMMITTER_EMAIL=a@b
git init -q --template= r
cp -a ../tree r
cd r
git add .
git commit -qm one
git fsck --strict
test -z "$(git status --short)"
mv tree ../copied""",
}


@pytest.mark.parametrize("program", TREES)
def test_trees_are_copied(program, here, there):
    if shutil.which(program) is None:
        refuse(f"needs {program}")
    tree = here.parent / "tree"
    if not tree.exists():
        (tree / "below" / "deeper").mkdir(parents=True)
        (tree / "below" / "deeper" / "big").write_bytes(os.urandom(1 << 19))
        (tree / "below" / "script").write_text("#!/bin/sh\necho ran\n")
        (tree / "below" / "script").chmod(0o750)
        (tree / "link").symlink_to("below/script")
    done = shell(TREES[program], here)
    assert (done.returncode, done.stderr) == (0, "")
    assert shell("diff -r ../tree copied; copied/link", there).stdout == "ran\n"


@pytest.mark.parametrize("loses_its_name", ["replaced", "removed"])
def test_an_open_file_outlives_its_name(loses_its_name, here, there):
    (here / "f").write_text("before")
    file = os.open(here / "f", os.O_RDWR)
    if loses_its_name == "replaced":
        (here / "g").write_text("after")
        os.replace(here / "g", here / "f")
    else:
        os.unlink(here / "f")
    assert sorted(os.listdir(there)) == sorted(os.listdir(here)) == ["f"] * (loses_its_name == "replaced")
    assert (os.fstat(file).st_size, os.fstat(file).st_nlink) == (6, 0)
    os.fchmod(file, 0o600)
    os.utime(file)
    os.write(file, b"BE")
    os.ftruncate(file, 4)
    assert (os.pread(file, 10, 0), os.fstat(file).st_size) == (b"BEfo", 4)
    os.close(file)
    assert not (there / "f").exists() or (there / "f").read_text() == "after"


def test_a_large_directory_is_listed_completely_and_refreshed(nodes, here):
    names = {f"{number} {'ü' * (number % 100)}" for number in range(900)}
    with open_files(nodes[0].socket) as files:
        files.change([{"do": "put", "path": f"/work/{name}", "data": b""} for name in names])
    directory = os.open(here, os.O_RDONLY)
    assert sorted(os.listdir(directory)) == sorted(names)
    (here / "0 ").unlink()
    assert sorted(os.listdir(directory)) == sorted(names - {"0 "})
    os.close(directory)


def test_open_handles_follow_a_renamed_directory(here):
    (here / "d").mkdir()
    directory = os.open(here / "d", os.O_RDONLY)
    (here / "d").rename(here / "e")
    os.mknod("f", 0o600, dir_fd=directory)
    assert os.listdir(here / "e") == ["f"]
    shutil.rmtree(here / "e")
    assert refusal(lambda: os.mkdir("g", dir_fd=directory)) in (errno.ENOENT, errno.ESTALE)
    os.close(directory)


def test_an_open_file_survives_replacement_by_a_directory(here, there):
    (here / "f").write_text("before")
    with (here / "f").open() as file:
        (there / "f").unlink()
        (there / "f").mkdir()
        assert os.listdir(here / "f") == []
        assert file.read() == "before"


def test_times_sizes_and_free_space_are_reported_correctly(nodes, here, there):
    content = os.urandom(1 << 20)
    (here / "f").write_bytes(content)
    os.truncate(here / "f", 300_001)
    os.utime(here / "f", ns=(1, 1_234_567_890_123_456_789))
    found = (there / "f").stat()
    assert (found.st_size, found.st_blocks, found.st_mtime_ns) == (300_001, 586, 1_234_567_890_123_456_789)
    assert (there / "f").read_bytes() == content[:300_001]
    with open_files(nodes[0].socket) as files:
        status = files.status()
    room = os.statvfs(here)
    assert room.f_blocks * room.f_frsize == status["limits"]["total_bytes"]
    assert (room.f_files - room.f_ffree, room.f_namemax) == (status["entries"], 255)


def refusal(call):
    try:
        call()
    except OSError as error:
        return error.errno
    return None


def test_operations_without_cluster_wide_semantics_are_rejected(here):
    file = here / "f"
    file.write_text("text")
    with file.open("r+") as opened:
        assert refusal(lambda: fcntl.flock(opened, fcntl.LOCK_EX)) == errno.ENOLCK
        assert refusal(lambda: fcntl.lockf(opened, fcntl.LOCK_EX | fcntl.LOCK_NB)) == errno.ENOLCK
        assert refusal(lambda: mmap.mmap(opened.fileno(), 0)) == errno.ENODEV
        assert refusal(lambda: os.open(here, os.O_TMPFILE | os.O_WRONLY)) == errno.EOPNOTSUPP
    for bit in (0o1000, 0o2000, 0o4000):
        assert refusal(lambda bit=bit: here.chmod(0o777 | bit)) == errno.EPERM
        assert refusal(lambda bit=bit: (here / "g").touch(0o755 | bit)) == errno.EPERM
    assert refusal(lambda: (here / "g").mkdir(0o1777)) == refusal(lambda: os.mkfifo(here / "g")) == errno.EPERM
    assert (here.stat().st_mode & 0o7777, os.listdir(here)) == (0o755, ["f"])
    assert refusal(lambda: os.utime(file, (-1, -1))) == errno.EINVAL
    assert refusal(lambda: os.setxattr(file, "user.a", b"b")) == errno.ENOTSUP
    assert refusal(lambda: os.link(file, here / "g")) == errno.EPERM
    assert refusal(lambda: os.symlink("/etc/passwd", here / "g")) == errno.EPERM
    assert refusal(lambda: os.mkdir(os.fsencode(here) + b"/\xff")) == errno.EILSEQ
    assert refusal(lambda: os.chown(file, 4_000_000_000, -1)) == errno.EINVAL


NOBODY = "setpriv --reuid=nobody --regid=nogroup --clear-groups"


def on_both(text, *places):
    """Run a shell command in the directories at the same time. Return all the lines that it prints."""
    with ThreadPoolExecutor(len(places)) as pool:
        return [line for done in pool.map(partial(shell, text), places) for line in done.stdout.splitlines()]


@pytest.fixture
def quota(nodes, here):
    """Limit the directory `here` to 1000 bytes and 5 entries."""
    command = ["files", "quota", "/work", "--socket", str(nodes[0].socket)]
    assert main([*command, "--total", "1000", "--entries", "5"]) == 0
    yield
    assert main([*command, "--clear"]) == 0


def test_each_append_from_two_nodes_is_stored_or_fails(here, there, quota):
    text = "for i in $(seq 20); do if printf '%99s\\n' $$-$i >> f; then echo $$-$i; fi; done"
    stored = on_both(text, here, there)
    assert (len(stored), sorted((here / "f").read_text().split())) == (10, sorted(stored))


def test_ordinary_tools_see_a_quota(here, there, quota, tmp_path):
    (here / "f").write_text("old\n")
    (tmp_path / "big").write_bytes(bytes(2000))
    df = shell("df -B1 --output=size,used,avail,itotal,iused .", there)
    assert df.stdout.split()[5:] == ["1000", "4", "996", "5", "1"]
    for text in (
        "printf %2000s x > f",
        f"dd if={tmp_path}/big of=f bs=2000 conv=notrunc oflag=append",
        "truncate -s 2000 f",
        f"rsync {tmp_path}/big f",
        "vim -es -n -u NONE -i NONE -c 'normal 2000ax' -c wq f",
        "chmod 664 ../totemd-quotas",
        ": > ../totemd-quotas",
        "sed -i d ../totemd-quotas",
        "rm ../totemd-quotas",
        "touch 1 2 3 4 5",
    ):
        status = shell(text, there).returncode
        if status == 127:
            refuse(f"needs {text.split()[0]}")
        assert (text, status != 0, (here / "f").read_text()) == (text, True, "old\n")


LOCKS = {
    "flock": "flock . sh -c '{}'",
    "closed in the command": "flock --close . sh -c '{}'",
    "taken by a process that has exited": "(flock 9; {}) 9< .",
    "on another directory": "flock .. sh -c '{}'",
    "of another user": f"flock . {NOBODY} sh -c '{{}}'",
    "in a container": "unshare --pid --fork --mount-proc sh -c '(flock 9; {}) 9< .'",
}


@pytest.mark.parametrize("lock", LOCKS)
def test_no_update_under_a_directory_lock_is_lost(lock, here, there):
    (here / "n").write_text("0")
    (here / "n").chmod(0o666)
    update = LOCKS[lock].format("n=$(cat n); echo $((n + 1)) > n")
    said = on_both(f"for i in 1 2 3; do {update} 2>&1 && echo done; done", here, there)
    assert ([line.endswith("No locks available") for line in said], (here / "n").read_text()) == ([True] * 6, "0")


def test_each_kind_of_change_fails_under_a_directory_lock(here):
    (here / "f").write_text("old")
    for text in "touch g", "mkdir g", "ln -s f g", "mv f g", "rm f", "truncate -s1 f", "chmod 600 f", "touch -c f":
        assert (text, "No locks available" in shell(f"flock . {text}", here).stderr) == (text, True)
    for opened in ">", ">>", "1<>":
        assert "No locks available" in shell(f"flock . /bin/echo new {opened} f", here).stderr
    assert (os.listdir(here), (here / "f").read_text()) == (["f"], "old")


def test_a_directory_lock_harms_no_other_process_and_no_cleanup(here, tmp_path):
    (here / "d").mkdir()
    (here / "d" / "old").touch()
    holder = [*NOBODY.split(), "sh", "-c", "exec 9< .; flock 9; echo locked; read line"]
    directory = os.open(here, os.O_RDONLY)
    with subprocess.Popen(holder, cwd=here, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as running:
        assert running.stdout.readline() == b"locked\n"
        (here / "f").write_text("a")
    done = shell(f"flock -s . sh -c 'printf b >> f'; flock {tmp_path} sh -c 'printf c >> f'", here)
    assert (done.stderr, (here / "f").read_text()) == ("", "abc")
    # As systemd-tmpfiles does.
    fcntl.flock(directory, fcntl.LOCK_EX)
    try:
        shutil.rmtree(here / "d")
        os.utime(directory)
        assert refusal((here / "d").mkdir) == errno.ENOLCK
    finally:
        os.close(directory)
    (here / "d").mkdir()


def test_the_units_capabilities_suffice_to_find_a_lock_and_the_log_names_it(nodes, here, tmp_path):
    unit = (ROOT / "packaging/systemd/totemd-files-mount.service").read_text()
    names = re.search("^CapabilityBoundingSet=(.*)", unit, re.MULTILINE)[1].lower().replace("cap_", "+").split()
    place, node = tmp_path / "mount", nodes[2]
    with (tmp_path / "log").open("w") as log:
        before = "setpriv", f"--bounding-set=-all,{','.join(names)}"
        mounted = node.start("mount", place, "--socket", node.socket, before=before, log=log)
    try:
        here.chmod(0o777)
        for user in "", NOBODY:
            assert "No locks available" in shell(f"{user} flock . touch f", place / "work").stderr
    finally:
        end(mounted)
    assert re.search("under flock on /work.*totemctl lock", (tmp_path / "log").read_text())


def test_user_permissions_are_enforced(here):
    (here / "secret").touch()
    (here / "secret").chmod(0o640)
    (here / "shared").mkdir()
    (here / "shared").chmod(0o777)
    (here / "secret").write_text("secret")
    shutil.chown(here / "secret", group="adm")
    shutil.copy(shutil.which("true"), here / "program")
    (here / "program").chmod(0o711)

    def as_nobody(text, *words):
        user = ["setpriv", "--reuid=nobody", "--regid=nogroup", *(words or ["--clear-groups"]), "sh", "-c", text]
        return subprocess.run(user, cwd=here, capture_output=True, text=True)

    done = as_nobody("./program && ls && cat secret; echo mine > shared/f")
    assert (done.stdout, "secret: Permission denied" in done.stderr) == ("program\nsecret\nshared\n", True)
    assert ((here / "shared" / "f").read_text(), (here / "shared" / "f").owner()) == ("mine\n", "nobody")
    assert as_nobody("cat secret", "--groups=adm").stdout == "secret"
    as_backup = ("--clear-groups", "--inh-caps=+dac_read_search", "--ambient-caps=+dac_read_search")
    assert as_nobody("cat secret", *as_backup).stdout == "secret"


def test_the_size_limit_at_open_time_applies(nodes, here):
    (here / "f").write_bytes(b"x")
    with open_files(nodes[0].socket) as files:
        before = files.status()["limits"]["file_bytes"]
        files.call(set_limits(file_bytes=2000))
        try:
            file = os.open(here / "f", os.O_WRONLY | os.O_TRUNC)
            assert refusal(lambda: os.write(file, bytes(2001))) == refusal(lambda: os.close(file)) == errno.EFBIG
            assert (here / "f").read_bytes() == b"x"
        finally:
            files.call(set_limits(file_bytes=before))
    with (here / "f").open("wb", buffering=0) as file:
        assert os.fstat(file.fileno()).st_size == 0
        assert file.write(bytes(2001)) == os.fstat(file.fileno()).st_size == 2001


def test_a_killed_store_is_waited_for(nodes, here, there):
    (here / "f").write_text("before")
    nodes[1].store.kill()
    nodes[1].store.wait()
    nodes[1].start_store()
    assert (there / "f").read_text() == "before"
    assert wait_until(nodes[1].is_writable, 60)
    (there / "f").write_text("after")
    assert (here / "f").read_text() == "after"


@pytest.mark.parametrize("how", ["kill", "terminate"])
def test_a_close_waits_for_a_store_that_restarts(nodes, here, there, how):
    with ThreadPoolExecutor(1) as pool, (there / "f").open("w") as file:
        file.write("written before the restart")
        file.flush()
        getattr(nodes[1].store, how)()
        nodes[1].store.wait()
        restarted = pool.submit(nodes[1].start_store)
    restarted.result()
    assert (here / "f").read_text() == "written before the restart"


def test_a_killed_mount_leaves_nothing_that_hangs(nodes):
    node = nodes[1]
    os.kill(node.server(), signal.SIGKILL)
    assert node.mounted.wait(20) == 1
    assert not node.place.is_mount()
    node.mount()
    os.kill(node.mounted.pid, signal.SIGKILL)
    node.mounted.wait()
    assert wait_until(lambda: refusal(node.place.stat) == errno.ENOTCONN, 20)
    node.mount()
    assert node.place.is_mount()
    second = subprocess.run([*PROGRAM, "mount", node.place, "--socket", node.socket], capture_output=True, text=True)
    assert (second.returncode, "mounted" in second.stderr) == (1, True)
    held = os.open(node.place / "held", os.O_WRONLY | os.O_CREAT)
    os.write(held, b"early")
    node.mounted.terminate()
    assert node.mounted.wait(20) == 0
    assert not node.place.is_mount()
    assert refusal(lambda: os.write(held, b"late")) == errno.ENOTCONN
    assert refusal(lambda: os.close(held)) == errno.ENOTCONN
    (saved,) = (node.run / "state" / "rescued").glob("*-held")
    with blocking.connect(node.daemon.socket) as client:
        (event,) = client.history(kinds="file_rescued")
    assert (saved.read_bytes(), str(saved) in event.text) == (b"early", True)
    node.mount()


def test_without_quorum_the_mount_is_read_only(nodes, here):
    (here / "f").write_text("there")
    for node in nodes[1:]:
        node.daemon.kill()
    try:
        assert wait_until(lambda: not nodes[0].is_writable(), 60)
        done = shell("echo lost > f || echo refused; cat f", here)
        assert (done.stdout, "Read-only file system" in done.stderr) == ("refused\nthere", True)
    finally:
        for node in nodes[1:]:
            node.daemon.start()
    assert wait_until(nodes[0].is_writable, 60)


def test_ordinary_tools_put_secrets_into_private(tmp_path):
    source, place = tmp_path / "source", tmp_path / "mount"
    (source / "tls").mkdir(parents=True)
    for name, mode in (("tls/key", 0o440), ("moved", 0o400), ("installed", 0o644)):
        (source / name).write_text(name)
        (source / name).chmod(mode)
    shutil.chown(source / "tls/key", "nobody", "adm")
    script = """cd "$1/private"; rsync -a "$0/tls" .; mv "$0/moved" .; install -m 640 -g adm "$0/installed" .
        echo new >new; chmod 400 new; mv new ..; stat -c '%n %a %U:%G' . tls tls/key moved installed ../new"""
    with LonelyFiles(tmp_path / "store", sealed=True) as lonely, ExitStack() as running:
        running.callback(end, subprocess.Popen([*PROGRAM, "mount", place, "--socket", lonely.socket]))
        assert wait_until((place / "private").is_dir, 60)
        said = subprocess.run(["sh", "-ec", script, source, place], capture_output=True, text=True, check=False)
        with pytest.raises(PermissionError):
            (place / "private").chmod(0o755)
    assert (said.returncode, said.stderr) == (0, "")
    assert said.stdout.splitlines() == [
        ". 700 root:root",
        "tls 755 root:root",
        "tls/key 440 nobody:adm",
        "moved 400 root:root",
        "installed 640 root:adm",
        "../new 400 root:root",
    ]


def test_a_damaged_journal_does_not_lose_acknowledged_writes(nodes, capsys):
    damaged, intact, away = nodes

    def status(node):
        with open_files(node.socket) as files:
            return files.status()

    end(away.store)
    with open_files(intact.socket) as files:
        files.barrier()
        for number in range(10):
            files.put(f"/kept{number}", b"acknowledged write %d" % number)
    for node in (damaged, intact):
        node.store.kill()
    for node in (damaged, intact):
        node.store.wait()
    for journal in (damaged.run / "state").glob("*-operations?"):
        journal.write_bytes(journal.read_bytes().replace(b"acknowledged write 2", b"acknowledged write X"))
    damaged.start_store()
    away.start_store()
    try:
        assert wait_until(lambda: {status(node)["reason"] for node in (damaged, away)} == {"damaged"}, 60)
        assert main(["files", "status", "--socket", str(damaged.socket)]) == 2
        assert "This node's replica is damaged and has lost writes" in capsys.readouterr().out
        assert main(["files", "forget", "--lost", "--socket", str(away.socket)]) == 0
        assert "may lose those writes permanently" in capsys.readouterr().out
    finally:
        intact.start_store()
    assert wait_until(lambda: all(node.is_writable() for node in nodes), 60)
    with open_files(damaged.socket) as files:
        assert files.get("/kept9").data == b"acknowledged write 9"
        assert not any(copy["damaged"] for copy in files.status()["copies"])
        files.change([{"do": "remove", "path": f"/kept{number}"} for number in range(10)])


def test_the_mount_cannot_change_the_owner_record_of_a_service(nodes):
    path, top = "/totemd-services/owners/web", nodes[0].place / "totemd-services"
    with Files(connector(nodes[0].socket, "contender", role="runner"), 30.0) as runner:
        for name in ("", "/owners", "/definitions"):
            runner.make_directory(f"/totemd-services{name}")
        runner.put("/totemd-services/definitions/web", b"{}")
        runner.put(path, b"{}")
        try:
            before = runner.get(path)
            for text in (
                *("cp definitions/web owners/web", "truncate -s0 owners/web", "sed -i s/{/x/ owners/web"),
                *("rm owners/web", "rm -r owners", "mv owners old", "mv ../totemd-services ../old", "touch owners/web"),
                *("chmod 600 owners/web", "chmod 777 owners", "chown nobody .", "ln -s web owners/db"),
            ):
                assert "Permission denied" in shell(text, top).stderr, text
            assert shell("chown -R root . && chmod -R go-w .", top).returncode == 0
            assert runner.get(path) == before
        finally:
            runner.remove("/totemd-services", whole=True)
