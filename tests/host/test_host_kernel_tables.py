"""The readers of /proc/PID/stat and of the mount table, against psutil and with names that resemble separators."""

import os
import re
import signal
import subprocess
import sys
import threading
from pathlib import Path

import psutil
import pytest
from hypothesis import given
from hypothesis import strategies as st

from totemd.ha.runner import cgroups
from totemd.host.mounts import Mount, each_mount, parse_mount
from totemd.host.processes import ProcessStat, process_stat

NAMES = st.lists(st.sampled_from([bytes([byte]) for byte in b"a() \t\n\\-\xff"] + [b" - ", b"040"])).map(b"".join)


def escaped(name):
    return re.sub(rb"[ \t\n\\]", lambda match: b"\\%03o" % match[0][0], name)


@given(NAMES, NAMES, NAMES, st.lists(st.sampled_from([b" shared:1", b" master:2"])))
def test_a_mount_keeps_any_names(root, path, source, optional):
    names = escaped(root), escaped(path), b"".join(optional), escaped(source)
    mount = parse_mount(b"36 35 98:0 /%s /%s rw,noatime%s - ext4 %s rw,errors=continue" % names)
    root, path, source = map(os.fsdecode, (root, path, source))
    assert mount == Mount(36, 35, "98:0", f"/{root}", f"/{path}", "rw,noatime", "ext4", source, "rw,errors=continue")


def test_the_mount_table_agrees_with_psutil():
    found = {mount.path: mount.kind for mount in each_mount()}
    expected = {one.mountpoint: one.fstype for one in psutil.disk_partitions(all=True)}
    # Other tests may be mounting elsewhere.
    assert [found["/"], found["/proc"]] == [expected["/"], "proc"]


@given(NAMES)
def test_a_name_does_not_shift_the_fields(name):
    stat = ProcessStat(b"7 (%s) S 4 5 6\n" % name)
    assert (stat.name, stat.state, stat.parent) == (name.decode(errors="replace"), "S", 4)
    assert not stat.arguments


def test_the_status_describes_a_real_process():
    command = ["sh", "-c", "trap '' USR1; echo; read line"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as child:
        child.stdout.readline()
        stat = process_stat(child.pid)
        started = psutil.Process(child.pid).create_time() - psutil.boot_time()
        environment = Path(f"/proc/{child.pid}/environ").read_bytes()
    assert (stat.name, stat.parent, stat.threads) == ("sh", os.getpid(), 1)
    assert stat.start_time / os.sysconf("SC_CLK_TCK") == pytest.approx(started, abs=2)
    assert stat.ignored_signals & 1 << signal.SIGUSR1 - 1
    assert len(stat.arguments) == sum(len(word) + 1 for word in command)
    assert len(stat.environment) == len(environment)
    assert stat.end_of_code
    with pytest.raises(FileNotFoundError):
        process_stat(child.pid)


def test_a_thread_has_its_own_status():
    states = []
    thread = threading.Thread(target=lambda: states.append(process_stat("self", threading.get_native_id()).state))
    thread.start()
    thread.join()
    assert states == ["R"]


def test_the_flags_tell_a_fork_from_a_program():
    code = "import os; pid = os.fork(); pid and print(pid, flush=True); os.read(0, 1); pid and os.wait()"
    with subprocess.Popen([sys.executable, "-Sc", code], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as program:
        fork = int(program.stdout.readline())
        flags = [process_stat(pid).flags & cgroups._PF_FORKNOEXEC for pid in (program.pid, fork)]
    assert flags == [0, cgroups._PF_FORKNOEXEC]


def test_a_zombie_counts_as_ended():
    with subprocess.Popen(["sh", "-c", "read line"], stdin=subprocess.PIPE) as child:
        assert cgroups.start_time(child.pid) == process_stat(child.pid).start_time
        child.stdin.close()
        os.waitid(os.P_PID, child.pid, os.WEXITED | os.WNOWAIT)
        assert (process_stat(child.pid).state, cgroups.start_time(child.pid)) == ("Z", 0)
