"""The search for locks on directories, with a local directory in place of the mount."""

import fcntl
import os
import threading
from contextlib import closing

import pytest

from totemd.files.mount import lock_finder
from totemd.files.mount.lock_finder import HeldLock, LockFinder

pytestmark = pytest.mark.realtime


@pytest.fixture
def finder():
    with closing(LockFinder(print)) as finder:
        yield finder


def test_only_an_exclusive_lock_on_the_mounts_device_is_found(finder, tmp_path):
    found = tmp_path.stat()
    directory = os.open(tmp_path, os.O_RDONLY)
    with closing(LockFinder(print)) as elsewhere:
        finder.start(f"{os.major(found.st_dev)}:{os.minor(found.st_dev)}")
        elsewhere.start("0:0")
        try:
            fcntl.flock(directory, fcntl.LOCK_SH)
            assert finder.find([os.getpid()]) is None
            fcntl.flock(directory, fcntl.LOCK_EX)
            assert finder.find([0, os.getpid()]) == HeldLock(found.st_ino, os.getpid())
            assert elsewhere.find([os.getpid()]) is None
        finally:
            os.close(directory)


def test_a_search_that_hangs_fails_and_delays_no_other(finder, monkeypatch):
    released = threading.Event()
    monkeypatch.setattr(lock_finder, "_read", lambda _: released.wait(30) and b"")
    finder.start("0:0")
    try:
        with monkeypatch.context() as patch:
            patch.setattr(lock_finder, "SEARCH_S", 0.1)
            with pytest.raises(BlockingIOError):
                finder.find([os.getpid()])
        assert finder.find([0]) is None
    finally:
        released.set()


def test_questions_fail_in_time_however_many_the_supervisor_leaves_unread(monkeypatch):
    monkeypatch.setattr(lock_finder, "SEARCH_S", 0.001)
    with closing(LockFinder(print)) as finder:
        # More than fit in the socket's buffer.
        for _ in range(200):
            with pytest.raises(BlockingIOError):
                finder.find([1] * lock_finder.PROCESSES_MAX)
