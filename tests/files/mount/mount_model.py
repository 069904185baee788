"""A state machine that does the same to two nodes' mounts and to a local directory, which is the model.

The mounts may differ from the model in one way: until a write is committed, the other node has the previous content.
"""

import fcntl
import os
import shutil
import stat
import subprocess
import tempfile
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from totemd_lab.waiting import wait_until

NODES = st.integers(0, 1)
NAMES = st.sampled_from("abd")
PICKS = st.integers(0, 11)
TEXTS = st.text("xyz", min_size=1, max_size=6)
MODES = st.sampled_from([0o700, 0o750, 0o777])
THREADS = st.sampled_from(["main", "thread"])


@dataclass
class Opened:
    """A descriptor in a node's mount, and its twin in the model."""

    node: int
    real: int
    model: int
    has_written: bool = False

    @property
    def key(self):
        return os.fstat(self.model).st_ino

    @property
    def is_removed(self):
        return not os.fstat(self.model).st_nlink


def outcome(call, *arguments):
    try:
        return None, call(*arguments)
    except OSError as error:
        return error.errno, None


def by(actor, call, *arguments):
    """Make the call in the main thread or in a short-lived thread."""
    if actor == "main":
        return call(*arguments)
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(call, *arguments).result()


class TwoMounts(RuleBasedStateMachine):
    def __init__(self, places):
        super().__init__()
        self.model = Path(tempfile.mkdtemp())
        self.tops = [place / self.model.name for place in places]
        self.tops[0].mkdir()
        self.directories = [
            Opened(node, os.open(top, os.O_RDONLY), os.open(self.model, os.O_RDONLY))
            for node, top in enumerate(self.tops)
        ]
        self.files = []
        self.uncommitted = {}
        """By the model's inode: the node that has written, and the content that the other one sees."""

    def teardown(self):
        for opened in (*self.files, *self.directories):
            os.close(opened.real)
            os.close(opened.model)
        shutil.rmtree(self.tops[0])
        shutil.rmtree(self.model)

    def directory(self, pick):
        return self.directories[pick % len(self.directories)]

    def file(self, pick):
        return self.files[pick % len(self.files)]

    def both(self, opened, call, actor="main"):
        """Call with either descriptor. Return the two results, or None if both fail alike."""
        (error, real), (wanted, model) = by(actor, outcome, call, opened.real), outcome(call, opened.model)
        assert error == wanted
        return None if error else (real, model)

    def may_write(self, opened):
        """Conflicting writers are tested elsewhere. Writes to a removed file stay on their node."""
        committed = opened.node, os.pread(opened.model, 1000, 0)
        return self.uncommitted.setdefault(opened.key, committed)[0] == opened.node

    def committed(self, node, key):
        twins = [opened for opened in self.files if opened.key == key]
        if self.uncommitted.get(key, (None,))[0] == node and not any(opened.is_removed for opened in twins):
            del self.uncommitted[key]
        for opened in twins:
            opened.has_written &= opened.node != node

    @initialize(node=NODES)
    def populate(self, node):
        self.mkdir(node, "d")
        self.opendir(node, "d")
        for pick in (0, 1, 2):
            self.open(pick, "a", 0, "main")
        self.agree()
        self.rewrite(0, "a", "first")

    @rule(pick=PICKS, name=NAMES)
    def mkdir(self, pick, name):
        self.both(self.directory(pick), lambda fd: os.mkdir(name, dir_fd=fd))

    @rule(pick=PICKS, name=NAMES)
    def opendir(self, pick, name):
        above = self.directory(pick)
        if found := self.both(above, lambda fd: os.open(name, os.O_DIRECTORY, dir_fd=fd)):
            self.directories.append(Opened(above.node, *found))

    @rule(pick=PICKS, name=NAMES, flags=st.sampled_from([0, os.O_APPEND, os.O_EXCL]), actor=THREADS)
    def open(self, pick, name, flags, actor):
        above = self.directory(pick)
        if found := self.both(above, lambda fd: os.open(name, os.O_RDWR | os.O_CREAT | flags, dir_fd=fd), actor):
            self.files.append(Opened(above.node, *found))

    @rule(pick=PICKS, name=NAMES, text=TEXTS)
    def rewrite(self, pick, name, text):
        above = self.directory(pick)
        _, there = outcome(lambda: os.stat(name, dir_fd=above.model))
        if there is not None and self.uncommitted.get(there.st_ino, (above.node,))[0] != above.node:
            return

        def write(directory):
            fd = os.open(name, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, dir_fd=directory)
            os.write(fd, text.encode())
            os.close(fd)

        if self.both(above, write) and there is not None:
            self.committed(above.node, there.st_ino)

    @rule(pick=PICKS, name=NAMES, call=st.sampled_from([os.unlink, os.rmdir]))
    def remove(self, pick, name, call):
        self.both(self.directory(pick), lambda fd: call(name, dir_fd=fd))

    @rule(pick=PICKS, name=NAMES, to=NAMES, into=st.sampled_from(["", "d/"]))
    def rename(self, pick, name, to, into):
        above = self.directory(pick)
        done = self.both(above, lambda fd: os.rename(name, into + to, src_dir_fd=fd, dst_dir_fd=fd))
        if done and name != into + to:
            moved = Path(f"/proc/self/fd/{above.model}/{into}{to}")
            for path in (moved, *moved.rglob("*")):
                self.committed(above.node, path.stat().st_ino)

    @precondition(lambda self: self.files)
    @rule(pick=PICKS, text=TEXTS, offset=st.integers(0, 8), actor=THREADS | st.just("child"))
    def write(self, pick, text, offset, actor):
        opened = self.file(pick)

        def write(fd):
            os.lseek(fd, offset, os.SEEK_SET)
            if actor == "child":
                subprocess.run(["printf", text], stdout=fd, check=True)
            else:
                os.write(fd, text.encode())

        if self.may_write(opened):
            assert self.both(opened, write, actor)
            twins = [other for other in self.files if (other.node, other.key) == (opened.node, opened.key)]
            if fcntl.fcntl(opened.model, fcntl.F_GETFL) & os.O_APPEND and not any(twin.has_written for twin in twins):
                self.committed(opened.node, opened.key)
            else:
                opened.has_written = True

    @precondition(lambda self: self.files)
    @rule(pick=PICKS, size=st.integers(0, 8), actor=THREADS)
    def truncate(self, pick, size, actor):
        if self.may_write(opened := self.file(pick)):
            assert self.both(opened, lambda fd: os.ftruncate(fd, size), actor)
            opened.has_written = True

    @precondition(lambda self: self.files)
    @rule(pick=PICKS, mode=MODES)
    def chmod(self, pick, mode):
        opened = self.file(pick)
        if not opened.is_removed or sum(other.key == opened.key for other in self.files) == 1:
            assert self.both(opened, lambda fd: os.fchmod(fd, mode))

    @precondition(lambda self: self.files)
    @rule(pick=PICKS, actor=THREADS)
    def fsync(self, pick, actor):
        opened = self.file(pick)
        by(actor, os.fsync, opened.real)
        self.committed(opened.node, opened.key)

    @precondition(lambda self: self.files)
    @rule(pick=PICKS, actor=THREADS)
    def close(self, pick, actor):
        opened = self.file(pick)
        key = opened.key
        if opened.has_written:
            self.committed(opened.node, key)
        self.files.remove(opened)
        assert self.both(opened, os.close, actor)
        if all(other.key != key for other in self.files):
            # The model may use the inode again.
            self.uncommitted.pop(key, None)

    def content(self, node, key, written):
        writer, committed = self.uncommitted.get(key, (node, b""))
        return written if writer == node else committed

    @invariant()
    def agree(self):
        numbers = {}
        for node, top in enumerate(self.tops):
            self.compare_trees(node, top, self.model, numbers)
        for opened in self.directories:
            real, model = self.both(opened, os.listdir)
            assert sorted(real) == sorted(model)
        for opened in self.files:
            wanted = self.content(opened.node, opened.key, os.pread(opened.model, 1000, 0))
            assert os.pread(opened.real, 1000, 0) == wanted
        for opened in (*self.files, *self.directories[2:]):
            # The kernel may answer fstat(2) from attributes that are 10 ms old.
            wait_until(lambda opened=opened: len(set(self.attributes(opened))) == 1, 5.0, 0.004)
            real, model = self.attributes(opened)
            assert real == model
            assert numbers.setdefault(opened.key, os.fstat(opened.real).st_ino) == os.fstat(opened.real).st_ino
        assert len(set(numbers.values())) == len(numbers)

    def attributes(self, opened):
        real, model = os.fstat(opened.real), os.fstat(opened.model)
        is_file = stat.S_ISREG(model.st_mode)
        size = len(self.content(opened.node, model.st_ino, bytes(model.st_size))) if is_file else 0
        return (real.st_mode, bool(real.st_nlink), real.st_size), (model.st_mode, bool(model.st_nlink), size)

    def compare_trees(self, node, real, model, numbers):
        names = sorted(os.listdir(model))
        assert sorted(os.listdir(real)) == names
        for name in names:
            found, wanted = (real / name).stat(), (model / name).stat()
            assert (found.st_mode, found.st_ino) == (wanted.st_mode, numbers.setdefault(wanted.st_ino, found.st_ino))
            if stat.S_ISDIR(wanted.st_mode):
                self.compare_trees(node, real / name, model / name, numbers)
            else:
                content = self.content(node, wanted.st_ino, (model / name).read_bytes())
                assert ((real / name).read_bytes(), found.st_size) == (content, len(content))
